//! The leader's readings of windows and alarms. They are not replicated, so a new leader restarts each alarm's watch.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::{
    HostId, RolloutId, ServiceName, Timestamp,
    fleet::{Fleet, HostService, LEVEL_4, PartState, Rollout, RolloutPhase},
    planner::Sightings,
    policy::{Alarm, CHANGED, UNCHANGED, Window},
};

/// How long a window reading stays valid. Limited because the wall clock may jump.
pub const WINDOW_READING_TTL: Duration = Duration::from_secs(120);

/// An alarm is flapping once its streak has been interrupted this many times, over at least this multiple of `lasting`,
/// without a quiet period of `lasting`.
const FLAPPING_THRESHOLD: u32 = 3;

/// The state of a time window by the leader's clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WindowReading {
    Open {
        /// `None` if the window never closes.
        closes_in: Option<Duration>,
    },
    Closed {
        opens_in: Duration,
        /// The opening time in the window's time zone, for display.
        opens_at: String,
    },
    /// The window cannot be evaluated, or never opens again.
    Unreadable { reason: String },
}

/// The result of polling an alarm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AlarmReading {
    Quiet,
    Firing,
    /// The source returned no usable response.
    Unknown {
        reason: String,
    },
}

/// An alarm that the leader has to read for a rollout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlarmQuery {
    pub service: ServiceName,
    pub rollout: RolloutId,
    pub alarm: Alarm,
    /// The hosts that have soaked on the release, or on one that it superseded. Before the first host, all hosts in service.
    pub changed: Vec<HostId>,
    /// The pending hosts that still serve a completed release.
    pub unchanged: Vec<HostId>,
}

impl AlarmQuery {
    /// `None` if the query needs a group of hosts that is empty.
    pub(super) fn of(fleet: &Fleet, rollout: &Rollout, alarm: &Alarm) -> Option<Self> {
        let (mut changed, mut unchanged) = (Vec::new(), Vec::new());
        let is_armed = rollout.gating.armed.contains(&alarm.name);
        // Before the first host, `$changed` is the old release, to detect an alarm that is already firing.
        let (service, is_baseline) = (
            &fleet.services[&rollout.service],
            reads_other_release(rollout, alarm) && rollout.has_changed_no_host() && !is_armed,
        );
        let is_earlier_canary = |here: &HostService| {
            is_armed && LEVEL_4 <= fleet.level && !service.mixed && !here.is_out() && service.is_exposed(here)
        };
        for (host, here) in fleet.declaring(&rollout.service) {
            match rollout.parts.get(host).map(|part| part.state) {
                Some(PartState::Changed) => changed.push(host.clone()),
                Some(PartState::Pending) if is_baseline && !here.is_out() => changed.push(host.clone()),
                Some(PartState::Pending | PartState::Failed) if is_earlier_canary(here) => {
                    changed.push(host.clone());
                }
                Some(PartState::Pending) if service.is_comparable(here) => unchanged.push(host.clone()),
                _ => (),
            }
        }
        let lacks_hosts = (changed.is_empty() && alarm.source.mentions(CHANGED))
            || (unchanged.is_empty() && alarm.source.mentions(UNCHANGED));
        (!lacks_hosts).then(|| Self {
            service: rollout.service.clone(),
            rollout: rollout.id,
            alarm: alarm.clone(),
            changed,
            unchanged,
        })
    }

    fn is_same_alarm(&self, other: &Self) -> bool {
        (&self.service, self.rollout, &self.alarm) == (&other.service, other.rollout, &other.alarm)
    }
}

/// Whether no host in a `$changed` query runs the rollout's release yet.
pub(super) fn reads_other_release(rollout: &Rollout, alarm: &Alarm) -> bool {
    !rollout.is_proven() && alarm.source.mentions(CHANGED)
}

/// The windows to evaluate before each plan.
#[must_use]
pub fn wanted_windows(fleet: &Fleet) -> BTreeSet<&Window> {
    fleet
        .services
        .values()
        .flat_map(|service| &service.policy.gates)
        .filter_map(|gate| gate.window.as_ref())
        .collect()
}

/// The alarms to poll. There are none outside rollouts.
#[must_use]
pub fn wanted_alarms(fleet: &Fleet) -> Vec<AlarmQuery> {
    let mut queries = Vec::new();
    for service in fleet.services.values().filter(|service| !service.policy.alarms.is_empty()) {
        for rollout in
            [service.active(), service.next()].into_iter().flatten().filter(|it| !service.is_exempt(it))
        {
            let alarms = service.policy.alarms.iter().filter(|alarm| !rollout.has_opened(&alarm.name));
            queries.extend(alarms.filter_map(|alarm| AlarmQuery::of(fleet, rollout, alarm)));
        }
    }
    queries
}

