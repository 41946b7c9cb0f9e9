//! The leader's local state: report times and timers. It is not replicated. A new leader rebuilds
//! it, and resumes the timers from their committed checkpoints.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{
    gates::{GateCheck, Readings},
    hold::{Hold, HoldReason, TimedHold},
    timers,
};
use crate::{
    HostId, ReleaseId, RolloutId, ServiceName, Timestamp,
    fleet::{Fleet, PhaseKind, Rollout, Timer},
    host::{Sighting, Symptom},
    time::WallTime,
};

/// The leader's record of status reports, timers and gate readings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sightings {
    /// The time without a report after which a host counts as silent.
    silent_after: Duration,
    elected_at: Timestamp,
    last_report: BTreeMap<HostId, Timestamp>,
    /// The arrival of the latest report from any host.
    last_arrival: Timestamp,
    /// The election, or the end of the last gap in which no report arrived.
    listening_since: Timestamp,
    /// The last wall-clock reading of each host, and when it arrived.
    clocks: BTreeMap<HostId, (WallTime, Timestamp)>,
    /// When this leader first saw each host in the fleet.
    first_seen: BTreeMap<HostId, Timestamp>,
    stopwatches: BTreeMap<(ServiceName, RolloutId, Timer), Stopwatch>,
    /// Each host's number of consecutive abandoned changes, and the time of the last one.
    abandoned: BTreeMap<(ServiceName, HostId), (u32, Timestamp)>,
    /// The failing releases in each host's last status report.
    symptoms: BTreeMap<(ServiceName, HostId), (ReleaseId, Symptom)>,
    /// The services whose last probe got no answer.
    pub(super) unanswered: BTreeSet<(ServiceName, HostId)>,
    /// The services that were steady on a release in each host's last status report.
    pub(super) serving: BTreeSet<(ServiceName, HostId)>,
    /// The hosts that cannot read their balancer, for each service.
    pub(super) unverified: BTreeMap<ServiceName, BTreeSet<HostId>>,
    shared_assets: BTreeMap<(ServiceName, HostId), BTreeSet<ReleaseId>>,
    holds: BTreeMap<HoldKey, Timestamp>,
    voters: BTreeSet<HostId>,
    leader: Option<HostId>,
    pub(super) readings: Readings,
}

/// Identifies a hold across plans. Excludes its message, which may change.
type HoldKey = (ServiceName, Option<RolloutId>, &'static str, Option<HostId>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Stopwatch {
    accumulated: Duration,
    running_since: Option<Timestamp>,
    /// The committed elapsed time as of the last plan.
    committed: Duration,
}

impl Stopwatch {
    fn new(committed: Duration, running_since: Option<Timestamp>) -> Self {
        Self { accumulated: committed, running_since, committed }
    }

    fn set_stopped(&mut self, stops: bool, now: Timestamp) {
        match (stops, self.running_since) {
            (false, None) => self.running_since = Some(now),
            (true, Some(since)) => {
                self.accumulated += now.since(since);
                self.running_since = None;
            }
            _ => (),
        }
    }
}

impl Sightings {
    /// Creates the state for a leader that was elected at `now`.
    #[must_use]
    pub fn new(silent_after: Duration, now: Timestamp) -> Self {
        Self {
            silent_after,
            elected_at: now,
            last_report: BTreeMap::new(),
            last_arrival: now,
            listening_since: now,
            clocks: BTreeMap::new(),
            first_seen: BTreeMap::new(),
            stopwatches: BTreeMap::new(),
            abandoned: BTreeMap::new(),
            symptoms: BTreeMap::new(),
            unanswered: BTreeSet::new(),
            serving: BTreeSet::new(),
            unverified: BTreeMap::new(),
            shared_assets: BTreeMap::new(),
            holds: BTreeMap::new(),
            voters: BTreeSet::new(),
            leader: None,
            readings: Readings::default(),
        }
    }

