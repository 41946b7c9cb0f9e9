//! Monitors the service between changes, and restarts it after a reboot.

use std::time::Duration;

use super::{
    Denied, Effect, Host, Instances, Process, Side, TargetHealth, Ticket,
    observation::{Liveness, Restarts, describe_standing},
    retries::KEEPER_BACKOFF,
};
use crate::{
    Fence, Incarnation, Revision, Timestamp,
    fleet::{Availability, Cause, Report},
};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum probe interval for a process that is not healthy yet.
const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// The number of consecutive probe failures after which the host counts as unavailable.
const MAX_PROBE_FAILURES: u32 = 3;
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The shorter interval after an out-of-service reading, which may be stale.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Minimum time between the responses behind two readings, so that one cached response is not counted twice.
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
    /// The host was reported unavailable, but the failure was attributed to a freeze rather than the release.
    excused: bool,
    pub(super) restarts: Restarts,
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

impl Host {
    /// Starts monitoring after a change. Like the fleet, assumes that a host with a release is in service.
    pub(super) fn begin_watch(&mut self, now: Timestamp) {
        self.enter(now);
        let serves = self.ledger.serving.is_some();
        self.watch.availability = Some(if serves { Availability::In } else { Availability::Out });
        (self.watch.why, self.watch.excused) = (None, false);
        self.plan_watch(now);
    }

    /// After an agent restart or a reboot, adopts the running process (P8), or starts the service without a grant.
    pub(super) fn resume_steady(&mut self, now: Timestamp) {
        self.plan_watch(now);
        let Some(serving) = &self.ledger.serving else { return };
        let replaced =
            matches!(self.process(), Some(Process::Running { release, .. }) if *release != serving.id);
        if !replaced && self.liveness(&serving.id, None) != Liveness::Running {
            self.begin_return(now);
        } else if self.ledger.returning {
            self.calls.act.schedule(now);
        }
    }

    fn plan_watch(&mut self, now: Timestamp) {
        if self.ledger.serving.is_some() {
            self.calls.probe.schedule(now);
            self.calls.standing.schedule(now);
            self.calls.keep.schedule(now);
            self.calls.prestart.schedule(now);
        }
    }

    fn begin_return(&mut self, now: Timestamp) {
        self.ledger_mut().returning = true;
        self.calls.act.schedule_by(now);
    }

    /// Enables automatic restarts and probes once a returning service has started.
    pub(super) fn on_restarted(&mut self, now: Timestamp) {
        self.calls.keep.schedule_by(now);
        self.calls.probe.schedule_by(now);
    }

    /// The next action for a returning service: start it, then register it once it is healthy.
    pub(super) fn returning_action(&self, ticket: Ticket) -> Option<Effect> {
        let release = self.ledger.serving.clone().filter(|_| self.ledger.returning)?;
        if self.liveness(&release.id, None) == Liveness::Running {
            return (self.setup.headful && self.is_healthy()).then_some(Effect::Join { ticket });
        }
        let start = Effect::VerifyAndStart { ticket, fence: self.newest_fence(self.ledger.front()), release };
        let lost = self.lost_instances();
        Some(if lost.is_empty() { start } else { start.only(lost) })
    }

    /// Instances that are stopped while others run under an older fence, as after a batched rollback. They must be started
    /// separately, because the supervisor would refuse to start all instances.
    fn lost_instances(&self) -> Instances {
        let others_run = self.ledger.sides.is_none() && self.process().is_some_and(Process::is_running);
        self.instances_where(|process| others_run && *process == Process::Stopped)
    }

    /// The newest fence used on this side, which no keeper rejects as stale.
    pub(super) fn newest_fence(&self, side: Side) -> Fence {
        let seen = self.seen.observed.as_ref().and_then(|observed| observed.of(side).fence);
        let never = Fence { incarnation: Incarnation::default(), revision: Revision(0) };
        seen.max(self.ledger.fence).unwrap_or(never)
    }

    pub(super) fn is_healthy(&self) -> bool {
        !self.setup.probe || 0 < self.wait.probe_passes
    }

    /// Updates the host's availability, and reports changes to the fleet.
    pub(super) fn monitor_availability(&mut self, now: Timestamp) {
        self.keep_running(now);
        let restarts = match self.process() {
            Some(Process::Running { restarts, .. } | Process::Exited { restarts, .. }) => *restarts,
            Some(Process::Stopped) | None => 0,
        };
        self.watch.restarts.note(restarts, now);
        if self.ledger.change.is_some() {
            return;
        }
        self.expire_freezes(now);
        self.continue_return(now);
        let Some(Assessment { availability, cause, reason }) = self.assess(now) else { return };
        let before = self.watch.availability.replace(availability);
        // The service did not recover within its grace period.
        let grace_expired = self.watch.excused && cause == Cause::Release;
        if before == Some(availability) && !grace_expired {
            return;
        }
        self.watch.excused = availability == Availability::Out
            && self.wait.frozen.excuses_release(self.policy().deadlines.healthy, now);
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
        let (cause, reason) = self.watch.why.clone().unwrap_or((Cause::Surroundings, String::new()));
        // The report may reach the fleet after the system change that caused it has ended.
        let is_on_trial = self.assigned.as_ref().is_some_and(|(_, assigned)| assigned.held_by_system);
        let cause = if is_on_trial { Cause::Surroundings } else { cause };
        let of = self.ledger.serving.as_ref().map(|release| release.id.clone());
        Report::Availability { availability, cause, reason, tail: "".into(), of }
    }

