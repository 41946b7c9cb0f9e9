//! Plans for hosts outside a rollout: joiners (P7) and returning hosts.
//!
//! Guarantee (P7): a host that is new to a service gets a release that has completed, or one that
//! has soaked on the canary hosts and is not held by a gate.
//!
//! Limit: a host that a downtime has stopped may take a canary's turn.

use super::{HoldReason, ServicePlanner};
use crate::{
    HostId, Release,
    fleet::{Availability, HostService, MissingSecrets, PartState, Rollout, Step},
};

impl ServicePlanner<'_> {
    /// Moves hosts that are outside the active rollout to the last completed release. Once the
    /// rollout's canary wave has soaked and no gate holds it, such hosts are added to the
    /// rollout instead.
    pub(super) fn plan_joiners(&mut self) {
        let idle_release =
            self.service.last_completed().filter(|_| self.service.active_id().is_none());
        let schema_check =
            idle_release.map_or(Ok(()), |completed| self.service.check_not_ahead(completed));
        if !self.is_unblocked(None, schema_check) || self.service.stopped().is_some() {
            return;
        }
        let unpaused = self.service.active().filter(|active| active.paused.is_none());
        let active = unpaused.filter(|active| self.view.accepts_joiners(active));
        let unfinished = active.into_iter().flat_map(Self::unfinished_wave_hosts);
        if self.sightings.first_report_wait(unfinished.clone(), self.now).is_some() {
            return; // The hold is already recorded.
        }
        // A silent host may stall the wave for a long time. Meanwhile, joiners get the last
        // completed release, if any.
        let stalled = unfinished.clone().any(|host| self.is_silent(host));
        let is_down = self.service.is_down()
            || self.steps.iter().any(|step| matches!(step, Step::StopHost { .. }));
        // After a database restore, joiners must wait: they would migrate it again while the other
        // hosts roll back.
        let is_restored = self.service.active_id().is_some()
            && self.service.last_completed().is_some_and(|it| self.service.is_migration_undone(it));
        let is_held = self.service.active().is_some_and(|active| self.is_held(active));
        let is_progressing = !(stalled || is_held);
        let lacks_fallback = is_down || self.service.last_completed().is_none();
        // A rollout without hosts adopts joiners even while held. Otherwise it would never reach
        // its gate and report the hold.
        let adopting_rollout =
            active.filter(|rollout| is_progressing || rollout.has_no_hosts() || lacks_fallback);
        for (host, host_service) in self.members() {
            let free = host_service.change.is_none() && host_service.is_included();
            let cannot_wait = is_held && !is_down && self.waits_without_release(host, host_service);
            if !free || self.is_silent(host) || (self.is_in_rollout(host) && !cannot_wait) {
                continue;
            }
            // A host that runs nothing must not wait for the canary: it gets the completed release.
            let can_wait = host_service.current.is_some();
            let rejoined = unpaused.filter(|active| {
                (can_wait || active.is_undo()) && self.view.rejoins(active, host, host_service)
            });
            if let Some(active) = adopting_rollout.or(rejoined)
                && self.sightings.has_reported(host)
            {
                self.adopt(active, host, host_service);
                continue;
            }
            let needs_new_release = self.is_down_and_quarantined(host_service);
            // Do not skip a host that a downtime left without a release, so that the floor check
            // below reports its hold.
            let is_stranded = host_service.current.is_none()
                && idle_release.is_some_and(|completed| !self.service.fits(completed));
            let keeps_release = self.service.is_mixed()
                && host_service.counted
                && !needs_new_release
                && !is_stranded;
            let is_skipped = keeps_release || is_down || is_restored;
            let Some(wanted) = self.service.last_completed().filter(|_| !is_skipped) else {
                if let Some(behind) = self
                    .service
                    .active_id()
                    .filter(|_| needs_new_release || host_service.current.is_none())
                {
                    self.hold(None, HoldReason::Queued { behind });
                } else {
                    self.hold_if_failed(host, host_service);
                }
                if let Some(completed) = idle_release {
                    self.hold_if_jobs_lack_secrets(host, completed);
                }
                continue;
            };
            if !self.is_unblocked(None, self.view.check_floor(wanted)) {
                continue;
            }
            if host_service
                .current
                .as_ref()
                .is_some_and(|it| (&it.id, it.secrets) == (&wanted.id, wanted.secrets))
            {
                self.hold_if_failed(host, host_service);
                continue;
            }
            if let Some((_, failure)) =
                host_service.failed.as_ref().filter(|(failed, _)| *failed == wanted.id)
            {
                self.hold(
                    None,
                    HoldReason::HostFailed { host: host.clone(), reason: failure.reason.clone() },
                );
                continue;
            }
            if !self.is_responsive(None, host)
                || self.awaits_system(host, host_service)
                || self.awaits_disks()
            {
                continue;
            }
            if let Some(left) = self.sightings.retry_in(self.name, host, self.now) {
                let reason = host_service.abandoned_reason.clone().unwrap_or_default();
                self.hold_until(
                    None,
                    HoldReason::RetryLater { host: host.clone(), reason },
                    Some(left),
                );
            } else if !self.is_staged(host, wanted) {
                self.hold(None, self.why_not_staged(host, wanted));
            } else if self.has_drained(None, host, Some(wanted))
                && self.migrate_on(None, host, wanted)
                && self.reserve_capacity(
                    None,
                    host,
                    self.service.converge_lock_limit(host_service, self.budget.limit),
                )
            {
                self.steps.push(Step::Converge { host: host.clone() });
            }
        }
    }

    /// P27: after a recovery, a host that has not reported yet may know that the data has moved.
    fn awaits_disks(&mut self) -> bool {
        let hosts = self.members().map(|(host, _)| host);
        let left = self.sightings.first_report_wait(hosts, self.now);
        if left.is_none() || self.service.data_host().is_none() {
            return false;
        }
        self.hold_until(None, HoldReason::LeaderLearning, left);
        true
    }

    /// Adds the host to the rollout. A new host must have staged the target, so that one which
    /// cannot, for example without the secrets, does not keep the rollout open.
    fn adopt(&mut self, rollout: &Rollout, host: &HostId, host_service: &HostService) {
        let is_optional = self.view.covers_stragglers(rollout)
            && rollout.is_proven()
            && !self.view.is_straggler(rollout, host, host_service);
        match &rollout.target {
            Some(target) if is_optional && !self.is_staged(host, target) => {
                self.hold(None, self.why_not_staged(host, target));
            }
            _ => self.steps.push(Step::Adopt { rollout: rollout.id, host: host.clone() }),
        }
    }

    /// Records a hold for a host that is still out of service after a failed release. This happens
    /// when a stuck host has lost its slot: the slot was force-released, or a later rollout
    /// took it over and that grant was revoked.
    fn hold_if_failed(&mut self, host: &HostId, host_service: &HostService) {
        let out = host_service.availability == Availability::Out && host_service.current.is_some();
        let failure = host_service.failed.as_ref().map(|(_, failure)| &failure.reason);
        if let Some(reason) = failure
            .or(host_service.out_reason.as_ref().filter(|_| host_service.was_stuck))
            .filter(|_| out)
        {
            self.hold(None, HoldReason::HostFailed { host: host.clone(), reason: reason.clone() });
        }
    }

    /// Records a hold if outdated secrets keep jobs from starting. The hosts of a mixed service
    /// keep their releases, but jobs always run the completed one.
    fn hold_if_jobs_lack_secrets(&mut self, host: &HostId, completed: &Release) {
        let has_jobs =
            completed.jobs(self.name).any(|job| self.view.wanted_schedule(&job.name).is_some());
        if has_jobs && self.service.secrets.is_outdated() {
            let missing = MissingSecrets::Outdated;
            self.hold(None, HoldReason::Secrets { host: host.clone(), missing });
        }
    }

    /// Whether the host is out of service on a quarantined release, so that only another release
    /// can restore it.
    fn is_down_and_quarantined(&self, host_service: &HostService) -> bool {
        let current = host_service.current_id();
        host_service.availability == Availability::Out
            && current.is_some_and(|current| self.service.quarantine().contains_key(current))
    }

    /// The unfinished hosts of the current wave, which joiners would have to wait for.
    fn unfinished_wave_hosts(rollout: &Rollout) -> impl Iterator<Item = &HostId> + Clone {
        let wave = rollout.waves.checked_sub(1).filter(|_| !rollout.wave_soaked);
        let open = |state| matches!(state, PartState::Pending | PartState::Changing);
        let unfinished = rollout.parts.iter();
        unfinished
            .filter(move |(_, part)| wave.is_some() && part.wave == wave && open(part.state))
            .map(|(host, _)| host)
    }

    /// Whether the host runs nothing while the rollout waits, although a release has completed.
    fn waits_without_release(&self, host: &HostId, host_service: &HostService) -> bool {
        self.service.active().is_some_and(|active| active.leaves_empty(host, host_service))
            && self.service.last_completed().is_some()
            && !self
                .steps
                .iter()
                .any(|step| matches!(step, Step::Grant { host: granted, .. } if granted == host))
    }

    fn is_in_rollout(&self, host: &HostId) -> bool {
        let part = self.service.active().and_then(|active| active.parts.get(host));
        part.is_some_and(|part| part.state != PartState::Dropped)
    }
}
