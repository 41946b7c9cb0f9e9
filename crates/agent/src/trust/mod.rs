//! Who this agent is to others, and who they are to it: certificates, keys and roles.

pub(crate) mod certificates;
pub(crate) mod keys;
pub(crate) mod roles;