/// The latest run of consecutive readings with the same state, for one alarm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Streak {
    pub(super) query: AlarmQuery,
    pub(super) reading: AlarmReading,
    /// The source's last answer, for display.
    pub(super) value: Option<String>,
    pub(super) first: Timestamp,
    pub(super) last: Timestamp,
    pub(super) expires: Timestamp,
    /// Whether any reading for this rollout was firing.
    pub(super) has_fired: bool,
    /// The time of the first break between streaks, and their number, since the alarm was last quiet for `lasting`.
    breaks: Option<(Timestamp, u32)>,
}

impl Streak {
    pub(super) fn is_flapping(&self) -> bool {
        let limit = self.query.alarm.lasting.saturating_mul(FLAPPING_THRESHOLD);
        self.breaks
            .is_some_and(|(since, count)| FLAPPING_THRESHOLD <= count && limit <= self.last.since(since))
    }
}

/// The part of [`Sightings`] that gates depend on.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(in crate::planner) struct Readings {
    pub(super) windows: BTreeMap<Window, (WindowReading, Timestamp)>,
    alarms: Vec<Streak>,
    /// When this leader first saw each rollout's latest wave finish its soak, keyed by wave count.
    soaked: BTreeMap<(ServiceName, RolloutId, u32), Timestamp>,
    /// In a preview, alarms are quiet, and a window stays open once it has opened.
    pub(in crate::planner) is_preview: bool,
}

impl Readings {
    pub(super) fn streak(&self, query: &AlarmQuery) -> Option<&Streak> {
        self.alarms.iter().find(|streak| streak.query.is_same_alarm(query))
    }

    pub(super) fn soaked_at(&self, rollout: &Rollout) -> Option<Timestamp> {
        self.soaked.get(&(rollout.service.clone(), rollout.id, rollout.waves)).copied()
    }

    /// Records which waves have soaked, and drops readings that are no longer needed.
    pub(in crate::planner) fn observe(&mut self, fleet: &Fleet, now: Timestamp) {
        let (windows, alarms) = (wanted_windows(fleet), wanted_alarms(fleet));
        self.windows.retain(|window, _| windows.contains(window));
        self.alarms.retain(|streak| alarms.iter().any(|query| query.is_same_alarm(&streak.query)));
        let watched =
            fleet.services.values().filter(|it| !it.policy.alarms.is_empty()).filter_map(|it| it.active());
        let soaked = watched.filter(|it| it.wave_soaked && it.phase == RolloutPhase::Rolling);
        self.soaked = soaked
            .map(|it| ((it.service.clone(), it.id, it.waves), self.soaked_at(it).unwrap_or(now)))
            .collect();
    }
}

impl Sightings {
    /// Records the state of a window.
    pub fn record_window(&mut self, window: &Window, reading: WindowReading, now: Timestamp) {
        self.readings.windows.insert(window.clone(), (reading, now));
    }

    /// Records the result of a query that was sent at `asked_at`. The reading expires `valid_for` after that.
    pub fn record_alarm(
        &mut self,
        query: &AlarmQuery,
        reading: AlarmReading,
        asked_at: Timestamp,
        valid_for: Duration,
    ) {
        let before = self.readings.streak(query);
        if before.is_some_and(|before| asked_at < before.last) {
            return;
        }
        let continues = |before: &&Streak| {
            asked_at <= before.expires
                && std::mem::discriminant(&before.reading) == std::mem::discriminant(&reading)
        };
        let first = before.filter(continues).map_or(asked_at, |before| before.first);
        let has_fired = reading == AlarmReading::Firing || before.is_some_and(|before| before.has_fired);
        let has_settled = reading == AlarmReading::Quiet && query.alarm.lasting <= asked_at.since(first);
        let breaks = before.filter(|_| !has_settled).and_then(|before| {
            let (since, count) = before.breaks.unwrap_or((asked_at, 0));
            if continues(&before) { before.breaks } else { Some((since, count.saturating_add(1))) }
        });
        let alarms = &mut self.readings.alarms;
        alarms.retain(|streak| !streak.query.is_same_alarm(query));
        alarms.push(Streak {
            query: query.clone(),
            reading,
            value: None,
            first,
            last: asked_at,
            expires: asked_at + valid_for,
            has_fired,
            breaks,
        });
    }

    /// Attaches the source's answer to the reading that was just recorded.
    pub fn record_alarm_value(&mut self, query: &AlarmQuery, value: Option<String>) {
        if let Some(streak) = self.readings.alarms.iter_mut().find(|streak| streak.query.is_same_alarm(query))
        {
            streak.value = value;
        }
    }
}
