//! Tracks a node's last contact with the leader.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

use crate::{Machine, Node, Role};

/// The time of the last accepted message from a leader.
pub(crate) struct Contact {
    opened: Instant,
    last_contact: Mutex<Option<Instant>>,
}

impl Contact {
    pub(crate) fn new() -> Self {
        Self { opened: Instant::now(), last_contact: Mutex::default() }
    }

    /// Records an accepted message from a leader.
    pub(crate) fn record(&self) {
        *self.last_contact.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    fn last(&self) -> Option<Instant> {
        *self.last_contact.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The time since the last contact. Startup counts as contact, which gives a new node a grace
    /// period.
    fn elapsed(&self) -> Duration {
        self.last().unwrap_or(self.opened).elapsed()
    }
}

impl<M: Machine> Node<M> {
    /// The time of the last accepted message from a leader, if there was one since startup.
    #[must_use]
    pub fn last_leader_contact(&self) -> Option<Instant> {
        self.inner.contact.last()
    }

    /// Whether this node is an active member: it is in its own copy of the membership, and recently
    /// had contact with the leader or, as leader, with a quorum. Stays true during an election.
    /// Becomes false after the node's removal, even though a removed node is rarely notified.
    #[must_use]
    pub fn is_active_member(&self) -> bool {
        let status = self.inner.status.borrow();
        // Long enough for the group to elect a new leader.
        let limit = self.inner.timers.election_max * 3;
        if status.address(&status.node).is_none() {
            return false;
        }
        match status.role {
            Role::Stopped => false,
            Role::Leader if status.voters.len() == 1 => true,
            Role::Leader if status.quorum_contact.is_some_and(|at| at.elapsed() < limit) => true,
            _ => self.inner.contact.elapsed() < limit,
        }
    }
}
