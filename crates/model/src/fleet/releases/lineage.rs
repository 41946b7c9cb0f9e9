//! Tracks the releases that a service has rolled back from. Deploying such a release again counts
//! as a new deployment, and not as a rollback.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    Release, ReleaseId, RolloutId,
    fleet::{Intent, Outcome, ROLLOUTS_KEPT, Rollout, RolloutKind, Service, since},
};

/// The record of a release that the service has gone back from. A push of it must pass all gates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retreat {
    /// The rollout that went back.
    pub rollout: RolloutId,
    /// True if a requested rollback replaced the release; later rollbacks then skip it. False if a
    /// push of an earlier release replaced it. That push may have come from an outdated CI
    /// job, so `rollback` can still revert it.
    pub is_rejected: bool,
}

impl Service {
    /// The rollouts since the current application took the service.
    pub(in crate::fleet) fn owned_rollouts(&self) -> impl Iterator<Item = &Arc<Rollout>> {
        self.rollouts().values().filter(|rollout| Some(rollout.id) >= self.releases.owned_since)
    }

    /// All known completed releases, ordered by their last completion.
    pub(in crate::fleet) fn lineage(&self) -> Vec<&Release> {
        let mut releases = Vec::new();
        for release in
            self.completions().filter_map(|rollout| rollout.target.as_ref()).chain(self.completed())
        {
            releases.retain(|known: &&Release| known.id != release.id);
            releases.push(release);
        }
        releases
    }

    fn completions(&self) -> impl Iterator<Item = &Arc<Rollout>> {
        self.owned_rollouts()
            .filter(|rollout| rollout.outcome() == Some(&Outcome::Completed) && !rollout.is_undo())
    }

    /// Whether a requested rollback has replaced this release.
    #[must_use]
    pub fn is_rejected(&self, release: &ReleaseId) -> bool {
        self.retreats().get(release).is_some_and(|retreat| retreat.is_rejected)
    }

    /// Whether moving to this release is a rollback.
    pub(in crate::fleet) fn is_behind(&self, release: &Release) -> bool {
        !self.is_rejected(&release.id) && self.lineage().iter().any(|known| known.id == release.id)
    }

    /// The release that a plain rollback from the last completed one returns to.
    #[must_use]
    pub fn rollback_target(&self) -> Option<&Release> {
        // If the loss of the cluster's log interrupted a push, roll back that push: return to the
        // completed release.
        if (self.active_id().is_none() && self.is_irreversible()) || self.has_interrupted_undo() {
            return self.last_completed();
        }
        let is_new = |target: &Release| self.completed().iter().all(|known| known.id != target.id);
        if self.awaits_choice()
            && self.adoption.iter().flat_map(|it| &it.checkpoint.summary.targets).any(is_new)
        {
            return self.last_completed();
        }
        self.rollback_candidates().next()
    }

    /// The targets of successive plain rollbacks.
    pub fn rollback_candidates(&self) -> impl Iterator<Item = &Release> {
        let earlier =
            self.lineage().into_iter().rev().skip(1).filter(|release| !self.is_ahead(release));
        earlier.filter(|release| {
            !self.is_rejected(&release.id) && !self.quarantine().contains_key(&release.id)
        })
    }

    /// Whether the log was lost while hosts were returning to the last completed release.
    fn has_interrupted_undo(&self) -> bool {
        let (Some(adoption), Some(completed)) = (&self.adoption, self.last_completed()) else {
            return false;
        };
        self.is_mixed()
            && adoption.checkpoint.level() >= since::LOST_CHANGES
            && adoption.checkpoint.summary.targets.first() == Some(completed)
            && !self.quarantine().contains_key(&completed.id)
            && !self.is_ahead(completed)
    }

    /// The target of the older request `Rollback`. Right after a rollback, this is the release that
    /// was rolled back.
    #[must_use]
    pub fn legacy_rollback_target(&self) -> Option<&Release> {
        self.completed()
            .iter()
            .rev()
            .skip(1)
            .find(|release| !self.quarantine().contains_key(&release.id))
    }

