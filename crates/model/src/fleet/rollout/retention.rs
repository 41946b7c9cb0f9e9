//! Limits the size of a service's history. Restarts and changes of secrets are counted separately,
//! because a nightly restart would otherwise evict every deployment within two months.

use crate::{
    RolloutId,
    fleet::{
        RESTARTS_KEPT, ROLLOUTS_KEPT, Rollout, RolloutKind, Service, context::ServiceContext, since,
    },
};

impl Service {
    /// Whether the rollout is a restart or a change of secrets, or undoes one.
    fn is_restart_or_its_undo(&self, rollout: &Rollout) -> bool {
        match rollout.kind {
            RolloutKind::Restart => true,
            RolloutKind::RollbackOf { rollout: cause, .. } => {
                self.rollouts().get(&cause).is_some_and(|cause| cause.kind == RolloutKind::Restart)
            }
            RolloutKind::Push | RolloutKind::Rollback => false,
        }
    }

    /// The next rollout to evict, if the history is too long.
    fn surplus_rollout(&self, level: u32) -> Option<RolloutId> {
        let history = self.rollouts();
        if history.len() <= ROLLOUTS_KEPT {
            return None;
        }

        let watched = self.running_probation().map(|(push, _)| push.id);
        let mut ended = history
            .values()
            .filter(|rollout| rollout.outcome().is_some() && Some(rollout.id) != watched);
        let restarts =
            history.values().filter(|rollout| self.is_restart_or_its_undo(rollout)).count();
        // Older restarts go before a deployment does, so that no deployment is missing between two
        // rollouts of the history.
        if level < since::LASTING_HISTORY || history.len() - restarts > ROLLOUTS_KEPT {
            return ended.next().map(|rollout| rollout.id);
        }
        if restarts <= RESTARTS_KEPT {
            return None;
        }

        // The undo goes first, because it would count as a deployment without its restart.
        let restart = ended.find(|rollout| rollout.kind == RolloutKind::Restart)?.id;
        let undo = ended.find(
            |undo| matches!(undo.kind, RolloutKind::RollbackOf { rollout, .. } if rollout == restart),
        );
        Some(undo.map_or(restart, |undo| undo.id))
    }
}

impl ServiceContext<'_> {
    pub(super) fn prune_rollouts(&mut self) {
        while let Some(id) = self.service.surplus_rollout(self.level) {
            if self.level >= since::LASTING_HISTORY {
                self.service.remember_push(id);
            }
            let pruned = self.service.rollouts.history.remove(&id);
            let Some(pruned) = pruned.and_then(|rollout| rollout.target.clone()) else { continue };
            // Migration results are kept permanently, so drop their output (up to 16 KiB each) to
            // limit growth.
            let mut targets =
                self.service.rollouts().values().filter_map(|rollout| rollout.target.as_ref());
            let is_referenced = targets.any(|target| target.has_same_code(&pruned));
            if !is_referenced {
                self.service.database.discard_output(&pruned.id);
            }
        }
    }
}
