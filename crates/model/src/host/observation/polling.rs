//! Records responses from the supervisor, the balancer and the probe, and schedules the next polls.
//! Nothing here is persisted.

use std::{collections::BTreeSet, time::Duration};

use crate::{
    ReleaseId, Timestamp,
    fleet::Cause,
    host::{
        ChangeStep, Exit, HostMachine, Observation, ObservedFault, ProbeError, Process,
        TargetHealth, Ticket,
        observation::{Liveness, Refusals, StallState, Timeouts},
        retries::{BALANCER_BACKOFF, KEEPER_BACKOFF},
    },
};

/// The latest response from each source.
#[derive(Debug, Default)]
pub(crate) struct Observations {
    /// The supervisor's last observation.
    pub(crate) observed: Option<Observation>,
    /// `observed` is the response to a call, rather than a notification, which may be stale.
    pub(crate) confirmed: bool,
    /// A response older than `observed` was discarded. The next response is accepted regardless.
    discarded_stale: bool,
    /// The completion time and result of the current process's last probe.
    pub(crate) probe: Option<(Timestamp, Result<(), String>)>,
    pub(crate) target_health: Option<TargetHealth>,
    pub(crate) refusals: Refusals,
    /// The releases in the store.
    pub(crate) staged: Option<BTreeSet<ReleaseId>>,
}

/// The timers and check results of the current step, or of the period between two changes.
#[derive(Debug, Default)]
pub(crate) struct Wait {
    pub(crate) began: Timestamp,
    /// The time already elapsed when the agent started.
    pub(crate) prior_elapsed: Duration,
    /// When the elapsed time was last persisted.
    pub(crate) checkpoint: Timestamp,
    /// When the step's leave, stop, start or join call succeeded.
    pub(crate) acted_at: Option<Timestamp>,
    /// The elapsed time by which the drain will be over, according to the balancer.
    pub(crate) drain_limit: Option<Duration>,
    /// The last balancer query succeeded.
    pub(crate) health_query_ok: bool,
    /// The request time of the last in-service reading.
    pub(crate) in_service_at: Option<Timestamp>,
    /// The number of consecutive out-of-service readings.
    pub(crate) not_in_service: u32,
    /// The total number of out-of-service readings.
    pub(crate) total_not_in_service: u32,
    /// When the balancer last reported the target as unused.
    pub(crate) unused_at: Option<Timestamp>,
    /// The total number of balancer readings.
    pub(crate) readings: u32,
    /// The number of consecutive passed probes.
    pub(crate) probe_passes: u32,
    /// The number of consecutive failed probes.
    pub(crate) probe_failures: u32,
    pub(crate) probe_error: Option<String>,
    /// The start time of the first of the current process's consecutive probes that got no answer.
    pub(crate) unanswered_since: Option<Timestamp>,
    pub(crate) timeouts: Timeouts,
    /// When a process ended itself under `restart_on_success`, until a successor passes a probe.
    pub(crate) renewed_at: Option<Timestamp>,
    /// The last probe ended with [`ProbeError::Rejected`].
    pub(crate) is_probe_rejected: bool,
    /// When the old process of a first overlap ended.
    pub(crate) alone_since: Option<Timestamp>,
    /// The request time of the last successful reading. For a cached response, this is the time of
    /// the original request.
    pub(crate) read_at: Option<Timestamp>,
    /// The start time of the last completed probe.
    pub(crate) probed_at: Option<Timestamp>,
    /// The start time of the balancer query in flight.
    pub(crate) query_sent_at: Timestamp,
    /// The start time of the probe in flight.
    pub(crate) probe_sent_at: Timestamp,
    pub(crate) denied: Option<Denial>,
    pub(crate) stalls: StallState,
}

/// A permanent error that ends a step.
#[derive(Debug, Clone)]
pub(crate) struct Denial {
    /// The release caused the error.
    pub(crate) caused_by_release: bool,
    pub(crate) reason: String,
}

