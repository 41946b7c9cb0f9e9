//! Sets up and maintains the hosts of a fleet from the user's machine, with SSH and the fleet's CA.
//!
//! A command first inspects the hosts, and derives its plan from their state. So an interrupted run
//! can be repeated. Hosts are handled one at a time, so that SSH prompts do not mix and a majority
//! of the agents keeps running.
//!
//! Out of scope: the terminal, which is behind [`Frontend`], and rollouts, which the agents carry
//! out.

pub mod caddy;
pub mod certificates;
pub mod cluster;
pub mod edits;
pub mod facts;
mod failures;
pub mod files;
mod firewall;
pub mod fleet_file;
mod inspect;
pub mod limits;
pub mod local;
mod lost_hosts;
mod network;
pub mod options;
mod packages;
pub mod programs;
pub mod record;
pub mod recover;
pub mod replace_ca;
mod request;
pub mod saved_fleets;
mod session;
pub mod setup;
mod ssh;
#[cfg(test)]
mod tests;

pub use self::{
    failures::{RECOVER_HINT, collect_all, incomplete, lost_host_hint, unchanged},
    network::resolve,
    request::Request,
    session::{Frontend, Meter, Session},
    setup::change::{Change, Scope},
    ssh::{HostError, Report},
};

/// Joins the items with commas.
pub fn join<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}
