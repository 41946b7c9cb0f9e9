//! Communication with the cluster: connections to other agents, proposals, assignments, and the
//! leader's in-memory state.

pub(crate) mod assignments;
pub(crate) mod connections;
#[cfg(test)]
pub(crate) mod fixtures;
pub(crate) mod leadership;
pub(crate) mod link;
pub(crate) mod lost_answers;
pub(crate) mod peers;
pub(crate) mod successor;
#[cfg(test)]
pub(crate) mod test_cluster;
pub(crate) mod throttle;
pub(crate) mod votes;
