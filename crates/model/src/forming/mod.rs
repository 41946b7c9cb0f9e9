//! Forms a new cluster: agrees on its hosts and voters, and prevents a second cluster from forming.
//!
//! Every host runs a [`FormingMachine`] until it belongs to a cluster (a Raft *group*). Hosts poll
//! each other ([`RequestMessage`]), and persist each promise ([`Record`]) before they send it
//! ([`ResponseMessage`]). The cluster starts only when every host of a [`Roster`] has agreed. The
//! `quorum` module decides when a roster may omit unresponsive hosts.
//!
//! Guarantees: two clusters never form from rosters that share a host, unless that host was
//! terminated or excluded by an operator. This holds despite reordered, delayed, lost or duplicated
//! messages, crashes between any two effects, and host lists that differ.
//! `crates/dev/sim/mutants.toml` lists the rules that this depends on, and how two clusters
//! form without each.
//!
//! Out of scope: I/O, clocks, randomness, membership changes after forming, and disjoint host
//! lists. Two sets of hosts that are unaware of each other cannot detect the split, so
//! `bootstrap_expect` must be more than half of the hosts.

mod hold;
mod machine;
mod message;
mod peers;
mod polling;
mod quorum;
mod record;
mod request_handlers;
mod roster;
mod succession;
#[cfg(test)]
mod tests;
mod transitions;
mod voters;

use peers::PeerState;

pub use hold::{FormingHold, abbreviate_names, format_holds};
pub use machine::{Effect, Event, EventError, FormingMachine, Options};
pub use message::{Listing, Refusal, RequestBody, RequestMessage, ResponseBody, ResponseMessage};
pub use record::{FormingState, Gone, Record};
pub use roster::{Identity, InvalidStateUuid, Malformed, Roster, RosterMember, StateUuid};
pub use succession::{Lineage, Succession};
pub use voters::{Candidate, choose_voters, replace_leaving_voters, voters_wanted};
