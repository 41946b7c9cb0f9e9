//! Accepts connections, identifies the other end, and limits what each may use.

pub(crate) mod accept;
pub(crate) mod connection;
pub(crate) mod handshake_limits;
pub(crate) mod liveness;
