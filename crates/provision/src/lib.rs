//! Sets up and maintains the hosts of a fleet from the user's machine, with SSH and the fleet's CA.
//!
//! A [`Change`] takes these steps, each with its module: `inspect` the hosts, `import` their edits
//! into the `record`, `edit` it, derive a `plan`, `check` and confirm that, and `apply` it.
//!
//! The plan follows from the hosts' state, so an interrupted run can be repeated. Hosts are handled
//! one at a time, so that SSH prompts do not mix and a majority of the agents keeps running.
//!
//! Out of scope: the terminal, which is behind [`Frontend`], and rollouts, which the agents carry
//! out.

mod apply;
pub mod backup;
mod change;
mod check;
mod commands;
mod edit;
mod failures;
mod import;
mod inspect;
pub mod local;
pub mod options;
mod plan;
mod record;
mod session;
mod ssh;
#[cfg(test)]
mod tests;

pub use self::{
    apply::{certificates, programs, reload},
    change::{Change, Scope},
    check::{departure::check_departure, serving::Outages},
    commands::{export::export, recover, replace_ca, setup},
    edit::fleet_file::FleetFile,
    failures::{RECOVER_HINT, collect_all, incomplete, lost_host_hint, unchanged, with_hint},
    inspect::{
        caddy::access_log,
        facts::{Host, version_number},
        network::resolve,
    },
    local::saved_fleets,
    plan::{Edit, summary::Summary},
    record::files,
    session::{Frontend, Meter, Session, cluster, limits},
    ssh::{HostError, Report, request::Request},
};

/// Joins the items with commas.
pub fn join<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}