    /// Sets the cluster's voters, which are not part of the fleet's state. Call it before each
    /// plan.
    pub fn set_voters(&mut self, leader: HostId, voters: BTreeSet<HostId>) {
        (self.leader, self.voters) = (Some(leader), voters);
    }

    pub(super) fn voters(&self) -> &BTreeSet<HostId> {
        &self.voters
    }

    /// The time until which raising the fleet level must wait for all voters to enrol, and so
    /// report the level that they support. A voter whose agent is too old would stop at the log
    /// entry that raises the level.
    pub(super) fn awaits_voters(&self, fleet: &Fleet, now: Timestamp) -> Option<Timestamp> {
        let deadline = self.elected_at + self.silent_after;
        (now < deadline && self.voters.iter().any(|voter| !fleet.hosts.contains_key(voter)))
            .then_some(deadline)
    }

    /// The hosts that have not reported to this leader. Empty once it has led for `limit`.
    #[must_use]
    pub fn awaited_hosts(&self, fleet: &Fleet, now: Timestamp, limit: Duration) -> Vec<HostId> {
        if now.since(self.elected_at) >= limit {
            return Vec::new();
        }
        let hosts = fleet.present().map(|(host, _)| host);
        hosts.filter(|host| !self.has_reported(host)).cloned().collect()
    }

    pub(super) fn is_leader(&self, host: &HostId) -> bool {
        self.leader.as_ref() == Some(host)
    }

    /// Records a status report, received at `now` on the leader's clock.
    pub fn record_report(&mut self, host: &HostId, now: Timestamp) {
        if self.is_in_gap(now) {
            self.listening_since = now;
        }
        self.last_arrival = now;
        self.last_report.insert(host.clone(), now);
    }

    /// If not even the leader's own reports arrive, the leader was stalled.
    fn is_in_gap(&self, now: Timestamp) -> bool {
        now.since(self.last_arrival) > self.silent_after / 2
    }

    /// Whether the host may only seem silent, because this leader is new or was stalled.
    pub(super) fn awaits_report(&self, host: &HostId, now: Timestamp) -> bool {
        let is_missing = self.last_report.get(host).is_none_or(|at| *at < self.listening_since);
        self.is_in_gap(now) || (is_missing && now.since(self.listening_since) < self.silent_after)
    }

    /// Records one service's part of a status report.
    pub fn record_health(&mut self, service: &ServiceName, host: &HostId, report: &Sighting) {
        let key = (service.clone(), host.clone());
        if report.release.is_some() && report.phase == PhaseKind::Steady {
            self.serving.insert(key.clone());
        } else {
            self.serving.remove(&key);
        }
        if report.health.may_hang {
            self.unanswered.insert(key.clone());
        } else {
            self.unanswered.remove(&key);
        }
        match (&report.release, report.health.symptom) {
            (Some(release), Some(symptom)) => self.symptoms.insert(key, (release.clone(), symptom)),
            _ => self.symptoms.remove(&key),
        };
    }

    /// Records whether a host can read its balancer. Returns whether that has changed.
    pub fn record_balancer(
        &mut self,
        service: &ServiceName,
        host: &HostId,
        report: &Sighting,
    ) -> bool {
        if report.health.is_target_health_stale {
            self.unverified.entry(service.clone()).or_default().insert(host.clone())
        } else {
            self.unverified.get_mut(service).is_some_and(|hosts| hosts.remove(host))
        }
    }

    /// Whether the host runs the service, or has not reported yet.
    pub(super) fn may_serve(&self, service: &ServiceName, host: &HostId) -> bool {
        !self.has_reported(host) || self.serving.contains(&(service.clone(), host.clone()))
    }

