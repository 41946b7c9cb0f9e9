//! The commands that are more than one [`Change`](crate::Change).

pub(crate) mod export;
pub mod recover;
pub mod replace_ca;
pub mod setup;
