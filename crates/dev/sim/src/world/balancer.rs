//! The simulated load balancer: its routing and its API.

use std::{collections::VecDeque, time::Duration};

use model::host::TargetHealth;

use super::{SimEvent, SPOTS, Spot, World};
use crate::{At, ServiceNo, scenario::Defect};

/// The maximum age of a stale answer.
const HISTORY_MS: u64 = 5_000;
/// The minimum and maximum delay of a health check.
const CHECK_DELAY_MS: (u64, u64) = (50, 1_500);

/// One balancer, with a target for each instance and side of each host.
#[derive(Debug, Clone, Default)]
pub(crate) struct Balancer {
    pub(crate) targets: Vec<[Target; SPOTS]>,
    pub(crate) throttled: u32,
    pub(crate) slow: u32,
    pub(crate) answers_lost: u32,
    pub(crate) stale: u64,
    pub(crate) registers_late: u64,
    pub(crate) drains: Option<u64>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Target {
    pub(crate) registration: Registration,
    /// The result of the last health check.
    last_check: Option<bool>,
    /// The number of deregistrations. Each cancels earlier registrations that are still delayed.
    pub(crate) leaves: u64,
    /// When it was last deregistered.
    pub(crate) left: At,
    /// The start of its current period in service.
    pub(crate) in_service_since: Option<At>,
    /// When it first got requests after its last registration.
    pub(crate) first_in_service: Option<At>,
    /// Its recent states, each with its start time.
    history: VecDeque<(At, TargetHealth)>,
    is_check_pending: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Registration {
    #[default]
    Absent,
    Registered,
    /// Requests in flight continue until this time.
    Draining(At),
}

impl World {
    /// The target's real state.
    pub(crate) fn standing(&self, spot: Spot) -> TargetHealth {
        let target = self.target(spot);
        match (target.registration, target.last_check) {
            (Registration::Absent, _) => TargetHealth::Absent,
            (Registration::Draining(until), _) if until <= self.at => TargetHealth::Absent,
            (Registration::Draining(_), _) => TargetHealth::Draining,
            (Registration::Registered, None) => TargetHealth::Initial,
            (Registration::Registered, Some(true)) => TargetHealth::InService,
            (Registration::Registered, Some(false)) => TargetHealth::Unhealthy { reason: "timeout".into() },
        }
    }

    /// The state that the API reports, which may be stale.
    pub(crate) fn reported_health(&self, spot: Spot) -> TargetHealth {
        let balancer = &self.balancers[spot.service];
        let then = self.at.saturating_sub(balancer.stale);
        if balancer.stale == 0 {
            return self.standing(spot);
        }
        let history = self.target(spot).history.iter().rev().find(|(at, _)| *at <= then);
        history.map_or_else(|| self.standing(spot), |(_, was)| was.clone())
    }

    /// The combined state of several targets: the worst, unless all agree.
    pub(super) fn combined_health(&self, spots: &[Spot]) -> TargetHealth {
        let all: Vec<_> = spots.iter().map(|spot| self.reported_health(*spot)).collect();
        let unhealthy = all.iter().find(|one| matches!(one, TargetHealth::Unhealthy { .. }));
        let have_left = all.iter().all(|one| matches!(one, TargetHealth::Absent | TargetHealth::Draining));
        match unhealthy.or(all.first().filter(|first| all.iter().all(|one| one == *first))) {
            Some(health) => health.clone(),
            None if have_left => TargetHealth::Draining,
            None => TargetHealth::Initial,
        }
    }

    /// Whether it sends requests to this host.
    pub(crate) fn routes(&self, spot: Spot) -> bool {
        self.standing(spot) == TargetHealth::InService
    }

    pub(super) fn register(&mut self, spot: Spot) {
        if self.target(spot).registration == Registration::Registered {
            return;
        }
        self.set_registration(spot, Registration::Registered);
        self.schedule_health_check(spot);
    }

    /// Completes a delayed registration, unless the target has left meanwhile.
    pub(super) fn register_late(&mut self, spot: Spot, leaves: u64) {
        if self.target(spot).leaves == leaves {
            self.register(spot);
        }
    }

    pub(super) fn deregister(&mut self, spot: Spot) {
        self.target_mut(spot).leaves += 1;
        if self.target(spot).registration != Registration::Registered {
            return;
        }
        let drain = self.drain_of(spot.service);
        self.target_mut(spot).left = self.at;
        self.set_registration(spot, Registration::Draining(self.at + drain));
    }

    fn drain_of(&self, service: ServiceNo) -> u64 {
        self.balancers[service].drains.unwrap_or(self.scenario.service(service).drain.ms())
    }

    /// The drain time that the API reports. A quarter of the balancers report the real time, a quarter report the usual
    /// time regardless of faults, and the rest report none.
    pub(super) fn reported_drain(&self, service: ServiceNo) -> Option<Duration> {
        let usual = self.scenario.service(service).drain.ms();
        match usual % 4 {
            0 => Some(Duration::from_millis(self.drain_of(service))),
            1 => Some(Duration::from_millis(usual)),
            _ => None,
        }
    }

    /// Drops a target, as if it had been deregistered externally.
    pub(super) fn lose(&mut self, spot: Spot) {
        if self.target(spot).registration == Registration::Registered {
            self.set_registration(spot, Registration::Absent);
        }
    }

    fn set_registration(&mut self, spot: Spot, registration: Registration) {
        let target = self.target_mut(spot);
        target.registration = registration;
        target.last_check = None;
        if registration == Registration::Registered {
            target.first_in_service = None;
        }
        self.trace(|| format!("balancer: {spot} is {registration:?}"));
        self.record_health(spot);
    }

    fn record_health(&mut self, spot: Spot) {
        let at = self.at;
        let now = self.standing(spot);
        let target = self.target_mut(spot);
        if now == TargetHealth::InService {
            target.in_service_since.get_or_insert(at);
            target.first_in_service.get_or_insert(at);
        } else {
            target.in_service_since = None;
        }
        while target.history.len() > 1 && target.history[1].0 + HISTORY_MS < at {
            target.history.pop_front();
        }
        target.history.push_back((at, now));
        self.check_traffic(spot);
    }

    /// Schedules a health check, unless one is pending.
    pub(super) fn schedule_health_check(&mut self, spot: Spot) {
        let target = self.target_mut(spot);
        if target.is_check_pending || target.registration != Registration::Registered {
            return;
        }
        target.is_check_pending = true;
        let (min, max) = CHECK_DELAY_MS;
        let after = self.rng.between(min, max);
        self.schedule(after, SimEvent::Check { spot });
    }

    pub(super) fn check(&mut self, spot: Spot) {
        let fails_check = self
            .keeper(spot)
            .process()
            .is_some_and(|process| self.defect(spot, &process.release) == Some(Defect::FailsBalancerCheck));
        let healthy = self.serves(spot) && !fails_check;
        let target = self.target_mut(spot);
        target.is_check_pending = false;
        if target.registration != Registration::Registered || target.last_check == Some(healthy) {
            return;
        }
        target.last_check = Some(healthy);
        self.trace(|| format!("balancer: {spot} is found {}", if healthy { "healthy" } else { "unhealthy" }));
        self.record_health(spot);
    }
}
