//! The simulated load balancer: its routing and its API.

use std::{collections::VecDeque, time::Duration};

use model::host::TargetHealth;

use super::{Instance, MAX_INSTANCES, SimEvent, World};
use crate::{ServiceIndex, SimTime, scenario::Defect};

/// The maximum age of a stale answer.
const HISTORY_MS: u64 = 5_000;
/// The minimum and maximum delay of a health check.
const CHECK_DELAY_MS: (u64, u64) = (50, 1_500);

/// One balancer, with a target for each instance and side of each host.
#[derive(Debug, Clone, Default)]
pub(crate) struct Balancer {
    pub(crate) targets: Vec<[Target; MAX_INSTANCES]>,
    pub(crate) throttled: u32,
    pub(crate) slow: u32,
    pub(crate) answers_lost: u32,
    pub(crate) staleness_ms: u64,
    pub(crate) registration_delay_ms: u64,
    pub(crate) drain_override_ms: Option<u64>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Target {
    pub(crate) registration: Registration,
    /// The result of the last health check.
    last_check: Option<bool>,
    /// The number of deregistrations. Each cancels earlier registrations that are still delayed.
    pub(crate) deregistrations: u64,
    /// When it was last deregistered.
    pub(crate) deregistered_at: SimTime,
    /// The start of its current period in service.
    pub(crate) in_service_since: Option<SimTime>,
    /// When it first got requests after its last registration.
    pub(crate) first_in_service: Option<SimTime>,
    /// Its recent states, each with its start time.
    history: VecDeque<(SimTime, TargetHealth)>,
    is_check_pending: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Registration {
    #[default]
    Absent,
    Registered,
    /// Requests in flight continue until this time.
    Draining(SimTime),
}

impl World {
    /// The target's real state.
    pub(crate) fn target_health(&self, instance: Instance) -> TargetHealth {
        let target = self.target(instance);
        match (target.registration, target.last_check) {
            (Registration::Absent, _) => TargetHealth::Absent,
            (Registration::Draining(until), _) if until <= self.at => TargetHealth::Absent,
            (Registration::Draining(_), _) => TargetHealth::Draining,
            (Registration::Registered, None) => TargetHealth::Initial,
            (Registration::Registered, Some(true)) => TargetHealth::InService,
            (Registration::Registered, Some(false)) => {
                TargetHealth::Unhealthy { reason: "timeout".into() }
            }
        }
    }

    /// The state that the API reports, which may be stale.
    pub(crate) fn reported_health(&self, instance: Instance) -> TargetHealth {
        let balancer = &self.balancers[instance.service];
        let as_of = self.at.saturating_sub(balancer.staleness_ms);
        if balancer.staleness_ms == 0 {
            return self.target_health(instance);
        }
        let history = self.target(instance).history.iter().rev().find(|(at, _)| *at <= as_of);
        history.map_or_else(|| self.target_health(instance), |(_, health)| health.clone())
    }

    /// The combined state of several targets: unhealthy if any is, or else their common state.
    /// Mixed states give `Draining` if all targets have left, and `Initial` otherwise.
    pub(super) fn combined_health(&self, instances: &[Instance]) -> TargetHealth {
        let all: Vec<_> =
            instances.iter().map(|instance| self.reported_health(*instance)).collect();
        let unhealthy = all.iter().find(|health| matches!(health, TargetHealth::Unhealthy { .. }));
        let have_left = all
            .iter()
            .all(|health| matches!(health, TargetHealth::Absent | TargetHealth::Draining));
        match unhealthy.or(all.first().filter(|first| all.iter().all(|health| health == *first))) {
            Some(health) => health.clone(),
            None if have_left => TargetHealth::Draining,
            None => TargetHealth::Initial,
        }
    }

    /// Whether the balancer sends requests to this instance.
    pub(crate) fn routes_to(&self, instance: Instance) -> bool {
        self.target_health(instance) == TargetHealth::InService
    }

    pub(super) fn register(&mut self, instance: Instance) {
        if self.target(instance).registration == Registration::Registered {
            return;
        }
        self.set_registration(instance, Registration::Registered);
        self.schedule_health_check(instance);
    }

    /// Completes a delayed registration, unless the target has left meanwhile.
    pub(super) fn register_late(&mut self, instance: Instance, deregistrations: u64) {
        if self.target(instance).deregistrations == deregistrations {
            self.register(instance);
        }
    }

    pub(super) fn deregister(&mut self, instance: Instance) {
        self.target_mut(instance).deregistrations += 1;
        if self.target(instance).registration != Registration::Registered {
            return;
        }
        let drain = self.drain_time(instance.service);
        self.target_mut(instance).deregistered_at = self.at;
        self.set_registration(instance, Registration::Draining(self.at + drain));
    }

    fn drain_time(&self, service: ServiceIndex) -> u64 {
        self.balancers[service]
            .drain_override_ms
            .unwrap_or(self.scenario.service(service).drain.ms())
    }

    /// The drain time that the API reports. A quarter of the balancers report the real time, a
    /// quarter report the usual time regardless of faults, and the rest report none.
    pub(super) fn reported_drain(&self, service: ServiceIndex) -> Option<Duration> {
        let usual = self.scenario.service(service).drain.ms();
        match usual % 4 {
            0 => Some(Duration::from_millis(self.drain_time(service))),
            1 => Some(Duration::from_millis(usual)),
            _ => None,
        }
    }

    /// Drops a target, as if it had been deregistered externally.
    pub(super) fn drop_target(&mut self, instance: Instance) {
        if self.target(instance).registration == Registration::Registered {
            self.set_registration(instance, Registration::Absent);
        }
    }

    fn set_registration(&mut self, instance: Instance, registration: Registration) {
        let target = self.target_mut(instance);
        target.registration = registration;
        target.last_check = None;
        if registration == Registration::Registered {
            target.first_in_service = None;
        }
        self.trace(|| format!("balancer: {instance} is {registration:?}"));
        self.record_health(instance);
    }

    fn record_health(&mut self, instance: Instance) {
        let at = self.at;
        let health = self.target_health(instance);
        let target = self.target_mut(instance);
        if health == TargetHealth::InService {
            target.in_service_since.get_or_insert(at);
            target.first_in_service.get_or_insert(at);
        } else {
            target.in_service_since = None;
        }
        while target.history.len() > 1 && target.history[1].0 + HISTORY_MS < at {
            target.history.pop_front();
        }
        target.history.push_back((at, health));
        self.check_traffic(instance);
    }

    /// Schedules a health check, unless one is pending.
    pub(super) fn schedule_health_check(&mut self, instance: Instance) {
        let target = self.target_mut(instance);
        if target.is_check_pending || target.registration != Registration::Registered {
            return;
        }
        target.is_check_pending = true;
        let (min, max) = CHECK_DELAY_MS;
        let delay = self.rng.between(min, max);
        self.schedule(delay, SimEvent::HealthCheck { instance });
    }

    pub(super) fn run_health_check(&mut self, instance: Instance) {
        let fails_check = self.keeper(instance).process().is_some_and(|process| {
            self.defect(instance, &process.release) == Some(Defect::FailsBalancerCheck)
        });
        let healthy = self.serves(instance) && !fails_check;
        let target = self.target_mut(instance);
        target.is_check_pending = false;
        if target.registration != Registration::Registered || target.last_check == Some(healthy) {
            return;
        }
        target.last_check = Some(healthy);
        self.trace(|| {
            format!(
                "balancer: {instance} is found {}",
                if healthy { "healthy" } else { "unhealthy" }
            )
        });
        self.record_health(instance);
    }
}