/// A poll that returns within this time is cheap, so it runs twice as often. Also the minimum
/// interval for such polls.
const FAST_POLL_LATENCY: Duration = Duration::from_millis(1);
/// Minimum interval for all other probes and balancer queries.
pub(crate) const MIN_POLL_INTERVAL: Duration = Duration::from_millis(3);
const RENEWAL_PROBE_INTERVAL: Duration = Duration::from_millis(200);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The interval is at least this multiple of the last poll's latency, to limit the load on a slow
/// balancer or service.
const LATENCY_FACTOR: u32 = 4;
/// The interval is the elapsed time divided by this, which bounds the relative delay in noticing
/// that a step is done.
const ELAPSED_DIVISOR: u32 = 25;
/// If a drain's end is known, the interval is the distance to its start or end, whichever is
/// nearer, divided by this. Infrequent polls in the middle still detect an early end, and save the
/// balancer's rate limit for the expected end.
const DRAIN_DIVISOR: u32 = 4;

impl Exit {
    /// The cause of an unexpected exit. An unobserved exit, such as a power loss, does not count
    /// against the release.
    pub(crate) fn cause(self) -> Cause {
        match self {
            Self::Code(_) | Self::Signal(_) => Cause::Release,
            Self::Unknown => Cause::Infrastructure,
        }
    }
}

impl TargetHealth {
    /// The cause of being out of service. Only failed health checks count against the release.
    pub(crate) fn cause(&self) -> Cause {
        if matches!(self, Self::Unhealthy { .. }) { Cause::Release } else { Cause::Infrastructure }
    }
}

impl Wait {
    pub(crate) fn new(now: Timestamp) -> Self {
        Self { began: now, checkpoint: now, ..Self::default() }
    }

    pub(crate) fn elapsed(&self, now: Timestamp) -> Duration {
        let until = self.stalls.soak_paused_at().map_or(now, |paused_at| paused_at.min(now));
        self.prior_elapsed + until.since(self.began)
    }

    /// The time of the last in-service reading, or the start of the wait if that is later.
    pub(crate) fn last_in_service(&self) -> Timestamp {
        self.in_service_at.unwrap_or(self.began).max(self.began)
    }

    pub(crate) fn forget_probes(&mut self) {
        self.probe_passes = 0;
        self.probe_failures = 0;
        self.probe_error = None;
        self.unanswered_since = None;
        self.timeouts = Timeouts::default();
        self.is_probe_rejected = false;
    }

    /// Excludes `gap` from the elapsed time.
    pub(crate) fn skip(&mut self, gap: Duration) {
        self.began = self.began + gap;
        self.in_service_at = self.in_service_at.map(|at| at + gap);
    }

    /// The time at which the elapsed time reaches `length`.
    pub(crate) fn deadline_after(&self, length: Duration) -> Timestamp {
        self.began + length.saturating_sub(self.prior_elapsed)
    }

    /// Whether a check at `at` was made at least `length` into the wait. Only such a check can
    /// prove a timeout; an agent that was stalled past the deadline has not made one yet.
    pub(crate) fn checked_after(&self, at: Option<Timestamp>, length: Duration) -> bool {
        at.is_some_and(|at| length <= self.elapsed(at))
    }

    /// The delay before the next poll. It grows with the elapsed time, and shrinks near the known
    /// end of a drain.
    pub(crate) fn poll_interval(&self, sent_at: Timestamp, now: Timestamp) -> Duration {
        let latency = now.since(sent_at);
        let elapsed = self.elapsed(now);
        let interval = match self.drain_limit {
            Some(end) => elapsed.min(elapsed.abs_diff(end)) / DRAIN_DIVISOR,
            None => elapsed / ELAPSED_DIVISOR,
        };
        if latency <= FAST_POLL_LATENCY {
            return (interval / 2).clamp(FAST_POLL_LATENCY, MAX_POLL_INTERVAL);
        }
        interval.max(latency * LATENCY_FACTOR).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)
    }
}

impl HostMachine {
    pub(crate) fn on_observed(
        &mut self,
        ticket: Ticket,
        result: Result<Observation, ObservedFault>,
        now: Timestamp,
    ) {
        if !self.calls.observe.answered(ticket) {
            return;
        }
        match result {
            Ok(observed) => {
                self.calls.observe.succeeded();
                let first = self.latest.observed.is_none();
                self.record_observation(observed, now);
                if first {
                    self.resume(now);
                }
            }
            Err(fault) => {
                self.calls.observe.failed(fault.text, now, KEEPER_BACKOFF, self.setup.seed);
            }
        }
    }

