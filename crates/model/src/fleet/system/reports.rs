//! Applies the reports of system machines, and halts a rollout that may be destroying hosts.

use std::collections::BTreeSet;

use crate::{
    Fence, HostId, RolloutId, ServiceName,
    fleet::{
        Availability, Cause, ChangeOutcome, EventKind, Failure, Halt, HaltedPhase, Outcome,
        PartState, PhaseKind, Refusal, Rejection, Rollout, RolloutPhase, UpgradeLock, View,
        context::ServiceContext,
    },
    system::{End, Kind, SystemReport, SystemState},
};

/// A rollout halts after this many consecutive abandoned changes on a host. Each attempt may drain
/// the host.
const MAX_ATTEMPTS: u32 = 3;

impl ServiceContext<'_> {
    pub(in crate::fleet) fn system_report(
        &mut self,
        host: &HostId,
        report: &SystemReport,
    ) -> Result<(), Refusal> {
        match report {
            _ if !self.name.is_system() => Err(Rejection::SystemReportForService.into()),
            SystemReport::State(state) => {
                if let Some(change) = &self.host(host)?.change {
                    return Err(Refusal::HostNotFree {
                        host: host.clone(),
                        state: change.phase.as_str().into(),
                    });
                }
                if self
                    .host(host)?
                    .system_state()
                    .is_some_and(|known| state.last_grant < known.last_grant)
                {
                    return Err(Rejection::StaleReport.into());
                }
                self.record_state(host, state)?;
                self.review_adoption();
                self.review_part(host, state.current.as_ref());
                Ok(())
            }
            SystemReport::Begin { fence, silence_limit } => {
                self.system_phase_changed(host, *fence, PhaseKind::Draining, None)?;
                self.host_mut(host)?.system.get_or_insert_default().silence_limit = *silence_limit;
                Ok(())
            }
            SystemReport::Moved { fence, to, reason } => {
                self.system_phase_changed(host, *fence, *to, reason.as_ref())
            }
            SystemReport::Ended { fence, end, state, serving } => {
                self.system_ended(host, *fence, end, state, serving)
            }
        }
    }

    fn record_state(&mut self, host: &HostId, state: &SystemState) -> Result<(), Refusal> {
        let is_first = self.service.last_completed().is_none();
        let host_service = self.host_mut(host)?;
        host_service.system.get_or_insert_default().state = state.clone();
        host_service.current.clone_from(&state.current);
        (host_service.availability, host_service.out_reason) = (Availability::In, None);
        // A new host does not count toward capacity yet, so several can install the last completed
        // system at once.
        host_service.counted |= is_first || host_service.current.is_some();
        state.verdicts.iter().try_for_each(|(release, verdict)| match verdict.problem() {
            Some(reason) => self.on_not_staged(host, release, reason),
            None => self.on_staged(host, release),
        })
    }

    fn system_phase_changed(
        &mut self,
        host: &HostId,
        fence: Fence,
        to: PhaseKind,
        reason: Option<&String>,
    ) -> Result<(), Refusal> {
        let change = self.change_of(host, fence)?;
        let from = change.phase;
        let rollout = change.purpose.rollout();
        if to < from || PhaseKind::Stuck < to {
            return Err(Refusal::Outdated {
                assumed: format!("a phase before {}", to.as_str()),
                actual: from.as_str().into(),
            });
        }
        change.phase = to;
        self.on_host_begun(rollout.filter(|_| from == PhaseKind::Granted));
        let host_service = self.host_mut(host)?;
        (host_service.availability, host_service.out_reason) = (Availability::Out, reason.cloned());
        self.set_service_phases(host, to)?;
        if from != to {
            self.emit(
                rollout,
                Some(host),
                EventKind::HostPhaseChanged { from, to, reason: reason.cloned() },
            );
        }
        if from != to && to == PhaseKind::Stuck {
            self.halt_for_host(host, rollout, reason.map_or("", String::as_str));
        }
        Ok(())
    }

    fn system_ended(
        &mut self,
        host: &HostId,
        fence: Fence,
        end: &End,
        state: &SystemState,
        serving: &BTreeSet<ServiceName>,
    ) -> Result<(), Refusal> {
        let change = self.end_change(host, fence)?;
        let has_applied =
            change.phase == PhaseKind::Granted && matches!(end, End::Changed | End::Failed(_));
        self.on_host_begun(change.purpose.rollout().filter(|_| has_applied));
        self.free_services(host, serving);
        self.record_state(host, state)?;
        let rollout = change.purpose.rollout();
        let host_service = self.host_mut(host)?;
        let outcome = match end {
            End::Changed => {
                (host_service.abandoned, host_service.failed) = (0, None);
                rollout.into_iter().for_each(|id| self.set_part(id, host, PartState::Changed));
                self.retry_services(host)?;
                Some(ChangeOutcome::Changed)
            }
            End::Reverted => Some(ChangeOutcome::Reverted),
            End::Abandoned(reason) => {
                (host_service.abandoned, host_service.abandoned_reason) =
                    (host_service.abandoned.saturating_add(1), Some(reason.clone()));
                Some(ChangeOutcome::Abandoned { reason: reason.clone() })
            }
            End::Failed(failure) => {
                let release = change.to.as_ref().map(|release| release.id.clone());
                host_service.failed = release.clone().map(|id| (id, failure.clone()));
                self.emit(
                    rollout,
                    Some(host),
                    EventKind::HostFailed { release, failure: failure.clone() },
                );
                (!state.damaged).then_some(ChangeOutcome::Reverted)
            }
        };
        if let Some(end) = outcome {
            let release = state.current.as_ref().map(|release| release.id.clone());
            self.emit(rollout, Some(host), EventKind::HostSettled { release, end });
        }
        match end {
            End::Failed(failure) => self.trial_failed(host, &change, failure, state.damaged),
            End::Abandoned(reason) if self.host(host)?.abandoned >= MAX_ATTEMPTS => {
                self.give_up_on(host, &change, reason)?;
            }
            _ => (),
        }
        rollout.into_iter().for_each(|id| self.requeue_host(id, host));
        self.mark_changed_if_on_target(host);
        Ok(())
    }

    fn give_up_on(
        &mut self,
        host: &HostId,
        change: &UpgradeLock,
        reason: &str,
    ) -> Result<(), Refusal> {
        let failure = Failure {
            phase: change.phase,
            cause: Cause::Infrastructure,
            reason: reason.into(),
            tail: "".into(),
        };
        let host_service = self.host_mut(host)?;
        (host_service.abandoned, host_service.failed) =
            (0, change.to.as_ref().map(|release| (release.id.clone(), failure)));
        self.halt_for_host(
            host,
            change.purpose.rollout(),
            &format!("gave up {MAX_ATTEMPTS} times: {reason}"),
        );
        Ok(())
    }

    fn trial_failed(
        &mut self,
        host: &HostId,
        change: &UpgradeLock,
        failure: &Failure,
        is_damaged: bool,
    ) {
        let Some(id) = change.purpose.rollout() else { return };
        if failure.cause == Cause::Release && !is_damaged {
            return self.count_failure(id, host, failure);
        }
        if let Ok(rollout) = self.rollout_mut(id) {
            rollout.failures.push((host.clone(), failure.clone()));
        }
        if let Some(release) = change
            .to
            .as_ref()
            .filter(|it| failure.cause == Cause::Release && !self.is_last_completed(&it.id))
        {
            self.quarantine(
                &release.id,
                Some(id),
                &format!("failed on {host}: {}", failure.reason),
            );
        }
        self.halt_for_host(host, Some(id), &failure.reason);
    }

    /// Halts the active rollout for a host that needs an operator. A rollback continues without the
    /// host.
    fn halt_for_host(&mut self, host: &HostId, granted_by: Option<RolloutId>, reason: &str) {
        let Some(active) = self.service.active() else { return };
        let id = active.id;
        let is_stuck = self.host(host).is_ok_and(|host_service| host_service.change.is_some());
        let is_open = matches!(
            active.phase,
            RolloutPhase::Rolling | RolloutPhase::Halted { why: Halt::Trial { .. }, .. }
        );
        if active.is_undo() {
            if is_stuck || granted_by == Some(id) {
                self.set_part(id, host, PartState::Failed);
            }
        } else if is_open && granted_by.is_some() {
            self.halt(
                id,
                HaltedPhase::Rolling,
                Halt::Trial { host: host.clone(), reason: reason.to_owned() },
            );
        }
    }

    /// Lets a rollback continue without a host that cannot revert. The rollback then ends as
    /// failed.
    pub(in crate::fleet) fn skip_in_rollback(
        &mut self,
        id: RolloutId,
        host: &HostId,
        reason: &str,
    ) -> Result<(), Refusal> {
        let failure = Failure {
            phase: PhaseKind::Granted,
            cause: Cause::Infrastructure,
            reason: reason.into(),
            tail: "".into(),
        };
        self.rollout_mut(id)?.failures.push((host.clone(), failure));
        self.set_part(id, host, PartState::Failed);
        Ok(())
    }

    /// P18: stops the rollout after a host was lost on trial, because the system might make every
    /// other host unreachable too.
    pub(in crate::fleet) fn on_host_lost_in_trial(&mut self, host: &HostId, rollout: RolloutId) {
        if self.rollout(rollout).is_ok_and(|it| it.is_undo()) {
            // Prevent the remaining hosts from converging on the suspect system.
            self.service.rollouts.leave_mixed();
            self.finish(rollout, &Outcome::RollbackFailed);
        } else {
            self.halt_for_host(
                host,
                Some(rollout),
                "it was terminated or removed during its trial, or as the only host with this system",
            );
        }
    }
}

impl View<'_> {
    /// Whether this is the first rollout with `bin/apply`, so that there is no previous script to
    /// roll back with.
    pub(in crate::fleet) fn lacks_previous_apply(&self, rollout: &Rollout) -> bool {
        rollout.before.is_none()
            && self.members(&rollout.service).any(|(_, host_service)| {
                host_service.system_state().is_some_and(|state| state.kind == Kind::Script)
            })
    }
}
