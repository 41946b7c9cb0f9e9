//! Keeps `rollback --to` from queueing behind a push that a gate can hold for days.

use crate::{
    RolloutId, ServiceName,
    fleet::{Fleet, Outcome, RolloutPhase, Service, context::EventWriter},
};

impl Fleet {
    /// Runs after each command, because a freeze, a policy or a `resume` can come later than the rollback.
    pub(in crate::fleet) fn unblock_queued_rollbacks(&mut self, writer: &mut EventWriter) {
        let blocked = self.services.iter().filter_map(|(name, service)| {
            let rollback = service.next().filter(|next| service.is_exempt(next))?;
            Some((self.gated_blocker(name, service)?, rollback.id, name.clone()))
        });
        for (blocker, rollback, name) in blocked.collect::<Vec<_>>() {
            if let Ok(mut context) = self.context(&name, writer) {
                context.inherit_downtime(blocker, rollback);
                context.finish(blocker, &Outcome::Superseded { by: rollback });
            }
        }
    }

    /// The active rollout, if gates apply to it, and it can be ended although other pushes have to wait for it.
    fn gated_blocker(&self, name: &ServiceName, service: &Service) -> Option<RolloutId> {
        let active = service.active().filter(|it| it.paused.is_none() && !service.may_be_superseded())?;
        let view = self.view(name, service);
        let is_unstarted = active.phase == RolloutPhase::Migrating
            && !active.gating.started
            && service.migration_lock.is_none()
            && !view.is_down_for_migration(active);
        let is_gated = view.companions(active).into_iter().any(|it| view.is_gated(it));
        (is_gated && (is_unstarted || service.is_replaceable(active))).then_some(active.id)
    }
}
