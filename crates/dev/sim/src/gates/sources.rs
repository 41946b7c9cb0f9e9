//! The true state of windows and alarms, and the leaders' readings of them.

use std::time::Duration;

use model::{
    fleet::{Fleet, Rollout},
    planner::{AlarmQuery, AlarmReading, Sightings, WindowReading, wanted_alarms, wanted_windows},
    policy::{Alarm, AlarmSource, Window},
};

use super::PlanTime;
use crate::{Rng, SimTime, clock::Clock};

/// The time between two readings of an alarm, in milliseconds.
const POLL_INTERVAL: u64 = 1500;
/// How long a reading counts, in milliseconds.
pub(super) const VALID_FOR: u64 = 3 * POLL_INTERVAL;

/// The sources of all alarms.
#[derive(Default)]
pub(crate) struct Sources {
    /// The faults have ended, so every alarm answers in time and is quiet.
    pub(crate) faults_ended: bool,
    /// Each leader's latest call for each alarm.
    calls: Vec<Call>,
    /// The calls whose answers have reached their leaders, oldest first.
    delivered: Vec<Call>,
}

/// One reading of an alarm.
#[derive(Clone)]
pub(super) struct Call {
    pub(super) term: u64,
    pub(super) sent_at: SimTime,
    pub(super) answered_at: SimTime,
    pub(super) reading: AlarmReading,
    query: AlarmQuery,
    is_delivered: bool,
}

fn seed_of(text: &str) -> u64 {
    text.parse().expect("the source name should be a seed")
}

/// A window opens periodically. Some stay closed for longer than the staging deadline.
pub(super) fn window_at(window: &Window, at: SimTime) -> WindowReading {
    let mut rng = Rng::new(seed_of(&window.open[0]), 0);
    if rng.one_in(15) {
        return WindowReading::Unreadable { reason: "unknown zone".into() };
    }
    // Every window is open at each multiple of this period, so several gates at one point can
    // always be passed.
    const COMMON_PERIOD: u64 = 120_000;
    let period = COMMON_PERIOD / rng.pick(&[1, 3, 6, 12]);
    let open = rng.between(2000, period * 3 / 4);
    let phase = (at + rng.below(open - 1500)) % period;
    if phase < open {
        WindowReading::Open { closes_in: Some(Duration::from_millis(open - phase)) }
    } else {
        WindowReading::Closed {
            opens_in: Duration::from_millis(period - phase),
            opens_at: "later".into(),
        }
    }
}

/// An alarm's answer, and the time that it takes in milliseconds.
fn alarm_at(query: &AlarmQuery, at: SimTime) -> (AlarmReading, u64) {
    let AlarmSource::Prometheus { url, .. } = &query.alarm.source else {
        unreachable!("no other source is drawn")
    };
    let seed = seed_of(url);
    let mut source = Rng::new(seed, 0);
    let mut period = Rng::new(seed, 1 + at / source.pick(&[1000, 7000, 30_000]));
    let [fires, fails, hangs] = [(); 3].map(|()| period.per_mille(*source.pick(&[0, 0, 150, 400])));
    let is_bad_release = !query.changed.is_empty() && Rng::new(!seed, query.rollout.0).one_in(6);
    let reading = match (fails, fires || is_bad_release) {
        (true, _) => AlarmReading::Unknown { reason: "no data".into() },
        (false, true) => AlarmReading::Firing,
        (false, false) => AlarmReading::Quiet,
    };
    (reading, period.below(if hangs { 4 * VALID_FOR } else { *source.pick(&[1, 1000]) }))
}

impl Sources {
    /// Reads windows and alarms before a plan, as the leader's agent does. Returns when the next
    /// call or answer is due.
    pub(crate) fn poll(
        &mut self,
        fleet: &Fleet,
        sightings: &mut Sightings,
        clock: Clock,
        PlanTime { term, at, .. }: PlanTime,
    ) -> Option<SimTime> {
        for window in wanted_windows(fleet) {
            sightings.record_window(window, window_at(window, at), clock.read(at));
        }
        self.calls.retain(|call| {
            call.term != term || !call.is_delivered || at < call.sent_at + POLL_INTERVAL
        });
        for query in wanted_alarms(fleet) {
            if !self.calls.iter().any(|call| call.term == term && call.query == query) {
                let (reading, latency) =
                    if self.faults_ended { (AlarmReading::Quiet, 0) } else { alarm_at(&query, at) };
                self.calls.push(Call {
                    term,
                    sent_at: at,
                    answered_at: at + latency,
                    reading,
                    query,
                    is_delivered: false,
                });
            }
        }
        for call in self
            .calls
            .iter_mut()
            .filter(|it| it.term == term && !it.is_delivered && it.answered_at <= at)
        {
            sightings.record_alarm(
                &call.query,
                call.reading.clone(),
                clock.read(call.sent_at),
                Duration::from_millis(VALID_FOR),
            );
            call.is_delivered = true;
            call.answered_at = at;
            self.delivered.push(call.clone());
        }
        let leader_calls = self.calls.iter().filter(|call| call.term == term);
        leader_calls
            .map(
                |call| {
                    if call.is_delivered { call.sent_at + POLL_INTERVAL } else { call.answered_at }
                },
            )
            .min()
    }

    /// Whether any leader has found the alarm's source quiet for this rollout.
    pub(super) fn was_quiet(&self, rollout: &Rollout, alarm: &Alarm) -> bool {
        self.delivered.iter().any(|Call { query, reading, .. }| {
            (query.rollout, &query.service, &query.alarm.source)
                == (rollout.id, &rollout.service, &alarm.source)
                && *reading == AlarmReading::Quiet
        })
    }

    /// All leaders' readings of a rollout's alarm, in the order of their arrival.
    pub(super) fn readings(&self, rollout: &Rollout, alarm: &Alarm) -> impl Iterator<Item = &Call> {
        self.delivered.iter().filter(|Call { query, .. }| {
            query.rollout == rollout.id && query.service == rollout.service && query.alarm == *alarm
        })
    }
}