    /// Records an observation. If a newer one has already arrived, queries the supervisor again
    /// instead.
    pub(crate) fn record_observation(&mut self, observed: Observation, now: Timestamp) {
        let older = self
            .latest
            .observed
            .as_ref()
            .is_some_and(|last| observed.change_count < last.change_count);
        self.latest.discarded_stale = older && !self.latest.discarded_stale;
        if self.latest.discarded_stale {
            self.latest.confirmed = false;
            return self.calls.observe.schedule(now);
        }
        let front = observed.side(self.ledger.front());
        let ids = |observation: Option<&Observation>| {
            self.in_batch(observation).filter_map(process_id).collect::<Vec<_>>()
        };
        let ready = |observation: Option<&Observation>| self.in_batch(observation).all(is_ready);
        if ids(Some(front)) != ids(self.front()) {
            let is_planned =
                self.in_batch(self.front()).zip(self.in_batch(Some(front))).all(|(old, new)| {
                    let restarts = |process| process_id(process).map(|(_, restarts)| restarts);
                    old.started() == new.started() && restarts(old) == restarts(new)
                });
            if is_planned && self.wait.probe_passes > 0 {
                self.wait.renewed_at = Some(now);
            } else if !is_planned {
                self.wait.renewed_at = None;
            }

            // The process has changed, so earlier probe results no longer apply. Planned exits must
            // not hide a service that never answers.
            let unanswered_since = self.wait.unanswered_since.filter(|_| is_planned);
            self.wait.forget_probes();
            self.wait.unanswered_since = unanswered_since;
            self.latest.probe = None;
            // A probe in flight also refers to the previous process.
            if self.calls.probe.is_in_flight() {
                self.calls.probe.supersede(now);
                self.calls.probe.schedule(now);
            }
        } else if ready(Some(front)) != ready(self.front()) {
            // Readiness has changed, so probe immediately.
            self.calls.probe.advance(now);
        }
        // A second outdated response in a row is accepted, but it too may merely have been delayed.
        // If it disagrees about the migration, query again, so that a running migration
        // does not appear lost.
        let is_overtaken = self.latest.observed.as_ref().is_some_and(|last| {
            observed.change_count < last.change_count && observed.migration != last.migration
        });
        if is_overtaken {
            self.calls.observe.schedule(now);
        }
        self.latest.observed = Some(observed);
        self.latest.confirmed = !is_overtaken;
    }

    /// Handles a supervisor notification. It is dropped if it is outdated or precedes the first
    /// observation.
    pub(crate) fn on_process_changed(&mut self, observed: Observation, now: Timestamp) {
        let Some(last) = &self.latest.observed else { return };
        if observed.change_count < last.change_count {
            return self.calls.observe.schedule(now);
        }
        self.record_observation(observed, now);
        self.latest.confirmed = false;
        if self.needs_confirmation() {
            self.calls.observe.schedule(now);
        }
    }

    /// Whether a notification shows an unexpected process state. It may be stale, so a direct query
    /// must confirm it.
    fn needs_confirmation(&self) -> bool {
        self.expected_process()
            .is_some_and(|(release, fence)| self.liveness(&release, fence) == Liveness::Unconfirmed)
            || self
                .updated_liveness()
                .iter()
                .any(|(_, liveness)| *liveness == Liveness::Unconfirmed)
    }

    pub(crate) fn on_target_health_read(
        &mut self,
        ticket: Ticket,
        age: Duration,
        result: Result<TargetHealth, ObservedFault>,
        now: Timestamp,
    ) {
        if !self.calls.target_health.answered(ticket) {
            return;
        }
        let result = match result {
            Err(fault) if self.drains_missing_group(&fault) => Ok(TargetHealth::Absent),
            result => result,
        };
        match result {
            Ok(target_health) => {
                self.calls.target_health.succeeded();
                self.latest.refusals = Refusals::default();
                self.wait.health_query_ok = true;
                self.wait.read_at = Some(self.wait.query_sent_at - age);
                self.wait.readings += 1;
                let in_service = target_health == TargetHealth::InService;
                if in_service {
                    self.wait.in_service_at = self.wait.read_at;
                }
                self.wait.not_in_service =
                    if in_service { 0 } else { self.wait.not_in_service + 1 };
                // Some balancers accept a target again only after its drain has ended.
                let rejoins = self.ledger.change.as_ref().is_some_and(|change| {
                    change.may_rejoin() && change.phase.step() == Some(ChangeStep::Joining)
                });
                if matches!(target_health, TargetHealth::Unused { .. })
                    || (rejoins && target_health == TargetHealth::Draining)
                {
                    self.wait.unused_at = Some(now);
                }
                self.latest.target_health = Some(target_health);
                self.wait.total_not_in_service += u32::from(!in_service && !self.is_unused(now));
                let interval = match self.health_poll_interval() {
                    // Measure the interval from the original request of a cached response.
                    Some(interval) => interval.saturating_sub(age),
                    None => self.wait.poll_interval(self.wait.query_sent_at, now),
                };
                self.calls.target_health.schedule(now + interval);
                self.repeat_if_ineffective(now);
            }
            Err(fault) => {
                self.latest.refusals.record(&fault, now);
                self.wait.health_query_ok = false;
                self.calls.target_health.failed(fault.text, now, BALANCER_BACKOFF, self.setup.seed);
            }
        }
    }

