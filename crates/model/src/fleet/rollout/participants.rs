//! Tracks which hosts take part in a rollout, and the state of each host's [`Part`].

use std::collections::BTreeMap;

use crate::{
    HostId, Release, RolloutId,
    fleet::{
        Availability, HostService, Part, PartState, PhaseKind, Refusal, Rejection, RolloutKind,
        context::ServiceContext,
    },
};

impl ServiceContext<'_> {
    /// Computes the initial part of each present host that rollouts cover.
    pub(in crate::fleet) fn initial_parts(
        &self,
        target: Option<&Release>,
        kind: RolloutKind,
    ) -> BTreeMap<HostId, Part> {
        let members = self.members().filter(|(_, host_service)| host_service.is_included());
        let is_undo = matches!(kind, RolloutKind::RollbackOf { .. });
        let was_stopped =
            |cause| self.service.rollouts().get(&cause).is_some_and(|it| it.downtime.stopped);
        let restarts_all =
            matches!(kind, RolloutKind::RollbackOf { rollout, .. } if was_stopped(rollout));
        // If a restore has undone the release's migration, hosts that already run the release must
        // be updated too.
        let is_undone = kind == RolloutKind::Push
            && target.is_some_and(|it| self.service.is_migration_undone(it));
        let restarts = kind == RolloutKind::Restart || is_undone;
        let state = |host_service: &HostService| {
            let is_on_target = host_service.change.is_none()
                && host_service.current.as_ref() == target
                && !restarts
                && !host_service.needs_repair(is_undo);
            let serves = target.is_none() || host_service.availability == Availability::In;
            match &host_service.change {
                _ if is_on_target && serves => Some(PartState::Changed),
                Some(change) if is_undo && change.phase == PhaseKind::Stuck => {
                    Some(PartState::Failed)
                }
                None if host_service.needs_repair(is_undo) => Some(PartState::Pending),
                // A rollback skips hosts that the failed rollout did not change, even if they are
                // unhealthy or new.
                None if is_undo
                    && (is_on_target || (host_service.current.is_none() && !restarts_all)) =>
                {
                    None
                }
                _ => Some(PartState::Pending),
            }
        };
        members
            .filter_map(|(host, host_service)| {
                Some((host.clone(), Part { wave: None, state: state(host_service)? }))
            })
            .collect()
    }

    /// The host's state in an open rollout.
    pub(in crate::fleet) fn part(&self, rollout: RolloutId, host: &HostId) -> Option<PartState> {
        Some(self.rollout(rollout).ok()?.parts.get(host)?.state)
    }

    /// Sets the host's state in an open rollout. Does nothing if the host has no part, or the
    /// rollout has ended.
    pub(in crate::fleet) fn set_part(
        &mut self,
        rollout: RolloutId,
        host: &HostId,
        state: PartState,
    ) {
        if let Ok(rollout) = self.rollout_mut(rollout)
            && let Some(part) = rollout.parts.get_mut(host)
        {
            part.state = state;
        }
    }

    /// Returns a changing host to pending, or drops it if it has since been excluded or drained.
    pub(in crate::fleet) fn requeue_host(&mut self, rollout: RolloutId, host: &HostId) {
        if self.part(rollout, host) == Some(PartState::Changing) {
            let is_dropped = self.host(host).is_ok_and(|host_service| !host_service.is_included());
            self.set_part(
                rollout,
                host,
                if is_dropped { PartState::Dropped } else { PartState::Pending },
            );
            if let Ok(rollout) = self.rollout_mut(rollout) {
                let current_wave = rollout.waves.checked_sub(1).filter(|_| !rollout.wave_soaked);
                if let Some(part) =
                    rollout.parts.get_mut(host).filter(|part| part.wave != current_wave)
                {
                    part.wave = None;
                }
            }
        }
    }

    /// P7: a host that joined late takes part once the canary wave has soaked.
    pub(in crate::fleet) fn adopt(&mut self, id: RolloutId, host: &HostId) -> Result<(), Refusal> {
        let host_service = self.host(host)?;
        if !host_service.is_included() || host_service.change.is_some() {
            return Err(Refusal::HostNotFree {
                host: host.clone(),
                state: "excluded, drained or changing".into(),
            });
        }
        let view = self.view();
        let rollout = self.rollout(id)?;
        let is_accepted =
            view.accepts_joiners(rollout) || view.rejoins(rollout, host, host_service);
        if !is_accepted || rollout.has_host(host) {
            return Err(Rejection::CannotAdopt.into());
        }

        let part = Part { wave: None, state: PartState::Pending };
        self.rollout_mut(id)?.parts.insert(host.clone(), part);
        self.resume_downtime(id);
        self.touch();
        Ok(())
    }

    /// Updates the host's part in open rollouts after it has reported which release it runs.
    pub(in crate::fleet) fn review_part(&mut self, host: &HostId, release: Option<&Release>) {
        self.touch();
        self.reopen_part(host, release);
        self.add_to_rollback(host);
        self.mark_changed_if_on_target(host);
    }

    /// Marks a changed host as pending again if `release` is not the active rollout's target.
    pub(in crate::fleet) fn reopen_part(&mut self, host: &HostId, release: Option<&Release>) {
        if let Some(active) = self.service.active_id()
            && self.part(active, host) == Some(PartState::Changed)
            && self
                .rollout(active)
                .is_ok_and(|rollout| rollout.target.as_ref() != release && rollout.reboot.is_none())
        {
            self.set_part(active, host, PartState::Changing);
            self.requeue_host(active, host);
        }
    }

    /// Marks the host as changed in any open rollout whose target it already runs.
    pub(in crate::fleet) fn mark_changed_if_on_target(&mut self, host: &HostId) {
        let Ok(host_service) = self.host(host) else { return };
        let current = host_service.current.clone();
        let serves = host_service.availability == Availability::In;
        let changing = host_service.change.is_some();
        for id in [self.service.active_id(), self.service.next_id()].into_iter().flatten() {
            let Ok(rollout) = self.rollout(id) else { continue };
            let open = match self.part(id, host) {
                Some(PartState::Pending) => true,
                // A host that failed to roll back may have recovered.
                Some(PartState::Failed) => rollout.is_undo() && !changing,
                _ => false,
            };
            let is_on_target = rollout.target == current && (serves || current.is_none());
            let is_intact = self
                .host(host)
                .is_ok_and(|host_service| !host_service.needs_repair(rollout.is_undo()));
            if open && is_on_target && is_intact && rollout.kind != RolloutKind::Restart {
                self.set_part(id, host, PartState::Changed);
            }
        }
    }
}
