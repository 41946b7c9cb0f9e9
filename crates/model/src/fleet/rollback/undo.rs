//! Starts the rollback of a rollout that has failed or was aborted.

use std::sync::Arc;

use crate::{
    HostId, RolloutId,
    fleet::{
        Host, Operator, PartState, PhaseKind, RolloutKind, RolloutPhase, context::ServiceContext,
        since,
    },
};

impl ServiceContext<'_> {
    /// Starts the rollback of a failed or aborted rollout. It skips staging, because the previous
    /// release is pinned.
    pub(in crate::fleet) fn roll_back(&mut self, id: RolloutId, aborted: bool, by: &Operator) {
        self.revoke_unstarted(id);
        let Ok(rollout) = self.rollout(id) else { return };
        let before = rollout.before.clone();
        let urgent = rollout.urgent;
        let fallback = rollout.stops_first().then_some(rollout.overlap_test);
        self.service.database.clear_broken();
        self.request_reverts(id);
        let kind = RolloutKind::RollbackOf { rollout: id, aborted };
        let rollback = self.begin(before, kind, by, RolloutPhase::Rolling);
        self.service.record_undone_push(id, rollback);
        self.inherit_downtime(id, rollback);
        self.set_phase(id, RolloutPhase::RollingBack { by: rollback });
        self.service.rollouts.activate(rollback);
        if let Ok(rollback) = self.rollout_mut(rollback) {
            rollback.urgent = urgent;
            rollback.overlap_test = fallback.unwrap_or_default();
        }
        self.shorten_soaks();
        if let Some(next) = self.service.next_id() {
            // A push does not supersede a running rollback.
            self.set_phase(next, RolloutPhase::Queued);
        }
    }

    /// Tells hosts with a change in progress for this rollout to revert.
    fn request_reverts(&mut self, id: RolloutId) {
        let name = self.name;
        let busy = |record: &&mut Arc<Host>| {
            let change =
                record.services.get(name).and_then(|host_service| host_service.change.as_ref());
            change.is_some_and(|change| change.purpose.rollout() == Some(id))
        };
        for record in self.hosts.values_mut().filter(busy) {
            let change = Arc::make_mut(record)
                .services
                .get_mut(name)
                .and_then(|host_service| host_service.change.as_mut());
            if let Some(change) = change {
                change.revert = !matches!(
                    change.phase,
                    PhaseKind::Reverting | PhaseKind::Stuck | PhaseKind::Aborting
                );
            }
        }
    }

    /// Adds a host to the active rollback if it runs the bad release, or has a change in progress.
    /// Otherwise the rollback would report success while that release still serves (P12). This
    /// covers hosts that are admitted or included, and hosts that finished a change after their
    /// slot was broken.
    pub(in crate::fleet) fn add_to_rollback(&mut self, host: &HostId) {
        let Some(rollout) = self.service.active() else { return };
        let takes_part =
            rollout.parts.get(host).is_some_and(|part| part.state != PartState::Dropped);
        if takes_part || !matches!(rollout.kind, RolloutKind::RollbackOf { .. }) {
            return;
        }
        let id = rollout.id;
        let kind = rollout.kind;
        let target = rollout.target.clone();
        let Some(part) = self.initial_parts(target.as_ref(), kind).remove(host) else { return };
        let change = self.host(host).ok().and_then(|host_service| host_service.change.as_ref());
        let has_slot = change.is_some_and(|change| change.purpose.rollout() == Some(id));
        if self.level >= since::RETURNING_HOSTS && has_slot && part.state == PartState::Pending {
            // The host was excluded during its change, which is still in progress.
            self.set_part(id, host, PartState::Changing);
        } else if let Ok(rollout) = self.rollout_mut(id) {
            rollout.parts.insert(host.clone(), part);
        }
    }
}
