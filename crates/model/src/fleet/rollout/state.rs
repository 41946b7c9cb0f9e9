//! A service's rollouts.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    Release, RolloutId,
    fleet::{
        Rollout, Service, Summary,
        service::{Merge, stored_as},
    },
};

/// The open rollouts of a service, and its history.
#[derive(Debug, Clone, PartialEq, Default)]
pub(in crate::fleet) struct Rollouts {
    /// Recent rollouts, including open ones.
    pub(super) history: BTreeMap<RolloutId, Arc<Rollout>>,
    /// The rollout in progress.
    pub(super) active: Option<RolloutId>,
    /// The newest push that is waiting or staging behind the active rollout.
    pub(super) next: Option<RolloutId>,
    /// An abort or a lost log left hosts on different releases, so they do not converge to the
    /// last completed one.
    pub(super) mixed: bool,
}

stored_as!(Rollouts { history: rollouts, active: active, next: next, mixed: mixed });

impl Service {
    pub fn rollouts(&self) -> &BTreeMap<RolloutId, Arc<Rollout>> {
        &self.rollouts.history
    }

    pub fn active_id(&self) -> Option<RolloutId> {
        self.rollouts.active
    }

    pub fn next_id(&self) -> Option<RolloutId> {
        self.rollouts.next
    }

    pub fn is_mixed(&self) -> bool {
        self.rollouts.mixed
    }
}

impl Rollouts {
    pub(in crate::fleet) fn get_mut(&mut self, id: RolloutId) -> Option<&mut Rollout> {
        self.history.get_mut(&id).map(Arc::make_mut)
    }

    /// The rollouts that have not ended.
    pub(in crate::fleet) fn open_mut(&mut self) -> impl Iterator<Item = &mut Arc<Rollout>> {
        self.history.values_mut().filter(|rollout| rollout.outcome().is_none())
    }

    /// Makes a rollout active that does not wait in the queue: an undo or a reboot.
    pub(in crate::fleet) fn activate(&mut self, id: RolloutId) {
        self.active = Some(id);
    }

    /// Leaves each host on the release that it has.
    pub(in crate::fleet) fn leave_mixed(&mut self) {
        self.mixed = true;
    }

    /// Lets all hosts converge to the last completed release again.
    pub(in crate::fleet) fn end_mixed(&mut self) {
        self.mixed = false;
    }

    /// Leaves adopted hosts on their releases if any of those is not the completed one.
    pub(in crate::fleet) fn keep_running(
        &mut self,
        running: &BTreeSet<Release>,
        completed: Option<&Release>,
    ) {
        self.mixed = running.iter().any(|release| Some(release) != completed);
    }

    pub(in crate::fleet) fn checkpoint(&self, summary: &mut Summary) {
        // `mixed` follows from what the hosts run.
        let Self { history, active, next, mixed: _ } = self;
        for rollout in active.iter().chain(next).filter_map(|id| history.get(id)) {
            rollout.checkpoint(summary, Some(rollout.id) == *active);
        }
    }

    /// The history is lost, and `mixed` follows from what the hosts run.
    pub(in crate::fleet) fn adopt(&self) {
        let Self { history: _, active: _, next: _, mixed: _ } = self;
    }

    pub(in crate::fleet) fn merge(&mut self, adopted: &Self, merge: Merge) {
        let Self { history: _, active: _, next: _, mixed } = self;
        *mixed = adopted.mixed || (*mixed && !merge.is_newer);
    }

    pub(in crate::fleet) fn remove(&mut self) {
        let Self { history: _, active: _, next: _, mixed } = self;
        *mixed = false;
    }
}
