//! How releases reach hosts, and stay there.

mod archives;
mod channel;
mod downloads;
mod https;
mod redirects;
mod retention;
mod uploads;
