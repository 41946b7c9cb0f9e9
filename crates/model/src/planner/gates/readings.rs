//! The leader's readings of time windows and alarms. They are not replicated, so a new leader
//! measures from zero how long each alarm has been quiet or firing.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::{
    HostId, RolloutId, ServiceName, Timestamp,
    fleet::{Fleet, HostService, PartState, Rollout, RolloutPhase, since},
    planner::Sightings,
    policy::{Alarm, CHANGED, UNCHANGED, Window},
};

/// How long a window reading stays valid. Limited because the wall clock may jump.
pub const WINDOW_READING_TTL: Duration = Duration::from_secs(120);

/// An alarm is flapping if its [`Streak`] was interrupted this many times, the first interruption
/// lies at least this multiple of `Alarm::lasting` in the past, and the alarm has not stayed quiet
/// for `Alarm::lasting` since then.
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
    /// The hosts that have soaked on the rollout's release, or on a release that it superseded.
    /// Until the rollout has changed its first host, these are all hosts in service.
    pub changed: Vec<HostId>,
    /// The pending hosts that still serve a completed release.
    pub unchanged: Vec<HostId>,
}

impl AlarmQuery {
    /// `None` if the query needs a group of hosts that is empty.
    pub(super) fn for_rollout(fleet: &Fleet, rollout: &Rollout, alarm: &Alarm) -> Option<Self> {
        let mut changed = Vec::new();
        let mut unchanged = Vec::new();
        let is_armed = rollout.gating.armed.contains(&alarm.name);
        // Until the first host changes, `$changed` stands for the hosts on the old release. This
        // detects an alarm that was already firing before the rollout.
        let service = &fleet.services[&rollout.service];
        let is_baseline =
            reads_other_release(rollout, alarm) && rollout.has_changed_no_host() && !is_armed;
        let is_earlier_canary = |host_service: &HostService| {
            is_armed
                && fleet.level >= since::STRICT_GATES
                && !service.is_mixed()
                && !host_service.is_out()
                && service.runs_unapproved(host_service)
        };
        for (host, host_service) in fleet.hosts_declaring(&rollout.service) {
            match rollout.parts.get(host).map(|part| part.state) {
                Some(PartState::Changed) => changed.push(host.clone()),
                Some(PartState::Pending) if is_baseline && !host_service.is_out() => {
                    changed.push(host.clone());
                }
                Some(PartState::Pending | PartState::Failed) if is_earlier_canary(host_service) => {
                    changed.push(host.clone());
                }
                Some(PartState::Pending) if service.is_comparable(host_service) => {
                    unchanged.push(host.clone());
                }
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
        for rollout in [service.active(), service.next()]
            .into_iter()
            .flatten()
            .filter(|it| !service.is_exempt(it))
        {
            let alarms =
                service.policy.alarms.iter().filter(|alarm| !rollout.has_opened(&alarm.name));
            queries
                .extend(alarms.filter_map(|alarm| AlarmQuery::for_rollout(fleet, rollout, alarm)));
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
    /// When a streak was first interrupted, and the number of interruptions. Reset once the alarm
    /// has stayed quiet for `Alarm::lasting`.
    breaks: Option<(Timestamp, u32)>,
}

impl Streak {
    pub(super) fn is_flapping(&self) -> bool {
        let limit = self.query.alarm.lasting.saturating_mul(FLAPPING_THRESHOLD);
        self.breaks.is_some_and(|(since, count)| {
            count >= FLAPPING_THRESHOLD && limit <= self.last.since(since)
        })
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
        let windows = wanted_windows(fleet);
        let alarms = wanted_alarms(fleet);
        self.windows.retain(|window, _| windows.contains(window));
        self.alarms.retain(|streak| alarms.iter().any(|query| query.is_same_alarm(&streak.query)));
        let watched = fleet
            .services
            .values()
            .filter(|it| !it.policy.alarms.is_empty())
            .filter_map(|it| it.active());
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

    /// Records the result of a query that was sent at `asked_at`. The reading expires `valid_for`
    /// after that.
    pub fn record_alarm(
        &mut self,
        query: &AlarmQuery,
        reading: AlarmReading,
        asked_at: Timestamp,
        valid_for: Duration,
    ) {
        let previous = self.readings.streak(query);
        if previous.is_some_and(|previous| asked_at < previous.last) {
            return;
        }
        let continues = |previous: &&Streak| {
            asked_at <= previous.expires
                && std::mem::discriminant(&previous.reading) == std::mem::discriminant(&reading)
        };
        let first = previous.filter(continues).map_or(asked_at, |previous| previous.first);
        let has_fired =
            reading == AlarmReading::Firing || previous.is_some_and(|previous| previous.has_fired);
        let has_settled =
            reading == AlarmReading::Quiet && query.alarm.lasting <= asked_at.since(first);
        let breaks = previous.filter(|_| !has_settled).and_then(|previous| {
            let (since, count) = previous.breaks.unwrap_or((asked_at, 0));
            if continues(&previous) {
                previous.breaks
            } else {
                Some((since, count.saturating_add(1)))
            }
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
        if let Some(streak) =
            self.readings.alarms.iter_mut().find(|streak| streak.query.is_same_alarm(query))
        {
            streak.value = value;
        }
    }
}
