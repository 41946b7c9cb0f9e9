//! Cluster participation: forms or joins the cluster, and exchanges assignments, status reports and proposals with it.

pub(crate) mod address_changes;
pub(crate) mod assignments;
pub(crate) mod connections;
pub(crate) mod enrolment;
pub(crate) mod forming;
pub(crate) mod join;
pub(crate) mod link;
pub(crate) mod lost_answers;
pub(crate) mod peers;
pub(crate) mod recovery;
pub(crate) mod status_reports;
#[cfg(test)]
pub(crate) mod test_cluster;
pub(crate) mod throttle;