    pub(crate) fn on_probed(
        &mut self,
        ticket: Ticket,
        result: Result<(), ProbeError>,
        now: Timestamp,
    ) {
        if !self.calls.probe.answered(ticket) {
            return;
        }
        // The probe did not run, so it counts as neither a pass nor a failure.
        if let Err(ProbeError::NotRun(why)) = result {
            return self.calls.probe.failed(why, now, KEEPER_BACKOFF, self.setup.seed);
        }

        self.calls.probe.succeeded();
        let result = match result {
            Err(ProbeError::ServerError(_)) if !self.starts_new_release() => Ok(()),
            result => result,
        };
        self.wait.probed_at = Some(self.wait.probe_sent_at);
        if matches!(result, Err(ProbeError::TimedOut(_) | ProbeError::Unreachable(_))) {
            self.wait.unanswered_since.get_or_insert(self.wait.probe_sent_at);
        } else {
            self.wait.unanswered_since = None;
        }

        let start_limit = self.policy().deadlines.healthy;
        self.wait.renewed_at.take_if(|at| result.is_ok() || now.since(*at) >= start_limit);
        if self.wait.renewed_at.is_some() {
            return self.calls.probe.schedule(now + RENEWAL_PROBE_INTERVAL);
        }

        self.wait.timeouts.record(&result, now);
        self.wait.is_probe_rejected = matches!(result, Err(ProbeError::Rejected(_)));
        let result = result.map_err(|error| error.reason().to_owned());
        self.latest.probe = Some((now, result.clone()));
        match result {
            Ok(()) => {
                (self.wait.probe_passes, self.wait.probe_failures, self.wait.probe_error) =
                    (self.wait.probe_passes + 1, 0, None);
            }
            Err(why) => {
                (self.wait.probe_passes, self.wait.probe_failures, self.wait.probe_error) =
                    (0, self.wait.probe_failures + 1, Some(why));
                self.probe_instances_now(now);
            }
        }
        let interval = self.probe_interval(now);
        self.calls.probe.schedule(now + interval);
    }

    /// Starts a new wait, discarding the previous one's results and calls. An earlier notification
    /// may now need confirmation.
    pub(crate) fn begin_wait(&mut self, now: Timestamp) {
        self.wait = Wait { stalls: self.wait.stalls.carry_over(), ..Wait::new(now) };
        self.calls.action.supersede(now);
        self.calls.target_health.reset();
        self.calls.probe.reset();
        if self.needs_confirmation() {
            self.calls.observe.schedule(now);
        }
    }
}

/// Identifies a process by its pid and restart count.
pub(super) fn process_id(process: &Process) -> Option<(u32, u32)> {
    match process {
        Process::Running { pid, restarts, .. } => Some((*pid, *restarts)),
        Process::Stopped | Process::Exited { .. } => None,
    }
}

fn is_ready(process: &Process) -> bool {
    matches!(process, Process::Running { ready: true, .. })
}

pub(crate) fn describe_exit(exit: Exit) -> String {
    match exit {
        Exit::Code(code) => format!("exited with code {code}"),
        Exit::Signal(signal) => format!("was killed by signal {signal}"),
        Exit::Unknown => "ended, and nobody saw how".to_owned(),
    }
}

pub(crate) fn describe_target_health(target_health: &TargetHealth) -> String {
    match target_health {
        TargetHealth::Absent => "absent".to_owned(),
        TargetHealth::Initial => "initial".to_owned(),
        TargetHealth::InService => "in service".to_owned(),
        TargetHealth::Unhealthy { reason } => format!("unhealthy ({reason})"),
        TargetHealth::Unused { reason } => format!("it gets no requests ({reason})"),
        TargetHealth::Draining => "draining".to_owned(),
    }
}
