//! Saves a rollout in a checkpoint. Every field is listed, so a new one needs a decision.

use crate::fleet::{Rollout, RolloutPhase, Summary};

impl Rollout {
    /// Call it for the open rollouts, the active one first.
    pub(super) fn checkpoint(&self, summary: &mut Summary, is_active: bool) {
        let Self {
            target,
            phase,
            paused,
            // Only the history needs these, and hosts do not save it.
            id: _,
            service: _,
            by: _,
            began: _,
            ended: _,
            warnings: _,
            // `Releases` saves the completed release, the commits, and the resulting quarantines.
            before: _,
            provenance: _,
            failures: _,
            // No rollout continues after an adoption. Each host's ledger shows how far it got.
            kind: _,
            parts: _,
            waves: _,
            wave_soaked: _,
            elapsed: _,
            joint: _,
            reboot: _,
            intent: _,
            urgent: _,
            // The next rollout passes its own gates, and tests the overlap again.
            gating: _,
            overlap_test: _,
            // `Service::summary` saves the releases that the downtime may have broken.
            downtime: _,
            // Hosts still run that release. The operator repeats the rollback.
            quarantines: _,
            // The target names its version, which an adoption stages.
            secrets: _,
            // Every recovery ends a probation.
            probation: _,
        } = self;
        summary.targets.extend(target.clone());
        if is_active {
            summary.is_stalled = paused.is_some() || matches!(phase, RolloutPhase::Halted { .. });
        }
    }
}
