//! This host's membership of a cluster: forms, joins or recovers the cluster, and starts the tasks
//! that depend on it.

mod address_changes;
pub(crate) mod checkpoints;
mod enrolment;
pub(crate) mod forming;
pub(crate) mod handle;
pub(crate) mod join;
pub(crate) mod local_view;
mod memory_use;
mod open_ports;
pub(crate) mod recorded_sites;
pub(crate) mod recovery;
mod site_certificates;
pub(crate) mod status_reports;
