//! Decides when a roster has enough hosts to omit unresponsive ones. Those join the cluster later,
//! like new hosts.
//!
//! A host that never started is indistinguishable from an unreachable member of a cluster. The
//! conditions therefore count the participants, not the silent hosts:
//!
//! 1. The roster has `bootstrap_expect` hosts, with no reduction for hosts that an operator
//!    excluded. Any two majorities share a host, and a host agrees to only one roster at a time.
//! 2. `bootstrap_expect` is more than half of all known hosts, including those that are gone.
//!    Otherwise it does not ensure a majority, and every host must respond.
//! 3. The roster includes the oldest host, unless all hosts were launched together. The fleet and
//!    `bootstrap_expect` may have grown since a cluster formed, possibly from a single host. The
//!    new hosts could then reach the number alone, while only the old ones know of the cluster.
//!
//! Each host checks all three conditions against its own view before it agrees. Older agents refuse
//! any roster that omits a known host, so with them every host must respond.
//!
//! A second cluster can still form in two cases, both only if no member of the first responds for
//! [`Options::peer_timeout`](super::Options::peer_timeout):
//!
//! 1. A majority of the hosts, including the oldest, have had their disks wiped.
//!
//! 2. Hosts with a higher `bootstrap_expect` were added to a single-host cluster within
//!    [`Options::launch_window`](super::Options::launch_window) of its launch.

use std::time::Duration;

use super::{FormingMachine, Roster};
use crate::{HostId, Timestamp};

impl FormingMachine {
    /// Whether a host has been unresponsive for long enough to be omitted.
    pub(super) fn has_timed_out(&self, host: &HostId, now: Timestamp) -> bool {
        self.options.peer_timeout.is_some_and(|timeout| self.is_silent_for(timeout, host, now))
    }

    /// Whether a host may have gone down since it responded. A roster that included it could be
    /// neither started nor withdrawn.
    pub(super) fn is_suspect(&self, host: &HostId, now: Timestamp) -> bool {
        self.options.peer_timeout.is_some_and(|timeout| self.is_silent_for(timeout / 2, host, now))
    }

    /// Whether a request to the host has been unanswered for at least `time`.
    pub(super) fn is_silent_for(&self, time: Duration, host: &HostId, now: Timestamp) -> bool {
        self.silent.get(host).is_some_and(|since| *since + time <= now)
    }

    /// Whether a roster meets the conditions for omitting known hosts.
    pub(super) fn may_omit_hosts(&self, roster: &Roster) -> bool {
        let expected = self.options.expected.get();
        let total_hosts = self.known.len() + self.record.gone.len();
        let expects_majority = total_hosts < 2 * expected;
        let has_enough = expected <= roster.members.len();
        let oldest = self.known.values().min_by_key(|listing| (listing.launched, &listing.host));
        let has_oldest = oldest.is_none_or(|oldest| roster.member(&oldest.host).is_some());
        self.options.peer_timeout.is_some()
            && expects_majority
            && has_enough
            && (has_oldest || self.were_launched_together())
    }

    /// Whether all known hosts were launched together.
    fn were_launched_together(&self) -> bool {
        let launched = || self.known.values().map(|listing| listing.launched);
        let span = launched().max().zip(launched().min()).map(|(last, first)| last - first);
        self.options.launch_window.zip(span).is_some_and(|(window, span)| span <= window)
    }
}
