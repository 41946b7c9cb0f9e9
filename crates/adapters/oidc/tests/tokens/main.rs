//! Good and bad tokens, against issuers on loopback.

mod claims;
mod environment;
mod issuers;
mod mutations;
mod stage;
