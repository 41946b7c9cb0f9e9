//! Good and bad tokens, against issuers on loopback.

mod claims;
mod environment;
mod fixture;
mod issuers;
mod mutations;
