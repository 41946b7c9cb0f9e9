//! Weighs the hosts' reports on a push that is on probation.

use std::time::Duration;

use super::{ServicePlanner, Sightings};
use crate::{
    HostId, Release, ServiceName, Timestamp,
    fleet::{
        Availability, Fleet, LateFailure, PartState, Rollout, RolloutPhase, Step, Timer, since,
    },
};

/// Status reports do not wake the planner.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A new leader watches at most this much of the probation again.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(30);

impl ServicePlanner<'_> {
    pub(super) fn plan_probation(&mut self) {
        // A step of another rollout may end the probation, or begin an undo.
        if self.service.active().is_some() && !self.steps.is_empty() {
            return;
        }
        let Some((push, probation)) = self.service.running_probation() else {
            return self.plan_retrial();
        };
        let (Some(release), [first, ..]) = (&push.target, push.services()) else { return };
        if first != self.name {
            return;
        }
        self.wake_in(CHECK_INTERVAL);

        // A new or stalled leader decides nothing until each host has reported or is silent.
        let mut members = push.services().iter().flat_map(|name| self.index.members(name));
        if members.any(|(host, _)| self.sightings.awaits_report(host, self.now)) {
            return;
        }
        if let Some(failure) = push.services().iter().find_map(|it| self.late_failure(it, release))
        {
            if !self.awaits_other_rollout(push) {
                self.steps.push(Step::FailProbation { rollout: push.id, failure });
            }
            return;
        }

        if self.sightings.is_stopped(self.name, push.id, Timer::Probation)
            && !self.view.probation_length(push).is_zero()
        {
            return;
        }

        let watched = self.sightings.elapsed(self.name, push.id, Timer::Probation, self.now);
        let length = self.view.probation_length(push);
        if watched >= length && push.services().iter().any(|name| self.may_hang(name, release)) {
            return;
        }
        if watched >= length.min(probation.watched() + CHECKPOINT_INTERVAL) {
            let elapsed_ms = u64::try_from(watched.as_millis()).unwrap_or(u64::MAX);
            self.steps.push(Step::Elapsed {
                rollout: push.id,
                timer: Timer::Probation,
                elapsed_ms,
            });
        }
    }

    fn plan_retrial(&mut self) {
        let Some((push, _)) = self.service.retrial() else { return };
        if self.fleet.level < since::RELEASE_PROBATIONS {
            return;
        }
        self.wake_in(CHECK_INTERVAL);

        let served = self.sightings.elapsed(self.name, push.id, Timer::Retrial, self.now);
        if served > self.view.probation_length(push) {
            let elapsed_ms = u64::try_from(served.as_millis()).unwrap_or(u64::MAX);
            self.steps.push(Step::Elapsed { rollout: push.id, timer: Timer::Retrial, elapsed_ms });
        }
    }

    /// Whether a rollback or a possible fix is on its way. The fleet's rollback would replace it.
    fn awaits_other_rollout(&self, push: &Rollout) -> bool {
        // One held service holds its whole push.
        let is_moving = |rollout: &Rollout| {
            let mut members = self.view.companions(rollout).into_iter().chain([rollout]);
            !members.any(|it| self.needs_help(it))
        };
        push.services().iter().filter_map(|name| self.fleet.services.get(name)).any(|service| {
            let Some(active) = service.active() else { return false };
            let is_fix = |next: &Rollout| {
                next.phase == RolloutPhase::Staging && active.paused.is_none() && is_moving(next)
            };
            active.is_rollback()
                || is_moving(active)
                || service.next().is_some_and(|next| next.is_rollback() || is_fix(next))
        })
    }

    /// Whether the rollout may wait indefinitely.
    fn needs_help(&self, rollout: &Rollout) -> bool {
        let mut parts = rollout.parts.iter();
        let awaits_silent_host = rollout.phase != RolloutPhase::Staging
            && parts.any(|(host, part)| {
                matches!(part.state, PartState::Pending | PartState::Changing)
                    && self.is_silent(host)
            });
        rollout.paused.is_some()
            || awaits_silent_host
            || self.view.is_stalled(rollout)
            || self.is_held_at_gate(rollout)
            || self.sightings.is_stopped(&rollout.service, rollout.id, Timer::Staging)
    }

    /// The hosts whose reports count. The canaries of a later push do too, so that one remaining
    /// host is no majority.
    fn witnesses(&self, name: &ServiceName, release: &Release) -> Vec<&HostId> {
        let service = self.fleet.services.get(name).filter(|it| !it.policy.probation.is_zero());
        let Some(service) = service else { return Vec::new() };
        let witnesses = self.index.members(name).iter().filter(|(host, record)| {
            record.current_id().is_some_and(|id| *id == release.id || service.active().is_some())
                && record.excluded.is_none()
                && !record.is_drained_or_stopped(service)
                && !self.is_silent(host)
                && !self.changes_system(host)
        });
        witnesses.map(|(host, _)| *host).collect()
    }

    /// Whether most hosts have stopped answering, but not yet for long enough.
    fn may_hang(&self, name: &ServiceName, release: &Release) -> bool {
        let hosts = self.witnesses(name, release);
        let is_unanswered =
            |host: &HostId| self.sightings.unanswered.contains(&(name.clone(), host.clone()));
        hosts.iter().filter(|host| is_unanswered(host)).count() * 2 > hosts.len()
    }

    /// The evidence, if the release fails on more than half of the service's hosts.
    fn late_failure(&self, name: &ServiceName, release: &Release) -> Option<LateFailure> {
        let witnesses = self.witnesses(name, release);
        let symptom = |host: &&HostId| self.sightings.symptom(name, host, &release.id);
        let symptoms: Vec<_> = witnesses.iter().filter_map(symptom).collect();

        let hosts = witnesses.len();
        if symptoms.len() * 2 <= hosts {
            return None;
        }
        let failing_hosts = symptoms.len();
        Some(LateFailure { service: name.clone(), symptom: symptoms[0], failing_hosts, hosts })
    }
}