    /// Records that `rollback` takes the hosts off the release of the unfinished rollout `push`.
    pub(in crate::fleet) fn record_undone_push(&mut self, push: RolloutId, rollback: RolloutId) {
        let push = self
            .rollouts()
            .get(&push)
            .filter(|push| push.intent == Some(Intent::Deploy) && !push.has_changed_no_host());
        let is_kept = |release: &Release| {
            let target =
                self.rollouts().get(&rollback).and_then(|rollback| rollback.target.as_ref());
            target.into_iter().chain(self.last_completed()).any(|kept| kept.id == release.id)
        };
        if let Some(release) =
            push.and_then(|push| push.target.as_ref()).filter(|release| !is_kept(release))
        {
            // A second rollback from the same release shows that the first was intended.
            let is_rejected = self.retreats().contains_key(&release.id);
            self.record_retreat(release.id.clone(), Retreat { rollout: rollback, is_rejected });
        }
    }

    pub(in crate::fleet) fn record_retreat(&mut self, release: ReleaseId, retreat: Retreat) {
        if !self.is_rejected(&release) {
            self.releases.retreats.insert(release, retreat);
        }
        // Forget releases that have left the history. A push of such a release counts as new, so
        // gates apply anyway.
        let mut retreats = std::mem::take(&mut self.releases.retreats);
        retreats.retain(|release, _| self.release(release).is_some());
        self.releases.retreats = retreats;
    }

    pub(in crate::fleet) fn cancel_retreats(&mut self, rollback: RolloutId) {
        self.releases.retreats.retain(|_, retreat| retreat.rollout != rollback);
    }

    /// Updates the retreats for a rollout that is about to complete.
    pub(in crate::fleet) fn update_retreats(&mut self, id: RolloutId) {
        let lineage: Vec<ReleaseId> =
            self.lineage().into_iter().map(|release| release.id.clone()).collect();
        if let Some(rollout) = self.rollouts().get(&id).cloned() {
            self.record_retreats_of(&rollout, &lineage);
        }
    }

    /// If `rollout` returned to an earlier release, records a retreat for each newer release.
    /// `lineage` is the order of releases before the rollout completed.
    fn record_retreats_of(&mut self, rollout: &Rollout, lineage: &[ReleaseId]) {
        let (Some(target), RolloutKind::Push | RolloutKind::Rollback) =
            (&rollout.target, rollout.kind)
        else {
            return;
        };
        let is_rollback = rollout.is_rollback();
        let goes_forward = self
            .releases
            .retreats
            .remove(&target.id)
            .is_some_and(|retreat| retreat.is_rejected || !is_rollback);
        if goes_forward {
            return;
        }
        let predates_history = is_rollback
            && (rollout.kind == RolloutKind::Rollback || self.rollouts().len() >= ROLLOUTS_KEPT);
        let passed = match lineage.iter().position(|release| *release == target.id) {
            Some(position) => &lineage[position + 1..],
            None if predates_history => lineage,
            None => &[],
        };
        for release in passed {
            self.record_retreat(
                release.clone(),
                Retreat { rollout: rollout.id, is_rejected: is_rollback },
            );
        }
    }

    /// Marks the current release as rejected as soon as its rollback is accepted, so that a push of
    /// that release during the rollback cannot bypass the gates.
    pub(in crate::fleet) fn reject_current(&mut self, rollback: RolloutId, target: &Release) {
        if let Some(current) = self.last_completed().filter(|current| current.id != target.id) {
            self.record_retreat(
                current.id.clone(),
                Retreat { rollout: rollback, is_rejected: true },
            );
        }
    }

    /// Derives the retreats, and the intents of open rollouts, from a history that was recorded
    /// below fleet level 4.
    pub fn derive_lineage(&mut self) {
        let mut lineage = Vec::new();
        for rollout in self.completions().cloned().collect::<Vec<_>>() {
            let Some(target) = &rollout.target else { continue };
            self.record_retreats_of(&rollout, &lineage);
            lineage.retain(|release| *release != target.id);
            lineage.push(target.id.clone());
        }
        for mut rollout in [self.active().cloned(), self.next().cloned()].into_iter().flatten() {
            if let Some(target) = &rollout.target
                && rollout.is_rollback()
                && !rollout.is_undo()
                && self.is_behind(target)
                && !rollout.downtime.requested
            {
                self.reject_current(rollout.id, target);
                rollout.kind = RolloutKind::Rollback;
            }
            rollout.intent = Some(Intent::from(rollout.kind));
            if let Some(stored) = self.rollouts.get_mut(rollout.id) {
                *stored = rollout;
            }
        }
    }
}