    /// Records whose assets a host has shared. Returns whether that has changed.
    pub fn record_assets(
        &mut self,
        service: &ServiceName,
        host: &HostId,
        shared: Option<&BTreeSet<ReleaseId>>,
    ) -> bool {
        let key = (service.clone(), host.clone());
        let before = match shared {
            Some(shared) => self.shared_assets.insert(key, shared.clone()),
            None => self.shared_assets.remove(&key),
        };
        before.as_ref() != shared
    }

    pub(super) fn lacks_assets(&self, rollout: &Rollout, host: &HostId) -> bool {
        let shared = self.shared_assets.get(&(rollout.service.clone(), host.clone()));
        shared.zip(rollout.target.as_ref()).is_some_and(|(shared, it)| !shared.contains(&it.id))
    }

    pub(super) fn held_since(&self, rollout: &Rollout, why: &HoldReason) -> Option<Timestamp> {
        let key = (rollout.service.clone(), Some(rollout.id), why.name(), why.host().cloned());
        self.holds.get(&key).copied()
    }

    pub(super) fn symptom(
        &self,
        service: &ServiceName,
        host: &HostId,
        release: &ReleaseId,
    ) -> Option<Symptom> {
        let (failing, symptom) = self.symptoms.get(&(service.clone(), host.clone()))?;
        (failing == release).then_some(*symptom)
    }

    /// Records the wall-clock time from a host's status report. Only the voters' clocks are kept.
    pub fn record_clock(&mut self, host: &HostId, wall: WallTime, now: Timestamp) {
        self.clocks.insert(host.clone(), (wall, now));
        self.clocks.retain(|host, _| self.voters.contains(host));
    }

    /// Estimates the host's current wall-clock time from its last report. The leader's own wall
    /// clock is not used, because it may have been adjusted since then.
    pub(super) fn clock_of(&self, host: &HostId, now: Timestamp) -> Option<WallTime> {
        let (wall, at) = self.clocks.get(host)?;
        Some(WallTime(wall.0.saturating_add(now.0.saturating_sub(at.0))))
    }

    /// Whether a host lacks signatures. Signing may take days, so it does not count against the
    /// staging deadline.
    fn awaits_signatures(
        &self,
        fleet: &Fleet,
        service: &ServiceName,
        rollout: &Rollout,
        now: Timestamp,
    ) -> bool {
        fleet.hosts_declaring(service).any(|(host, host_service)| {
            let error = rollout
                .target
                .as_ref()
                .and_then(|target| host_service.staging_errors.get(&target.id));
            error.is_some_and(|why| crate::signature::shortfall(why).is_some())
                && host_service.excluded.is_none()
                && !host_service.stands_by
                && !self.is_silent(host, now)
        })
    }

    /// Whether a start gate is closed, and every responsive host has staged the release.
    fn awaits_gates(&self, fleet: &Fleet, rollout: &Rollout, now: Timestamp) -> bool {
        !GateCheck::new(fleet, self, now, rollout).current_waits().is_empty()
            && fleet.hosts_declaring(&rollout.service).all(|(host, host_service)| {
                let is_staged =
                    rollout.target.as_ref().zip(fleet.services.get(&rollout.service)).is_some_and(
                        |(target, service)| service.is_staged(host, host_service, target),
                    );
                is_staged || !rollout.has_host(host) || self.is_silent(host, now)
            })
    }

    /// Whether the timer is paused.
    pub(super) fn is_stopped(
        &self,
        service: &ServiceName,
        rollout: RolloutId,
        timer: Timer,
    ) -> bool {
        self.stopwatches
            .get(&(service.clone(), rollout, timer))
            .is_some_and(|watch| watch.running_since.is_none())
    }