impl Sightings {
    /// Whether most hosts that still run the push's release fail during another rollout. That time
    /// must not count, although there is no verdict yet.
    pub(super) fn fails_during_rollout(
        &self,
        fleet: &Fleet,
        push: &Rollout,
        now: Timestamp,
    ) -> bool {
        let Some(release) = push.target.as_ref().map(|target| &target.id) else { return false };
        let mut services = push.services().iter().filter_map(|name| fleet.services.get(name));
        services.any(|service| service.active().is_some())
            && push.services().iter().any(|name| {
                let hosts =
                    fleet.hosts_declaring(name).filter(|(host, _)| !self.is_silent(host, now));
                let (failing, working): (Vec<_>, Vec<_>) = hosts
                    .filter(|(_, it)| it.is_included() && it.current_id() == Some(release))
                    .partition(|(host, _)| self.symptom(name, host, release).is_some());
                failing.len() > working.len()
            })
    }

    /// Whether an unproven release serves without a symptom on at least half of the hosts, in each
    /// service that still has it.
    pub(super) fn serves_well(&self, fleet: &Fleet, push: &Rollout, now: Timestamp) -> bool {
        let services = push.services().iter().filter_map(|name| fleet.services.get_key_value(name));
        let mut services =
            services.filter(|(_, it)| it.retrial().is_some_and(|(it, _)| it.id == push.id));
        services.all(|(name, service)| {
            let mut hosts = 0;
            let mut failing = 0;
            for (host, record) in fleet.hosts_declaring(name) {
                let Some(release) = record.current_id() else { continue };
                if record.is_included() && !self.is_silent(host, now) {
                    let is_steady = record.change.is_none() || record.is_stuck();
                    let is_out = is_steady && record.availability != Availability::In;
                    hosts += 1;
                    failing += usize::from(is_out || self.symptom(name, host, release).is_some());
                }
            }
            let is_leaving =
                service.active().is_some_and(|it| service.is_probation_rollback(it.id));
            hosts > 0 && failing * 2 <= hosts && !is_leaving && service.stopped().is_none()
        })
    }
}
