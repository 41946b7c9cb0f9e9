//! Watches each instance outside the current batch, and each instance during the soak or while the
//! host is unhealthy.
//!
//! If an updated instance fails during a later batch, the change fails. The results also determine
//! the order of the batches, and can pause a rollback.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    Timestamp,
    fleet::Cause,
    host::{
        Change, ChangeStep, Effect, Event, HostMachine, Instances, ProbeError, Process,
        TargetHealth,
        change::{SOAK_PROBE_FAILURES, StepOutcome},
        observation::{Liveness, Timeouts, describe_target_health},
        retries::{BALANCER_BACKOFF, Call, KEEPER_BACKOFF},
    },
};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const HEALTH_INTERVAL: Duration = Duration::from_secs(2);
/// The number of consecutive out-of-service readings that fail an instance. A balancer needs time
/// to notice a recovery.
const BAD_READINGS: u32 = 5;

/// The monitors, by instance.
pub(crate) type Monitors = BTreeMap<u32, Monitor>;

/// The checks of one instance.
#[derive(Debug, Default)]
pub(crate) struct Monitor {
    probe: Call,
    health: Call,
    /// Consecutive failed probes, and the last one's reason.
    probe_failures: Option<(u32, String)>,
    timeouts: Timeouts,
    /// The number of consecutive out-of-service readings, and the last one.
    bad_readings: Option<(u32, TargetHealth)>,
}

impl Monitor {
    pub(crate) fn calls(&self) -> [&Call; 2] {
        [&self.probe, &self.health]
    }
}

/// Extends a streak of failures.
fn extend_streak<T>(before: Option<(u32, T)>, last: T) -> (u32, T) {
    (before.map_or(1, |(count, _)| count + 1), last)
}

impl HostMachine {
    fn watched(&self) -> Instances {
        match (self.batches(), &self.ledger.change) {
            (Some(batches), _)
                if self.step() == Some(ChangeStep::Soaking) || self.is_batch_draining() =>
            {
                batches.all()
            }
            (Some(batches), _) => &batches.all() - &batches.current,
            // Find the unhealthy instance, so that the next change can begin with it.
            (None, None)
                if self.would_batch()
                    && self.wait.probe_failures + self.wait.not_in_service > 0 =>
            {
                self.instances_where(|_| true)
            }
            (None, _) => Instances::new(),
        }
    }

    /// Whether the current batch is draining. Its last results are kept, so that a rollback knows
    /// whether to restart it.
    fn is_batch_draining(&self) -> bool {
        let drains = |change: &Change| {
            change.phase.is_updating()
                && self.step().is_some_and(|step| step < ChangeStep::Stopping)
        };
        self.ledger.change.as_ref().is_some_and(drains)
    }

    /// Adds and removes monitors as the current batch changes, and sends their probes and balancer
    /// queries.
    pub(crate) fn monitor(&mut self, now: Timestamp) {
        let watched = self.watched();
        let mut monitors = std::mem::take(&mut self.monitors);
        monitors.retain(|number, _| watched.contains(number));
        for number in watched {
            let monitor = monitors.entry(number).or_default();
            if self.is_batch_draining()
                && self.batches().is_some_and(|it| it.current.contains(&number))
            {
                (monitor.probe, monitor.health) = (Call::default(), Call::default());
                continue;
            }
            monitor.probe.schedule(now);
            monitor.health.schedule(now);
            if self.setup.probe && monitor.probe.is_due(now) {
                let ticket = self.ticket();
                monitor.probe.sent(ticket);
                let is_new_release = self.instances_of_new_release().contains(&number);
                self.emit(Effect::Probe { ticket, is_new_release }.only([number].into()));
            }
            if self.setup.has_balancer && monitor.health.is_due(now) {
                let ticket = self.ticket();
                monitor.health.sent(ticket);
                // A cached response must still be newer than the previous reading.
                let age = if monitor.bad_readings.is_some() {
                    Duration::ZERO
                } else {
                    self.max_cached_age(now)
                };
                self.emit(Effect::QueryTargetHealth { ticket, age }.only([number].into()));
            }
        }
        self.monitors = monitors;
    }

    /// The maximum age of a cached balancer response. It must not predate the previous batch's
    /// join.
    fn max_cached_age(&self, now: Timestamp) -> Duration {
        now.since(self.wait.began).min(HEALTH_INTERVAL / 2)
    }

    /// Probes each instance at once, to find the one that has failed the soak's probe.
    pub(crate) fn probe_instances_now(&mut self, now: Timestamp) {
        if self.step() == Some(ChangeStep::Soaking) {
            self.monitors.values_mut().for_each(|monitor| monitor.probe.advance(now));
        }
    }

    fn instances_of_new_release(&self) -> Instances {
        let batches = self.batches().filter(|_| self.starts_new_release());
        batches.into_iter().flat_map(|batches| batches.changed()).collect()
    }