    /// Starts, stops and removes timers to match the fleet's state. Call it before each plan.
    pub fn observe(&mut self, fleet: &Fleet, now: Timestamp) {
        self.readings.observe(fleet, now);
        self.serving.retain(|(_, host)| fleet.hosts.contains_key(host));
        let mut wanted = BTreeSet::new();
        for (name, service) in &fleet.services {
            if let Some(contract) = service.contract() {
                let key = (name.clone(), contract.rollout, Timer::Contract);
                wanted.insert(key.clone());
                self.stopwatches.entry(key).or_insert(Stopwatch::new(contract.waited, Some(now)));
            }
            let watched = match (service.running_probation(), service.retrial()) {
                (Some((push, probation)), _) => Some((push, Timer::Probation, probation.watched())),
                (None, Some((push, _))) if self.serves_well(fleet, push, now) => {
                    Some((push, Timer::Retrial, Duration::ZERO))
                }
                _ => None,
            };
            if let Some((push, timer, committed)) = watched {
                let stops = fleet.pauses_probation(push)
                    || fleet.stopped_on_probation(push).is_some()
                    || self.fails_during_rollout(fleet, push, now);
                let key = (name.clone(), push.id, timer);
                wanted.insert(key.clone());
                let watch = self.stopwatches.entry(key).or_insert(Stopwatch::new(committed, None));
                watch.set_stopped(stops, now);
            }
            for rollout in [service.active(), service.next()].into_iter().flatten() {
                let awaits_transfer = rollout.has_no_hosts()
                    && fleet.hosts_declaring(name).any(|(_, it)| it.is_transferring());
                for timer in timers(rollout) {
                    wanted.insert((name.clone(), rollout.id, timer));
                    let stops = rollout.paused.is_some()
                        || (timer == Timer::Staging
                            && (awaits_transfer
                                || self.awaits_signatures(fleet, name, rollout, now)
                                || self.awaits_gates(fleet, rollout, now)));
                    let fresh = Stopwatch::new(rollout.elapsed(timer), None);
                    let watch =
                        self.stopwatches.entry((name.clone(), rollout.id, timer)).or_insert(fresh);
                    // The committed time has decreased, so the rollout was halted and resumed
                    // between two plans.
                    if std::mem::replace(&mut watch.committed, fresh.committed) > fresh.committed {
                        *watch = fresh;
                    }
                    watch.set_stopped(stops, now);
                }
            }
        }
        self.stopwatches.retain(|key, _| wanted.contains(key));
        let is_present =
            |host: &HostId| fleet.hosts.get(host).is_some_and(|record| record.departed.is_none());
        self.last_report.retain(|host, _| is_present(host));
        self.shared_assets.retain(|(_, host), _| is_present(host));
        self.symptoms.retain(|(_, host), _| is_present(host));
        self.unanswered.retain(|(_, host)| is_present(host));
        self.first_seen.retain(|host, _| is_present(host));
        for (host, _) in fleet.present() {
            self.first_seen.entry(host.clone()).or_insert(now);
        }
        self.abandoned.retain(|(name, host), _| {
            let record = fleet.hosts.get(host).filter(|record| record.departed.is_none());
            record
                .and_then(|record| record.services.get(name))
                .is_none_or(|host_service| host_service.abandoned > 0)
        });
        for (host, record) in fleet.present() {
            for (name, host_service) in
                record.services.iter().filter(|(_, host_service)| host_service.abandoned > 0)
            {
                let key = (name.clone(), host.clone());
                if self
                    .abandoned
                    .get(&key)
                    .is_none_or(|(times, _)| *times != host_service.abandoned)
                {
                    self.abandoned.insert(key, (host_service.abandoned, now));
                }
            }
        }
    }

    /// The timer's elapsed time, including the time committed by earlier leaders and excluding
    /// pauses.
    #[must_use]
    pub fn elapsed(
        &self,
        service: &ServiceName,
        rollout: RolloutId,
        timer: Timer,
        now: Timestamp,
    ) -> Duration {
        let Some(watch) = self.stopwatches.get(&(service.clone(), rollout, timer)) else {
            return Duration::ZERO;
        };
        watch.accumulated + watch.running_since.map_or(Duration::ZERO, |since| now.since(since))
    }

