//! Counts the hosts of a rollout.

use api::v1::{PartState, Rollout};

pub(crate) fn count(rollout: &Rollout, state: PartState) -> usize {
    rollout.parts.iter().filter(|part| part.state() == state).count()
}

pub(crate) fn all(rollout: &Rollout) -> usize {
    rollout.parts.len() - count(rollout, PartState::Dropped)
}
