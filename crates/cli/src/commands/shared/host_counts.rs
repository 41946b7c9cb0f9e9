//! Counts the hosts of a rollout.

use api::v1::{PartState, Rollout};

pub(crate) fn hosts_in_state(rollout: &Rollout, state: PartState) -> usize {
    rollout.parts.iter().filter(|part| part.state() == state).count()
}

pub(crate) fn total_hosts(rollout: &Rollout) -> usize {
    rollout.parts.len() - hosts_in_state(rollout, PartState::Dropped)
}
