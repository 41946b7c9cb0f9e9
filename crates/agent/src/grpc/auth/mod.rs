//! Authenticates and authorises calls, and records them.

pub(crate) mod audit;
pub(crate) mod principal;
pub(crate) mod proposers;
pub(crate) mod recorded_caller;
pub(crate) mod revocation;
pub(crate) mod scope;
pub(crate) mod signed_calls;
