//! Authentication and authorization: certificates, keys and roles.

pub(crate) mod certificates;
pub(crate) mod keys;
pub(crate) mod roles;
