//! Suppresses a leader's messages after it loses contact with its quorum, in case its inbound link
//! is broken.
//!
//! Followers do not start an election while they receive a leader's messages. A leader that can
//! send but not receive would therefore stay leader forever without committing anything. So it
//! pauses long enough for an election, and then resumes for a while in case the link has recovered.
//!
//! openraft's equivalent covers only heartbeats. It keeps resending unacknowledged entries, each of
//! which delays an election, so it is disabled in favour of this module.

use std::{
    collections::BTreeSet,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

use crate::{NodeId, RaftStatus, Role, Timers};

/// Tracks the leader's last contact with its quorum.
#[derive(Debug, Default)]
pub(crate) struct Silence(Mutex<QuorumState>);

#[derive(Debug, Default)]
struct QuorumState {
    /// The term, the voters, and the time at which either last changed. The lease never starts
    /// before that time.
    epoch: Option<(u64, BTreeSet<NodeId>, Instant)>,
    /// When a quorum last confirmed this leader. `None` if this node is the only voter, or not the
    /// leader.
    confirmed: Option<Instant>,
}

impl Silence {
    pub(crate) fn update(&self, status: &RaftStatus, now: Instant) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if status.role != Role::Leader {
            *state = QuorumState::default();
            return;
        }
        let is_same_epoch = |(term, voters, _): &(u64, BTreeSet<NodeId>, Instant)| {
            *term == status.term && voters.iter().eq(status.voters.keys())
        };
        if !state.epoch.as_ref().is_some_and(is_same_epoch) {
            state.epoch = Some((status.term, status.voters.keys().cloned().collect(), now));
        }
        let alone = status.voters.keys().eq([&status.node]);
        let since = state.epoch.as_ref().map(|(_, _, since)| *since);
        state.confirmed = if alone { None } else { since.max(status.quorum_contact) };
    }

    /// Whether the leader's messages must be suppressed at `now`.
    pub(crate) fn should_suppress(&self, timers: &Timers, now: Instant) -> bool {
        let state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.confirmed.is_some_and(|at| should_suppress(now.saturating_duration_since(at), timers))
    }
}

/// Whether a leader must be silent, given the time since a quorum last confirmed it.
///
/// The silence covers the followers' lease, one election, and a second one after a split vote or a
/// late lease expiry.
fn should_suppress(unconfirmed: Duration, timers: &Timers) -> bool {
    let silent = timers.election_max * 3;
    let active = timers.election_max;
    // Once the lease has expired, silent and active periods alternate.
    match unconfirmed.checked_sub(timers.election_max) {
        Some(over) => over.as_nanos() % (silent + active).as_nanos().max(1) < silent.as_nanos(),
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the leader is silent `eighths / 8 * election_max` after its last quorum contact.
    fn is_silent(eighths: u32) -> bool {
        let timers = Timers::default();
        should_suppress(timers.election_max * eighths / 8, &timers)
    }

    #[test]
    fn leader_silence_is_periodic_after_quorum_loss() {
        for (eighths, silent) in [
            (0, false),
            (7, false),
            (8, true),
            (31, true),
            (32, false),
            (39, false),
            (40, true),
            (63, true),
            (64, false),
        ] {
            assert_eq!(is_silent(eighths), silent, "{eighths} eighths after quorum contact");
        }
    }

    fn status(role: Role, term: u64, voters: &[&str], contact: Option<Instant>) -> RaftStatus {
        let id = |name: &&str| name.parse::<NodeId>().unwrap();
        let address = "127.0.0.1:9".parse().unwrap();
        RaftStatus {
            node: id(&"a"),
            role,
            term,
            leader: None,
            voters: voters.iter().map(|name| (id(name), address)).collect(),
            leaving: [].into(),
            quorums: Vec::new(),
            learners: [].into(),
            changing: false,
            last_log: None,
            last_applied: None,
            snapshot: None,
            purged: None,
            peers: [].into(),
            quorum_contact: contact,
            failure: None,
        }
    }

    #[test]
    fn only_leader_without_quorum_contact_goes_silent() {
        let timers = Timers::default();
        let silence = Silence::default();
        let start = Instant::now();
        let later = start + timers.election_max;
        assert!(!silence.should_suppress(&timers, later), "nothing is known yet");

        silence.update(&status(Role::Leader, 1, &["a", "b"], None), start);
        assert!(!silence.should_suppress(&timers, start), "it was elected a moment ago");
        silence.update(&status(Role::Leader, 1, &["a", "b"], None), later);
        assert!(silence.should_suppress(&timers, later), "no response since the election");
        silence.update(&status(Role::Leader, 1, &["a", "b"], Some(later)), later);
        assert!(!silence.should_suppress(&timers, later), "a quorum has answered");

        let end = later + timers.election_max;
        silence.update(&status(Role::Leader, 1, &["a", "b", "c"], None), end);
        assert!(!silence.should_suppress(&timers, end), "the voters have just changed");
        silence.update(&status(Role::Leader, 1, &["a"], None), end);
        assert!(
            !silence.should_suppress(&timers, end + timers.election_max),
            "it is the only voter"
        );
        silence.update(&status(Role::Follower, 2, &["a", "b"], None), end);
        assert!(!silence.should_suppress(&timers, end + timers.election_max), "it does not lead");
    }
}
