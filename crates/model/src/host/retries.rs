//! Schedules calls to external systems. At most one call of each kind is in flight; failed calls
//! are retried with backoff.

use std::time::Duration;

use super::Ticket;
use crate::{Backoff, Timestamp};

/// For the store: fetching again is expensive.
pub(super) const STAGE_BACKOFF: Backoff =
    Backoff { first: Duration::from_secs(1), max: Duration::from_secs(30) };
/// For the balancer, whose API throttles.
pub(super) const BALANCER_BACKOFF: Backoff =
    Backoff { first: Duration::from_millis(500), max: Duration::from_secs(15) };
/// For the keeper, which is local.
pub(super) const KEEPER_BACKOFF: Backoff =
    Backoff { first: Duration::from_millis(200), max: Duration::from_secs(5) };

/// The backoff delay with up to 20% jitter in either direction.
pub(super) fn jittered(backoff: Backoff, failures: u32, seed: u64) -> Duration {
    backoff.pause(failures) * jitter_percent(seed, failures) / 100
}

/// A deterministic pseudo-random number from 80 to 120.
fn jitter_percent(seed: u64, round: u32) -> u32 {
    let mixed = (seed ^ u64::from(round))
        .wrapping_add(0x9e37_79b9_7f4a_7c15)
        .wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 29)).wrapping_mul(0x94d0_49bb_1331_11eb);
    80 + u32::try_from((mixed >> 33) % 41).unwrap_or(20)
}

/// How long a superseded call may delay the next one.
const SUPERSEDED_TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Debug, Clone, Default)]
enum State {
    #[default]
    Idle,
    Due(Timestamp),
    InFlight(Ticket),
    /// The response will be ignored, but the next call must not overtake this one.
    Superseded {
        ticket: Ticket,
        until: Timestamp,
        next_due: Option<Timestamp>,
    },
}

/// The schedule and retry state of one kind of call.
#[derive(Debug, Clone, Default)]
pub(super) struct Call {
    state: State,
    failures: u32,
    last_error: Option<String>,
    /// The time of the first of the consecutive failures.
    failing_since: Option<Timestamp>,
}

impl Call {
    /// Schedules the call for `at`, unless it is already scheduled or in flight.
    pub(super) fn schedule(&mut self, at: Timestamp) {
        match &mut self.state {
            State::Idle => self.state = State::Due(at),
            State::Superseded { next_due, .. } => {
                *next_due = Some(next_due.map_or(at, |next_due| next_due.min(at)));
            }
            State::Due(_) | State::InFlight(_) => {}
        }
    }

    /// Moves an already scheduled call forward to `at`.
    pub(super) fn advance(&mut self, at: Timestamp) {
        if let State::Due(due) = &mut self.state {
            *due = (*due).min(at);
        }
    }

    /// Schedules the call for `at` at the latest, unless it is in flight.
    pub(super) fn schedule_by(&mut self, at: Timestamp) {
        match &mut self.state {
            State::Due(due) => *due = (*due).min(at),
            _ => self.schedule(at),
        }
    }

    /// Cancels the call. A response to a call in flight will be dropped.
    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }

    /// Cancels the call, and delays the next one until the call in flight has returned.
    pub(super) fn supersede(&mut self, now: Timestamp) {
        let state = match self.state {
            State::InFlight(ticket) => {
                State::Superseded { ticket, until: now + SUPERSEDED_TIMEOUT, next_due: None }
            }
            State::Superseded { ticket, until, .. } => {
                State::Superseded { ticket, until, next_due: None }
            }
            State::Idle | State::Due(_) => State::Idle,
        };
        *self = Self { state, ..Self::default() };
    }

    pub(super) fn is_due(&self, now: Timestamp) -> bool {
        self.deadline().is_some_and(|due| due <= now)
    }

    pub(super) fn is_in_flight(&self) -> bool {
        matches!(self.state, State::InFlight(_))
    }

    /// Whether a response is outstanding, even for a superseded call.
    pub(super) fn is_outstanding(&self) -> bool {
        matches!(self.state, State::InFlight(_) | State::Superseded { .. })
    }

    /// Whether the call is scheduled or in flight.
    pub(super) fn is_active(&self) -> bool {
        match self.state {
            State::Due(_) | State::InFlight(_) => true,
            State::Superseded { next_due, .. } => next_due.is_some(),
            State::Idle => false,
        }
    }

    /// The time at which the call is due.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        match self.state {
            State::Due(at) => Some(at),
            State::Superseded { until, next_due, .. } => next_due.map(|_| until),
            State::Idle | State::InFlight(_) => None,
        }
    }

    pub(super) fn sent(&mut self, ticket: Ticket) {
        self.state = State::InFlight(ticket);
    }

    /// Records a response. Returns `false` if its ticket is unknown or superseded.
    pub(super) fn answered(&mut self, ticket: Ticket) -> bool {
        match self.state {
            State::InFlight(pending) if pending == ticket => {
                self.state = State::Idle;
                true
            }
            State::Superseded { ticket: pending, next_due, .. } if pending == ticket => {
                self.state = next_due.map_or(State::Idle, State::Due);
                false
            }
            _ => false,
        }
    }

    /// Resets the backoff.
    pub(super) fn succeeded(&mut self) {
        (self.failures, self.last_error, self.failing_since) = (0, None, None);
    }

    /// Records a failure and schedules a retry.
    pub(super) fn failed(
        &mut self,
        last_error: String,
        now: Timestamp,
        backoff: Backoff,
        seed: u64,
    ) {
        self.state = State::Due(now + jittered(backoff, self.failures, seed));
        self.failures += 1;
        self.last_error = Some(last_error);
        self.failing_since.get_or_insert(now);
    }

    /// Measures the duration of the current failures from `now`.
    pub(super) fn restart_failure_timer(&mut self, now: Timestamp) {
        self.failing_since = self.failing_since.map(|_| now);
    }

    /// The time of the first of the consecutive failures, or `None` if the last call succeeded.
    pub(super) fn failing_since(&self) -> Option<Timestamp> {
        self.failing_since
    }

    pub(super) fn fault(&self) -> Option<&str> {
        self.last_error.as_deref()
    }

    /// Describes the last error and the next retry.
    pub(super) fn describe_error(&self, now: Timestamp) -> Option<String> {
        let last_error = self.last_error.as_ref()?;
        Some(match self.state {
            State::Due(at) if now < at => {
                format!("{last_error}; retrying in {}", super::format_duration(at.since(now)))
            }
            _ => format!("{last_error}; retrying now"),
        })
    }
}

