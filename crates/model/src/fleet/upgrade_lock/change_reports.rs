//! Applies a host's reports on the progress and the result of its change.

use crate::{
    Fence, HostId, RolloutId,
    fleet::{
        Availability, Cause, ChangeOutcome, EventKind, Failure, Halt, HaltedPhase, HostService,
        Order, OverlapTest, PartState, PhaseKind, Purpose, Refusal, RolloutKind, RolloutPhase,
        UpgradeLock, context::ServiceContext, since,
    },
};

/// A rollout halts after this many consecutive setbacks on one host.
const MAX_SETBACKS: u32 = 5;

impl ServiceContext<'_> {
    pub(in crate::fleet) fn change_of(
        &mut self,
        host: &HostId,
        fence: Fence,
    ) -> Result<&mut UpgradeLock, Refusal> {
        let change = self.host_mut(host)?.change.as_mut();
        let actual = change
            .as_ref()
            .map_or("no change is under way".into(), |change| format!("fence {}", change.fence));
        change
            .filter(|change| change.fence == fence && change.purpose != Purpose::System)
            .ok_or(Refusal::Outdated { assumed: format!("fence {fence}"), actual })
    }

    pub(in crate::fleet) fn on_phase_changed(
        &mut self,
        host: &HostId,
        fence: Fence,
        from: PhaseKind,
        to: PhaseKind,
        reason: Option<&String>,
    ) -> Result<(), Refusal> {
        let is_restart = self.level >= since::OUTDATED_GRANTS
            && (from, to) == (PhaseKind::Parked, PhaseKind::Starting);
        let change = self.change_of(host, fence)?;
        if change.phase != from
            || (change.pace.together && to == PhaseKind::Draining)
            || !(is_valid_transition(from, to) || change.order.allows_extra_transition(from, to))
        {
            let assumed = format!("{}, then {}", from.as_str(), to.as_str());
            let actual = change.phase.as_str().into();
            return Err(Refusal::Outdated { assumed, actual });
        }
        change.phase = to;
        if is_restart && change.to.is_none() {
            // The grant's target was cleared, but the host had already begun to restart its old
            // release.
            change.to.clone_from(&change.from);
        }
        if to == PhaseKind::Draining {
            (change.order, change.first_overlap) = (Order::Replace, false);
            change.compares_ports = false;
        }
        let rollout = change.purpose.rollout();
        self.on_host_begun(rollout.filter(|_| from == PhaseKind::Granted));
        let host_service = self.host_mut(host)?;
        host_service.availability = Availability::Out;
        host_service.out_reason = Some(to.as_str().into());
        // A retried report needs no second event.
        if from != to {
            self.emit(
                rollout,
                Some(host),
                EventKind::HostPhaseChanged { from, to, reason: reason.cloned() },
            );
        }
        Ok(())
    }

    pub(in crate::fleet) fn on_failed(
        &mut self,
        host: &HostId,
        fence: Fence,
        failure: &Failure,
    ) -> Result<(), Refusal> {
        let change = self.change_of(host, fence)?;
        // An agent that was restarted may report the same failure again, which must not count
        // twice.
        if matches!(change.phase, PhaseKind::Granted | PhaseKind::Reverting | PhaseKind::Stuck) {
            let assumed = "the change is going on".into();
            let actual = change.phase.as_str().into();
            return Err(Refusal::Outdated { assumed, actual });
        }
        change.phase = PhaseKind::Reverting;
        let to = change.to.clone();
        let purpose = change.purpose;
        self.mark_port_unproven(host, failure.phase)?;
        self.shorten_revert(host, failure)?;

        // P6: a full disk excuses only a rollback's target. A push may have filled the disk itself.
        let is_excused = self.level >= since::FULL_DISKS
            && failure.reason.ends_with(Failure::FULL_DISK)
            && purpose.rollout().is_some_and(|id| {
                self.rollout(id).is_ok_and(|it| it.kind == RolloutKind::Rollback)
            });
        let is_retried = failure.cause == Cause::Release
            && (is_excused
                || self.retries_rollback(host, failure)
                || self.retries_first_overlap(host));
        let failure = &Failure {
            cause: if is_retried { Cause::Infrastructure } else { failure.cause },
            ..failure.clone()
        };
        let host_service = self.host_mut(host)?;
        host_service.availability = Availability::Out;
        host_service.out_reason = Some(failure.reason.clone());
        match (failure.cause, &to) {
            (Cause::Release, Some(to)) => {
                host_service.failed = Some((to.id.clone(), failure.clone()));
            }
            (Cause::Release, None) => (),
            (Cause::Infrastructure, _) => {
                host_service.abandoned_reason = Some(failure.reason.clone());
            }
        }
        let release = to.as_ref().map(|release| release.id.clone());
        self.emit(
            purpose.rollout(),
            Some(host),
            EventKind::HostFailed { release, failure: failure.clone() },
        );
        if let Purpose::Rollout(rollout) = purpose
            && failure.cause == Cause::Release
        {
            self.count_failure(rollout, host, failure);
        }
        Ok(())
    }

    /// Ends the change and frees the upgrade lock, if the host holds it under this fence.
    pub(in crate::fleet) fn end_change(
        &mut self,
        host: &HostId,
        fence: Fence,
    ) -> Result<UpgradeLock, Refusal> {
        self.change_of(host, fence)?;
        let host_service = self.host_mut(host)?;
        host_service.change.take().ok_or(Refusal::NoRollout)
    }

    pub(in crate::fleet) fn on_changed(
        &mut self,
        host: &HostId,
        fence: Fence,
    ) -> Result<(), Refusal> {
        let change = self.end_change(host, fence)?;
        self.on_host_begun(change.purpose.rollout().filter(|_| change.phase == PhaseKind::Granted));
        self.mark_port_proven(host, &change);
        self.record_overlap_test(host, &change);
        let has_completed = self.service.last_completed().is_some();
        let host_service = self.host_mut(host)?;
        host_service.current.clone_from(&change.to);
        host_service.leftover = None;
        (host_service.abandoned, host_service.setbacks) = (0, 0);
        host_service.failed = None;
        // A host that a rollout leaves without a release stops counting toward capacity. Otherwise
        // a failed first rollout could not be rolled back on all hosts. The host still
        // counts after maintenance, or if a release has since completed.
        host_service.counted &=
            host_service.current.is_some() || change.purpose.rollout().is_none() || has_completed;
        if self.level >= since::RETURNING_HOSTS && change.purpose == Purpose::Converge {
            // A drained host that is re-admitted while its release is quarantined ends up without a
            // release.
            self.reopen_part(host, change.to.as_ref());
        }
        let release = change.to.as_ref().map(|release| release.id.clone());
        let availability = if release.is_some() { Availability::In } else { Availability::Out };
        self.set_availability(host, availability);
        if let Purpose::Rollout(rollout) = change.purpose {
            self.set_part(rollout, host, PartState::Changed);
            self.reopen_for_secrets(host, change.to.as_ref());
        }
        self.emit(
            change.purpose.rollout(),
            Some(host),
            EventKind::HostSettled { release, end: ChangeOutcome::Changed },
        );
        self.mark_changed_if_on_target(host);
        Ok(())
    }

    pub(in crate::fleet) fn on_reverted(
        &mut self,
        host: &HostId,
        fence: Fence,
    ) -> Result<(), Refusal> {
        let change = self.end_change(host, fence)?;
        let host_service = self.host_mut(host)?;
        host_service.current.clone_from(&change.from);
        host_service.leftover = None;
        let release = change.from.map(|release| release.id);
        let availability = if release.is_some() { Availability::In } else { Availability::Out };
        self.set_availability(host, availability);
        self.emit(
            change.purpose.rollout(),
            Some(host),
            EventKind::HostSettled { release, end: ChangeOutcome::Reverted },
        );
        let increment = u32::from(!change.revert);
        match change.purpose {
            // The release was not at fault, so retry the host. Back off first, unless the revert
            // was requested.
            Purpose::Rollout(rollout) if self.part(rollout, host) == Some(PartState::Changing) => {
                self.requeue_host(rollout, host);
                let is_trial = change.order == Order::Trial || change.compares_ports;
                if !(is_trial && self.fall_back(rollout, host, OverlapTest::Failed)) {
                    let host_service = self.host_mut(host)?;
                    host_service.abandoned = host_service.abandoned.saturating_add(increment);
                    host_service.setbacks = host_service.setbacks.saturating_add(increment);
                    self.halt_after_setbacks(
                        rollout,
                        host,
                        if is_trial { 1 } else { MAX_SETBACKS },
                    )?;
                }
            }
            Purpose::Converge => {
                let host_service = self.host_mut(host)?;
                host_service.abandoned = host_service.abandoned.saturating_add(increment);
            }
            Purpose::Rollout(_) | Purpose::Park | Purpose::System => (),
        }
        self.mark_changed_if_on_target(host);
        Ok(())
    }

    /// Halts after `limit` setbacks, because each one takes the host out of service. A rollback
    /// keeps retrying instead.
    fn halt_after_setbacks(
        &mut self,
        id: RolloutId,
        host: &HostId,
        limit: u32,
    ) -> Result<(), Refusal> {
        let is_rolling = self.service.active_id() == Some(id)
            && self.rollout(id)?.phase == RolloutPhase::Rolling
            && !self.rollout(id)?.is_undo();
        let host_service = self.host_mut(host)?;
        if !is_rolling || host_service.setbacks < limit {
            return Ok(());
        }
        let times = std::mem::take(&mut host_service.setbacks);
        let reason = host_service.abandoned_reason.clone().unwrap_or_default();
        self.halt(id, HaltedPhase::Rolling, Halt::Setback { host: host.clone(), times, reason });
        Ok(())
    }

    /// Records that a host is stuck in a change whose grant was lost with the log, so that the planner
    /// shows a hold. Returns false if the host is in service, or has a slot.
    pub(in crate::fleet) fn record_stuck_without_slot(
        &mut self,
        host: &HostId,
        reason: &str,
    ) -> bool {
        self.host(host).is_ok_and(|it| it.change.is_none()) && self.record_stuck(host, reason)
    }

    /// Like [`Self::record_stuck_without_slot`], but also if the host has a slot. After a lost log,
    /// the host abandons that slot, and does not report again that it is stuck.
    pub(in crate::fleet) fn record_stuck(&mut self, host: &HostId, reason: &str) -> bool {
        if self.level < since::LOST_CHANGES || self.name.is_system() {
            return false;
        }
        let Ok(host_service) = self.host_mut(host) else { return false };
        if host_service.availability == Availability::In {
            return false;
        }
        host_service.was_stuck = true;
        host_service.out_reason = Some(reason.to_owned());
        true
    }

    pub(in crate::fleet) fn on_stuck(
        &mut self,
        host: &HostId,
        fence: Fence,
        failure: &Failure,
    ) -> Result<(), Refusal> {
        if fence.incarnation != self.writer.fence().incarnation
            && self.record_stuck_without_slot(host, &failure.reason)
        {
            return Ok(());
        }

        let change = self.change_of(host, fence)?;
        if matches!(change.phase, PhaseKind::Granted | PhaseKind::Stuck) {
            let assumed = "the host goes back".into();
            let actual = change.phase.as_str().into();
            return Err(Refusal::Outdated { assumed, actual });
        }
        change.phase = PhaseKind::Stuck;
        let purpose = change.purpose;
        let from = change.from.as_ref().map(|release| release.id.clone());
        let records_stuck = self.level >= since::STUCK_TAKEOVER && !self.name.is_system();
        let host_service = self.host_mut(host)?;
        host_service.was_stuck = records_stuck;
        host_service.availability = Availability::Out;
        host_service.out_reason = Some(failure.reason.clone());
        self.emit(
            purpose.rollout(),
            Some(host),
            EventKind::HostFailed { release: from, failure: failure.clone() },
        );
        if let Some(rollout) = purpose.rollout().filter(|_| failure.cause == Cause::Release) {
            self.unquarantine_rollback_target(rollout, host)?;
            // Both releases have failed here, so a second copy was not the cause. A later attempt
            // would replace a release that has recovered.
            if self.level >= since::RELEASE_PROBATIONS
                && self.service.is_probation_rollback(rollout)
                && self.service.active_id() == Some(rollout)
                && self.part(rollout, host) == Some(PartState::Changing)
            {
                self.count_failure(rollout, host, failure);
            }
        }
        // A rollback continues without the host. Any other rollout is left as it is: a failure of
        // its release has already been counted, and a failed revert is not that release's
        // fault.
        for id in [purpose.rollout(), self.service.active_id()].into_iter().flatten() {
            if self.rollout(id).is_ok_and(|rollout| rollout.is_undo()) {
                self.set_part(id, host, PartState::Failed);
            }
        }
        Ok(())
    }

    pub(in crate::fleet) fn on_abandoned(
        &mut self,
        host: &HostId,
        fence: Fence,
        reason: &str,
    ) -> Result<(), Refusal> {
        let change = self.end_change(host, fence)?;
        let host_service = self.host_mut(host)?;
        host_service.abandoned = host_service.abandoned.saturating_add(1);
        host_service.abandoned_reason = Some(reason.to_owned());
        let release = change.from.map(|release| release.id);
        // A host that started the change has rejoined, and one that declined it is unaffected.
        // After a silence or a recovery this report may be stale, so wait for the host's
        // next availability report.
        let is_known = host_service.availability != Availability::Unknown;
        // A stuck host may report the start of a change that replaces the stuck one, and then still
        // decline it.
        let is_still_stuck = host_service.was_stuck && change.phase != PhaseKind::Aborting;
        if release.is_some() && change.phase != PhaseKind::Granted && is_known && !is_still_stuck {
            self.set_availability(host, Availability::In);
        }
        if let Purpose::Rollout(rollout) = change.purpose {
            self.requeue_host(rollout, host);
        }
        let end = ChangeOutcome::Abandoned { reason: reason.to_owned() };
        self.emit(change.purpose.rollout(), Some(host), EventKind::HostSettled { release, end });
        let is_declined_overlap = change.phase == PhaseKind::Granted && !change.order.replaces();
        if let Some(rollout) = change.purpose.rollout().filter(|_| is_declined_overlap) {
            self.fall_back(rollout, host, OverlapTest::Declined);
        }
        self.mark_changed_if_on_target(host);
        Ok(())
    }

    pub(in crate::fleet) fn on_parked(
        &mut self,
        host: &HostId,
        fence: Fence,
    ) -> Result<(), Refusal> {
        let change = self.change_of(host, fence)?;
        if change.purpose.rollout().is_some()
            || matches!(change.phase, PhaseKind::Granted | PhaseKind::Parked)
        {
            let assumed = "the host leaves for maintenance".into();
            let actual = change.phase.as_str().into();
            return Err(Refusal::Outdated { assumed, actual });
        }
        change.phase = PhaseKind::Parked;
        let release = change.from.as_ref().map(|release| release.id.clone());
        let host_service = self.host_mut(host)?;
        host_service.availability = Availability::Out;
        host_service.out_reason = Some(HostService::MAINTENANCE_REASON.into());
        host_service.leftover = None;
        self.emit(None, Some(host), EventKind::HostSettled { release, end: ChangeOutcome::Parked });
        Ok(())
    }
}

/// Whether `to` may follow `from`. A host may skip phases that have no work.
fn is_valid_transition(from: PhaseKind, to: PhaseKind) -> bool {
    use PhaseKind::{
        Aborting, Draining, Granted, Joining, Parked, Probing, Reverting, Soaking, Starting,
        Stopping, Stuck,
    };
    matches!(
        (from, to),
        (Granted | Draining, Draining)
            | (Draining, Stopping | Aborting)
            | (Stopping, Starting)
            | (Starting, Probing | Soaking)
            | (Probing, Joining | Soaking)
            | (Joining, Soaking)
            | (Parked, Starting)
            | (
                Draining | Stopping | Starting | Probing | Joining | Soaking | Aborting | Stuck,
                Reverting
            )
    )
}