    /// Whether this leader has heard from the host.
    #[must_use]
    pub fn has_reported(&self, host: &HostId) -> bool {
        self.last_report.contains_key(host)
    }

    /// The time since the host's last report or, if there was none, since this leader first saw the
    /// host.
    #[must_use]
    pub fn since_last_report(&self, host: &HostId, now: Timestamp) -> Duration {
        let last_seen = self.last_report.get(host).or_else(|| self.first_seen.get(host));
        last_seen.map_or(Duration::ZERO, |since| now.since((*since).max(self.elected_at)))
    }

    /// The time until those of `hosts` that have not reported all count as silent, or `None` if no
    /// report is awaited.
    pub(super) fn first_report_wait<'a>(
        &self,
        hosts: impl IntoIterator<Item = &'a HostId>,
        now: Timestamp,
    ) -> Option<Duration> {
        let unreported = hosts.into_iter().filter(|host| !self.has_reported(host));
        let left = unreported
            .map(|host| self.silent_after.saturating_sub(self.since_last_report(host, now)));
        left.max().filter(|left| !left.is_zero())
    }

    /// Whether the host has not reported for `silent_after`.
    #[must_use]
    pub fn is_silent(&self, host: &HostId, now: Timestamp) -> bool {
        self.silent_after <= self.since_last_report(host, now)
    }

    /// The fleet's silent hosts.
    #[must_use]
    pub fn silent(&self, fleet: &Fleet, now: Timestamp) -> BTreeSet<HostId> {
        fleet
            .present()
            .filter(|(host, _)| self.is_silent(host, now))
            .map(|(host, _)| host.clone())
            .collect()
    }

    /// The silent hosts, with the time since each last reported.
    #[must_use]
    pub fn silences(&self, now: Timestamp) -> BTreeMap<HostId, Duration> {
        let known = self.first_seen.keys().chain(self.last_report.keys());
        let quiet = known.map(|host| (host.clone(), self.since_last_report(host, now)));
        quiet.filter(|(_, quiet)| self.silent_after <= *quiet).collect()
    }

    /// The earliest time at which another host can become silent.
    pub(super) fn next_silence(&self, fleet: &Fleet, now: Timestamp) -> Option<Timestamp> {
        let quiet = fleet
            .present()
            .map(|(host, _)| self.since_last_report(host, now))
            .filter(|quiet| *quiet < self.silent_after);
        quiet.max().map(|quiet| now + self.silent_after.saturating_sub(quiet))
    }

    /// The remaining backoff after an abandoned change. It starts at one second, and doubles up to
    /// one minute.
    pub(super) fn retry_in(
        &self,
        service: &ServiceName,
        host: &HostId,
        now: Timestamp,
    ) -> Option<Duration> {
        let (times, since) = self.abandoned.get(&(service.clone(), host.clone()))?;
        let pause =
            Duration::from_secs(1 << times.saturating_sub(1).min(6)).min(Duration::from_secs(60));
        let left = pause.saturating_sub(now.since(*since));
        (!left.is_zero()).then_some(left)
    }

    /// Adds each hold's age. Holds are matched across plans by service, rollout, name and host.
    pub fn time_holds(
        &mut self,
        holds: &[(Hold, Option<Duration>)],
        now: Timestamp,
    ) -> Vec<TimedHold> {
        let key = |hold: &Hold| {
            (hold.service.clone(), hold.rollout, hold.why.name(), hold.why.host().cloned())
        };
        let present: BTreeSet<_> = holds.iter().map(|(hold, _)| key(hold)).collect();
        self.holds.retain(|key, _| present.contains(key));
        let timed = holds.iter().map(|(hold, ends_in)| {
            let since = *self.holds.entry(key(hold)).or_insert(now);
            TimedHold { hold: hold.clone(), lasted: now.since(since), ends_in: *ends_in }
        });
        timed.collect()
    }
}