    fn continue_return(&mut self, now: Timestamp) {
        let Some(serving) = &self.ledger.serving else { return };
        let liveness = self.liveness(&serving.id, None);
        let stopped = self.seen.confirmed
            && (self.process() == Some(&Process::Stopped) || !self.lost_instances().is_empty());
        if !self.ledger.returning {
            if stopped {
                self.begin_return(now);
            }
            return;
        }
        match liveness {
            Liveness::Running if !self.is_healthy() => {}
            Liveness::Running if self.setup.headful && self.wait.acted_at.is_none() => {
                self.calls.act.schedule(now);
            }
            Liveness::Running if self.is_in_service() => self.ledger_mut().returning = false,
            Liveness::Running | Liveness::Exited(_) | Liveness::Unconfirmed => {}
            Liveness::Missing => self.calls.act.schedule(now),
        }
    }

    /// Determines the host's availability, or returns `None` if the observations are inconclusive.
    fn assess(&self, now: Timestamp) -> Option<Assessment> {
        let (frozen, limit) = (&self.wait.frozen, self.policy().deadlines.healthy);
        let Some(serving) = &self.ledger.serving else {
            return unavailable(Cause::Surroundings, "nothing is to run here".to_owned());
        };
        match self.liveness(&serving.id, None) {
            Liveness::Running => {}
            Liveness::Exited(exit) => {
                let cause = frozen.attribute(exit.cause(), limit, now);
                return unavailable(
                    cause,
                    format!("{}{}", self.describe_process_exit(exit), frozen.suffix()),
                );
            }
            Liveness::Missing => return unavailable(Cause::Surroundings, "it does not run".to_owned()),
            Liveness::Unconfirmed => return None,
        }
        if MAX_PROBE_FAILURES <= self.wait.probe_failures {
            let why = self.wait.probe_error.as_deref().unwrap_or("no answer");
            let text =
                format!("the probe failed {MAX_PROBE_FAILURES} times in a row: {why}{}", frozen.suffix());
            // A service that was restarted, for example after a reboot, may be slow to become healthy.
            let cause = if self.ledger.returning { Cause::Surroundings } else { Cause::Release };
            return unavailable(frozen.attribute(cause, limit, now), text);
        }
        if self.ledger.returning {
            return unavailable(
                Cause::Surroundings,
                "it was started again, and is not in service yet".to_owned(),
            );
        }
        if !self.is_healthy() {
            return None;
        }
        if self.setup.headful {
            match &self.seen.standing {
                Some(TargetHealth::InService) if 0 < self.wait.readings => {}
                Some(standing) if MAX_BAD_READINGS <= self.wait.not_in_service => {
                    let says = describe_standing(standing);
                    return unavailable(
                        Cause::Surroundings,
                        format!("the probe passes, but the balancer says {says}"),
                    );
                }
                _ => return None,
            }
        }
        let reason = "it is healthy and in service".to_owned();
        Some(Assessment { availability: Availability::In, cause: Cause::Surroundings, reason })
    }

    /// Enables the keeper's automatic restarts on a steady or stuck host.
    fn keep_running(&mut self, now: Timestamp) {
        if !self.calls.keep.is_due(now) {
            return;
        }
        let process_fence = match self.process() {
            Some(Process::Running { fence, .. } | Process::Exited { fence, .. }) => Some(*fence),
            Some(Process::Stopped) | None => None,
        };
        let stuck =
            self.ledger.change.as_ref().is_some_and(|change| change.told == crate::fleet::PhaseKind::Stuck);
        let Some(process_fence) = process_fence.filter(|_| stuck || self.ledger.change.is_none()) else {
            return self.calls.keep.reset();
        };
        let ticket = self.ticket();
        self.calls.keep.sent(ticket);
        let fence = self
            .front()
            .and_then(|observed| observed.fence)
            .map_or(process_fence, |newest| newest.max(process_fence));
        let keep = Effect::KeepRunning { ticket, fence, keep: true };
        // Pending instances still run the release that failed.
        let keep = match self.batches() {
            Some(batches) => keep.only(&batches.all() - &batches.pending),
            None => keep.on(self.ledger.front()),
        };
        self.emit(keep);
    }

    pub(super) fn on_kept(&mut self, ticket: Ticket, result: Result<(), Denied>, now: Timestamp) {
        if !self.calls.keep.answered(ticket) {
            return;
        }
        let error = match result {
            Ok(()) => return self.calls.keep.succeeded(),
            Err(Denied::Fault(fault)) => fault.text,
            Err(Denied::Occupied { text } | Denied::Exec { text }) => text,
            Err(Denied::Stale { newest }) => {
                self.calls.observe.schedule(now);
                format!("keep it running: the supervisor has seen fence {newest}, which is newer")
            }
        };
        self.calls.keep.failed(error, now, KEEPER_BACKOFF, self.setup.seed);
    }

    pub(super) fn steady_standing_interval(&self) -> Option<Duration> {
        match self.wait.not_in_service {
            _ if self.ledger.returning => None,
            0 => Some(POLL_INTERVAL),
            count if count < MAX_BAD_READINGS => Some(RECHECK_INTERVAL),
            _ => Some(POLL_INTERVAL),
        }
    }

    /// The maximum age of a cached balancer response. During and right after a change, the host needs a fresh one.
    /// Steady hosts all make the same query, so they accept another host's response if it is newer than their last.
    pub(super) fn standing_age(&self, now: Timestamp) -> Duration {
        let is_steady = self.ledger.change.is_none() && !self.ledger.returning;
        let last = self.wait.read_at.filter(|_| is_steady).unwrap_or(now);
        now.since(last).min(POLL_INTERVAL).saturating_sub(MIN_READING_GAP)
    }

    pub(super) fn steady_probe_interval(&self, now: Timestamp) -> Duration {
        if 0 < self.wait.probe_passes {
            return PROBE_INTERVAL;
        }
        (self.wait.elapsed(now) / 10).clamp(MIN_PROBE_INTERVAL, PROBE_INTERVAL)
    }
}