/// One [`Call`] for each kind of call.
#[derive(Debug, Default)]
pub(super) struct Calls {
    pub(super) observe: Call,
    pub(super) target_health: Call,
    pub(super) probe: Call,
    /// Leave, stop, start or join. They share one entry so that they never run concurrently.
    pub(super) action: Call,
    /// Leave or stop, on the other side.
    pub(super) other_action: Call,
    pub(super) other_target_health: Call,
    pub(super) keep_running: Call,
    pub(super) query_staged: Call,
    pub(super) stage: Call,
    pub(super) collect: Call,
    pub(super) prestart: Call,
    pub(super) migrate: Call,
    pub(super) stop_migration: Call,
}

impl Calls {
    pub(super) fn all(&self) -> [&Call; 13] {
        [
            &self.observe,
            &self.action,
            &self.target_health,
            &self.probe,
            &self.other_action,
            &self.other_target_health,
            &self.keep_running,
            &self.migrate,
            &self.stop_migration,
            &self.query_staged,
            &self.stage,
            &self.collect,
            &self.prestart,
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_with_per_host_jitter() {
        let pauses: Vec<_> = (0..8).map(|n| jittered(STAGE_BACKOFF, n, 7).as_millis()).collect();
        for (n, pause) in pauses.iter().enumerate() {
            let plain = (1000 << n).min(30_000);
            assert!(
                (plain * 8 / 10..=plain * 12 / 10).contains(pause),
                "after {n} failures: {pause} ms"
            );
        }
        let other: Vec<_> = (0..8).map(|n| jittered(STAGE_BACKOFF, n, 8).as_millis()).collect();
        assert_ne!(pauses, other);
    }

    #[test]
    fn superseded_call_blocks_the_next_until_answered() {
        let mut call = Call::default();
        call.schedule(Timestamp(0));
        call.sent(Ticket(1));
        call.supersede(Timestamp(5));
        call.schedule(Timestamp(5));
        assert!(!call.is_due(Timestamp(5)), "the first call is still under way");
        assert!(!call.answered(Ticket(1)), "its answer no longer matters");
        assert!(call.is_due(Timestamp(5)));
    }

    #[test]
    fn superseded_call_times_out() {
        let mut call = Call::default();
        call.sent(Ticket(1));
        call.supersede(Timestamp(0));
        call.schedule(Timestamp(0));
        assert!(call.is_due(Timestamp(0) + SUPERSEDED_TIMEOUT));
    }

    #[test]
    fn only_its_own_answer_frees_a_superseded_call() {
        let mut call = Call::default();
        call.sent(Ticket(1));
        call.supersede(Timestamp(5));
        call.schedule(Timestamp(5));
        assert!(!call.answered(Ticket(2)));
        assert!(!call.is_due(Timestamp(5)), "the first call is still under way");
    }

    #[test]
    fn failed_call_tracks_retry_and_failure_times() {
        let mut call = Call::default();
        let fail_at = |call: &mut Call, ms| {
            call.sent(Ticket(1));
            assert!(call.answered(Ticket(1)));
            call.failed("no route".into(), Timestamp(ms), STAGE_BACKOFF, 7);
        };
        fail_at(&mut call, 10);
        fail_at(&mut call, 5_000);
        assert_eq!(call.failing_since(), Some(Timestamp(10)));
        let due = call.deadline().unwrap();
        let last_error = call.describe_error(Timestamp(5_000)).unwrap();
        assert!(last_error.starts_with("no route; retrying in "), "{last_error}");
        assert_eq!(call.describe_error(due).as_deref(), Some("no route; retrying now"));
        call.restart_failure_timer(Timestamp(9_000));
        assert_eq!(call.failing_since(), Some(Timestamp(9_000)));
        call.succeeded();
        call.restart_failure_timer(Timestamp(9_500));
        assert_eq!((call.failing_since(), call.fault()), (None, None));
    }
}