    /// Handles the event if it is the response to a monitor's call, and returns whether it was.
    pub(crate) fn handle_monitor_response(&mut self, event: &Event, now: Timestamp) -> bool {
        let seed = self.setup.seed;
        let updated = self.instances_of_new_release();
        self.monitors.iter_mut().any(|(number, monitor)| match event {
            Event::Probed { ticket, result } if monitor.probe.answered(*ticket) => {
                match result {
                    Ok(()) => monitor.probe_failures = None,
                    Err(ProbeError::ServerError(_)) if !updated.contains(number) => {
                        monitor.probe_failures = None;
                    }
                    Err(ProbeError::NotRun(why)) => {
                        monitor.probe.failed(why.clone(), now, KEEPER_BACKOFF, seed);
                    }
                    Err(error) => {
                        let why = error.reason().to_owned();
                        monitor.probe_failures =
                            Some(extend_streak(monitor.probe_failures.take(), why));
                    }
                }
                monitor.timeouts.record(result, now);
                monitor.probe.schedule(now + PROBE_INTERVAL);
                true
            }
            Event::TargetHealthRead { ticket, result, .. } if monitor.health.answered(*ticket) => {
                match result {
                    // An unused target says nothing about its process.
                    Ok(TargetHealth::InService | TargetHealth::Unused { .. }) => {
                        monitor.bad_readings = None;
                    }
                    Ok(bad) => {
                        monitor.bad_readings =
                            Some(extend_streak(monitor.bad_readings.take(), bad.clone()));
                    }
                    Err(fault) => {
                        monitor.health.failed(fault.text.clone(), now, BALANCER_BACKOFF, seed);
                    }
                }
                monitor.health.schedule(now + HEALTH_INTERVAL);
                true
            }
            _ => false,
        })
    }

    /// The instances that are down, or whose last probe or balancer reading was unhealthy.
    pub(crate) fn unhealthy(&self) -> Instances {
        let bad = self
            .monitors
            .iter()
            .filter(|(_, it)| it.probe_failures.is_some() || it.bad_readings.is_some());
        bad.map(|(number, _)| *number).chain(self.down()).collect()
    }

    /// The instances that need a restart: they are down, or their last probe failed. A balancer
    /// reading alone is not enough.
    pub(crate) fn broken(&self) -> Instances {
        let failing = self.monitors.iter().filter(|(_, it)| it.probe_failures.is_some());
        failing.map(|(number, _)| *number).chain(self.down()).collect()
    }

    /// The failure of an instance outside the current batch, if any.
    pub(crate) fn failure_of(&self, number: u32, now: Timestamp) -> Option<(Cause, String)> {
        let (cause, limit, reason) = match self.processes().nth(number as usize)?.1 {
            Process::Running { .. } => self.failed_checks(self.monitors.get(&number)?, now)?,
            Process::Exited { exit, .. } => (
                exit.cause(),
                self.policy().deadlines.healthy,
                self.describe_instance_exit(number, *exit),
            ),
            Process::Stopped => {
                return Some((Cause::Infrastructure, "its process is gone".to_owned()));
            }
        };
        Some((self.wait.stalls.attribute(cause, limit, now), reason))
    }

    /// The updated instances, each with the state of its new process.
    pub(crate) fn updated_liveness(&self) -> Vec<(u32, Liveness)> {
        let Some(change) = self.ledger.change.as_ref().filter(|it| it.phase.is_updating()) else {
            return Vec::new();
        };
        let (Some(batches), Some(goal)) = (&change.batches, &change.goal) else {
            return Vec::new();
        };
        let liveness =
            |number| self.liveness_of(Some(&[number].into()), &goal.id, Some(change.fence));
        batches.changed().map(|number| (number, liveness(number))).collect()
    }

    /// Fails the change if an already updated instance has failed.
    pub(crate) fn check_updated_instances(
        &self,
        change: &Change,
        now: Timestamp,
    ) -> Option<StepOutcome> {
        let stalls = &self.wait.stalls;
        let deadlines = &self.policy().deadlines;
        self.updated_liveness().into_iter().find_map(|(number, liveness)| {
            let (cause, limit, reason) = match liveness {
                Liveness::Running => self.failed_checks(self.monitors.get(&number)?, now)?,
                Liveness::Exited(exit) => {
                    (exit.cause(), deadlines.healthy, self.describe_instance_exit(number, exit))
                }
                Liveness::Missing => {
                    (Cause::Infrastructure, deadlines.healthy, "its process is gone".to_owned())
                }
                Liveness::Unconfirmed => return None,
            };
            let reason =
                format!("instance {number} failed after its update: {reason}{}", stalls.suffix());
            let cause = match liveness {
                Liveness::Exited(exit) => self.cause_of_exit(exit, now),
                _ => stalls.attribute(cause, limit, now),
            };
            Some(change.failed(cause, reason))
        })
    }

    /// If the instance has failed its checks, returns the cause, the grace period after a host
    /// stall, and the reason.
    fn failed_checks(
        &self,
        monitor: &Monitor,
        now: Timestamp,
    ) -> Option<(Cause, Duration, String)> {
        let stalls = &self.wait.stalls;
        let deadlines = &self.policy().deadlines;
        match (&monitor.probe_failures, &monitor.bad_readings) {
            (Some((count, why)), _)
                if *count >= SOAK_PROBE_FAILURES
                    && !monitor.timeouts.may_be_busy()
                    && !stalls.in_grace_period(deadlines.healthy, now) =>
            {
                Some((Cause::Release, deadlines.healthy, format!("the probe failed: {why}")))
            }
            (_, Some((count, health)))
                if *count >= BAD_READINGS && !stalls.in_grace_period(deadlines.join, now) =>
            {
                Some((
                    health.cause(),
                    deadlines.join,
                    format!("the balancer says {}", describe_target_health(health)),
                ))
            }
            _ => None,
        }
    }
}
