//! Monitors the service between changes, and restarts it after a reboot.

use std::time::Duration;

use super::{
    Denied, Effect, HostMachine, Instances, Process, Side, TargetHealth, Ticket,
    hangs::Hangs,
    observation::{Liveness, Restarts, describe_target_health},
    retries::KEEPER_BACKOFF,
};
use crate::{
    Fence, Incarnation, Revision, Timestamp,
    fleet::{Availability, Cause, HostService, Report},
};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum probe interval for a process that is not healthy yet.
const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// The number of consecutive probe failures after which the host counts as unavailable.
const MAX_PROBE_FAILURES: u32 = 3;
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The shorter interval after an out-of-service reading, which may be stale.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Minimum time between the responses behind two readings, so that one cached response is not
/// counted twice.
const MIN_READING_GAP: Duration = Duration::from_secs(1);
/// The number of consecutive out-of-service readings after which the host counts as unavailable.
const MAX_BAD_READINGS: u32 = 2;

/// The host's own view of its availability.
#[derive(Debug, Default)]
pub(super) struct Watch {
    /// `None` until the first checks complete.
    pub(super) availability: Option<Availability>,
    /// The cause of the current availability, and its description.
    pub(super) why: Option<(Cause, String)>,
    /// The host was reported unavailable, but the failure was attributed to a stall of the host or
    /// to a busy process, not to the release.
    is_blame_deferred: bool,
    pub(super) restarts: Restarts,
    pub(super) hangs: Hangs,
    /// The last process that has passed a probe.
    pub(super) healthy_process: Option<(u32, u32)>,
}

/// The availability of a steady service, with its cause.
#[derive(Debug)]
struct Assessment {
    availability: Availability,
    cause: Cause,
    reason: String,
}

fn unavailable(cause: Cause, reason: String) -> Option<Assessment> {
    Some(Assessment { availability: Availability::Out, cause, reason })
}

impl HostMachine {
    /// Starts monitoring after a change. Like the fleet, assumes that a host with a release is in
    /// service.
    pub(super) fn begin_watch(&mut self, now: Timestamp) {
        self.begin_wait(now);
        let serves = self.ledger.serving.is_some();
        self.watch.availability = Some(if serves { Availability::In } else { Availability::Out });
        (self.watch.why, self.watch.is_blame_deferred) = (None, false);
        self.watch.hangs = Hangs::default();
        self.schedule_checks(now);
    }

    /// After an agent restart or a reboot, adopts the running process (P8), or starts the service
    /// without a grant.
    pub(super) fn resume_steady(&mut self, now: Timestamp) {
        self.schedule_checks(now);
        let Some(serving) = &self.ledger.serving else { return };
        let replaced = matches!(self.process(), Some(Process::Running { release, .. }) if *release != serving.id);
        if !replaced && self.liveness(&serving.id, None) != Liveness::Running {
            self.begin_return_to_service(now);
        } else if self.ledger.returning {
            self.calls.action.schedule(now);
        }
    }

    fn schedule_checks(&mut self, now: Timestamp) {
        if self.ledger.serving.is_some() {
            self.calls.probe.schedule(now);
            self.calls.target_health.schedule(now);
            self.calls.keep_running.schedule(now);
            self.calls.prestart.schedule(now);
        }
    }

    fn begin_return_to_service(&mut self, now: Timestamp) {
        self.ledger_mut().returning = true;
        self.calls.action.schedule_by(now);
    }

    /// Enables automatic restarts and probes once the service has been started outside a change, as
    /// after a reboot.
    pub(super) fn on_restarted(&mut self, now: Timestamp) {
        self.calls.keep_running.schedule_by(now);
        self.calls.probe.schedule_by(now);
    }

    /// The next action to bring the service back outside a change: start it, then register it once
    /// it is healthy.
    pub(super) fn returning_action(&self, ticket: Ticket) -> Option<Effect> {
        let release = self.ledger.serving.clone().filter(|_| self.ledger.returning)?;
        if self.liveness(&release.id, None) == Liveness::Running {
            return (self.setup.has_balancer && self.is_healthy())
                .then_some(Effect::Join { ticket });
        }
        let start = Effect::VerifyAndStart {
            ticket,
            fence: self.newest_fence(self.ledger.front()),
            release,
        };
        let lost = self.lost_instances();
        Some(if lost.is_empty() { start } else { start.only(lost) })
    }

    /// Instances that are stopped while others run under an older fence, as after a batched
    /// rollback. They must be started separately, because the supervisor would refuse to start
    /// all instances.
    fn lost_instances(&self) -> Instances {
        let others_run =
            self.ledger.sides.is_none() && self.process().is_some_and(Process::is_running);
        self.instances_where(|process| others_run && *process == Process::Stopped)
    }

    /// The newest fence used on this side, which no keeper rejects as stale.
    pub(super) fn newest_fence(&self, side: Side) -> Fence {
        let observed_fence =
            self.latest.observed.as_ref().and_then(|observed| observed.side(side).fence);
        let initial = Fence { incarnation: Incarnation::default(), revision: Revision(0) };
        observed_fence.max(self.ledger.fence).unwrap_or(initial)
    }

    pub(super) fn is_healthy(&self) -> bool {
        !self.setup.probe || self.wait.probe_passes > 0
    }

    /// Updates the host's availability, and reports changes to the fleet.
    pub(super) fn monitor_availability(&mut self, now: Timestamp) {
        self.keep_running(now);
        let restarts = match self.process() {
            Some(Process::Running { restarts, .. } | Process::Exited { restarts, .. }) => *restarts,
            Some(Process::Stopped) | None => 0,
        };
        self.watch.restarts.record(restarts, now);
        if self.wait.probe_passes > 0 {
            self.watch.healthy_process = self.process_identity();
        }
        if self.ledger.change.is_some() {
            return;
        }
        self.expire_stalls(now);
        self.restart_if_hung(now);
        self.continue_return_to_service(now);
        let Some(Assessment { availability, cause, reason }) = self.assess(now) else { return };
        let before = self.watch.availability.replace(availability);
        // The service did not recover within its grace period.
        let grace_expired = self.watch.is_blame_deferred && cause == Cause::Release;
        if before == Some(availability) && !grace_expired {
            return;
        }
        self.watch.is_blame_deferred = availability == Availability::Out
            && cause != Cause::Release
            && (self.wait.timeouts.may_be_busy()
                || self.wait.stalls.exempts_release(self.policy().deadlines.healthy, now));
        self.watch.why = Some((cause, reason));
        if before.is_some() {
            let report = self.availability_report(availability);
            let tail = match self.process() {
                Some(Process::Exited { fence, .. }) => Some((*fence, false)),
                _ => None,
            };
            self.push_report(report, tail, now);
            self.read_tails();
        }
    }

    pub(super) fn availability_report(&self, availability: Availability) -> Report {
        let (cause, reason) =
            self.watch.why.clone().unwrap_or((Cause::Infrastructure, String::new()));
        // Never blame the release during a system change. The fleet cannot decide this itself,
        // because the report may arrive after that change has ended.
        let is_on_trial =
            self.assigned.as_ref().is_some_and(|(_, assigned)| assigned.held_by_system);
        let cause = if is_on_trial { Cause::Infrastructure } else { cause };
        let release_id = self.ledger.serving.as_ref().map(|release| release.id.clone());
        Report::Availability { availability, cause, reason, tail: "".into(), release: release_id }
    }

    fn continue_return_to_service(&mut self, now: Timestamp) {
        let Some(serving) = &self.ledger.serving else { return };
        let liveness = self.liveness(&serving.id, None);
        let stopped = self.latest.confirmed
            && (self.process() == Some(&Process::Stopped) || !self.lost_instances().is_empty());
        if !self.ledger.returning {
            if stopped {
                self.begin_return_to_service(now);
            }
            return;
        }
        match liveness {
            Liveness::Running if !self.is_healthy() => {}
            Liveness::Running if self.setup.has_balancer && self.wait.acted_at.is_none() => {
                self.calls.action.schedule(now);
            }
            Liveness::Running if self.is_in_service() => self.ledger_mut().returning = false,
            Liveness::Running | Liveness::Exited(_) | Liveness::Unconfirmed => {}
            Liveness::Missing => self.calls.action.schedule(now),
        }
    }

    /// Determines the host's availability, or returns `None` if the observations are inconclusive.
    fn assess(&self, now: Timestamp) -> Option<Assessment> {
        let stalls = &self.wait.stalls;
        let limit = self.policy().deadlines.healthy;
        let Some(serving) = &self.ledger.serving else {
            return unavailable(Cause::Infrastructure, "nothing is to run here".to_owned());
        };
        match self.liveness(&serving.id, None) {
            Liveness::Running => {}
            Liveness::Exited(exit) => {
                let cause = self.cause_of_exit(exit, now);
                return unavailable(
                    cause,
                    format!("{}{}", self.describe_process_exit(exit), stalls.suffix()),
                );
            }
            Liveness::Missing => {
                return unavailable(Cause::Infrastructure, "it does not run".to_owned());
            }
            Liveness::Unconfirmed => return None,
        }
        if self.wait.probe_failures >= MAX_PROBE_FAILURES {
            let why = self.wait.probe_error.as_deref().unwrap_or("no answer");
            let mut text = format!(
                "the probe failed {MAX_PROBE_FAILURES} times in a row: {why}{}",
                stalls.suffix()
            );
            if self.wait.timeouts.may_be_busy() {
                text += HostService::BUSY_SUFFIX;
            }

            // A service that was restarted, for example after a reboot, may be slow to become
            // healthy.
            let is_excused = self.ledger.returning || self.wait.timeouts.may_be_busy();
            let cause = if is_excused { Cause::Infrastructure } else { Cause::Release };
            return unavailable(stalls.attribute(cause, limit, now), text);
        }
        if self.ledger.returning {
            return unavailable(
                Cause::Infrastructure,
                "it was started again, and is not in service yet".to_owned(),
            );
        }
        if !self.is_healthy() {
            return None;
        }
        if self.setup.has_balancer {
            match &self.latest.target_health {
                Some(TargetHealth::InService) if self.wait.readings > 0 => {}
                Some(target_health) if self.wait.not_in_service >= MAX_BAD_READINGS => {
                    let health_text = describe_target_health(target_health);
                    return unavailable(
                        Cause::Infrastructure,
                        format!("the probe passes, but the balancer says {health_text}"),
                    );
                }
                _ => return None,
            }
        }
        let reason = "it is healthy and in service".to_owned();
        Some(Assessment { availability: Availability::In, cause: Cause::Infrastructure, reason })
    }

    /// Enables the keeper's automatic restarts on a steady or stuck host.
    fn keep_running(&mut self, now: Timestamp) {
        if !self.calls.keep_running.is_due(now) {
            return;
        }
        let process_fence = match self.process() {
            Some(Process::Running { fence, .. } | Process::Exited { fence, .. }) => Some(*fence),
            Some(Process::Stopped) | None => None,
        };
        let stuck = self
            .ledger
            .change
            .as_ref()
            .is_some_and(|change| change.reported_phase == crate::fleet::PhaseKind::Stuck);
        let Some(process_fence) = process_fence.filter(|_| stuck || self.ledger.change.is_none())
        else {
            return self.calls.keep_running.reset();
        };
        let ticket = self.ticket();
        self.calls.keep_running.sent(ticket);
        let fence = self
            .front()
            .and_then(|observed| observed.fence)
            .map_or(process_fence, |newest| newest.max(process_fence));
        let effect = Effect::KeepRunning { ticket, fence, auto_restart: true };
        // Pending instances still run the release that failed.
        let effect = match self.batches() {
            Some(batches) => effect.only(&batches.all() - &batches.pending),
            None => effect.on(self.ledger.front()),
        };
        self.emit(effect);
    }

    pub(super) fn on_keep_running_set(
        &mut self,
        ticket: Ticket,
        result: Result<(), Denied>,
        now: Timestamp,
    ) {
        if !self.calls.keep_running.answered(ticket) {
            return;
        }
        let error = match result {
            Ok(()) => return self.calls.keep_running.succeeded(),
            Err(Denied::Fault(fault)) => fault.text,
            Err(Denied::Occupied { text } | Denied::Exec { text }) => text,
            Err(Denied::Stale { newest }) => {
                self.calls.observe.schedule(now);
                format!("keep it running: the supervisor has seen fence {newest}, which is newer")
            }
        };
        self.calls.keep_running.failed(error, now, KEEPER_BACKOFF, self.setup.seed);
    }

    pub(super) fn steady_health_poll_interval(&self) -> Option<Duration> {
        match self.wait.not_in_service {
            _ if self.ledger.returning => None,
            0 => Some(POLL_INTERVAL),
            count if count < MAX_BAD_READINGS => Some(RECHECK_INTERVAL),
            _ => Some(POLL_INTERVAL),
        }
    }

    /// The maximum age of a cached balancer response. During and right after a change, the response
    /// must be fresh. Steady hosts all make the same query, so each accepts a response that was
    /// fetched for another host, provided that it is newer than its own last reading.
    pub(super) fn max_target_health_age(&self, now: Timestamp) -> Duration {
        let is_steady = self.ledger.change.is_none() && !self.ledger.returning;
        let last = self.wait.read_at.filter(|_| is_steady).unwrap_or(now);
        now.since(last).min(POLL_INTERVAL).saturating_sub(MIN_READING_GAP)
    }

    pub(super) fn steady_probe_interval(&self, now: Timestamp) -> Duration {
        if self.wait.probe_passes > 0 {
            return PROBE_INTERVAL;
        }
        (self.wait.elapsed(now) / 10).clamp(MIN_PROBE_INTERVAL, PROBE_INTERVAL)
    }
}
