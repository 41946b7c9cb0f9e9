//! Evaluates a step's gates against the leader's readings. A missing or stale reading holds the
//! rollout.

use std::time::Duration;

use super::readings::{
    AlarmQuery, AlarmReading, Readings, Streak, WINDOW_READING_TTL, WindowReading,
    reads_other_release,
};
use crate::{
    Timestamp,
    fleet::{Advance, Fleet, Freeze, PartState, Rollout, Service, View},
    planner::{GateWait, Sightings},
    policy::{Alarm, Gate},
};

/// A reason to wait, and the remaining time if known.
pub(super) type Wait = (GateWait, Option<Duration>);

/// The gates of one rollout at one moment.
pub(in crate::planner) struct GateCheck<'a> {
    pub(super) fleet: &'a Fleet,
    pub(super) service: &'a Service,
    pub(super) rollout: &'a Rollout,
    pub(super) readings: &'a Readings,
    pub(super) now: Timestamp,
}

pub(super) fn freeze_wait(freeze: &Freeze) -> GateWait {
    GateWait::Frozen { by: freeze.by.attribution(), reason: freeze.by.reason.clone() }
}

impl<'a> GateCheck<'a> {
    pub(in crate::planner) fn new(
        fleet: &'a Fleet,
        sightings: &'a Sightings,
        now: Timestamp,
        rollout: &'a Rollout,
    ) -> Self {
        Self {
            fleet,
            service: &fleet.services[&rollout.service],
            rollout,
            readings: &sightings.readings,
            now,
        }
    }

    pub(super) fn view(&self) -> View<'a> {
        self.fleet.view(&self.rollout.service, self.service)
    }

    /// The conditions of this rollout alone that block `advance`.
    pub(super) fn waits(&self, advance: Advance) -> Vec<Wait> {
        let conditions = self.view().conditions(self.rollout, advance);
        let approvals = conditions.unapproved.iter().map(|gate| self.approval_wait(gate));
        let mut waits: Vec<Wait> = conditions
            .freeze
            .map(freeze_wait)
            .into_iter()
            .chain(approvals)
            .map(|wait| (wait, None))
            .collect();
        waits.extend(
            conditions.windows.iter().filter_map(|gate| self.readings.window_wait(gate, self.now)),
        );
        if conditions.needs_quiet {
            waits.extend(
                self.service
                    .policy
                    .alarms
                    .iter()
                    .filter_map(|alarm| self.alarm_wait(alarm, advance)),
            );
        }
        waits
    }

    /// The reasons why this rollout, or another that stops and migrates together with it, cannot
    /// take its next step.
    pub(in crate::planner) fn current_waits(&self) -> Vec<GateWait> {
        if self.fleet.freeze().is_none()
            && !self.fleet.services.values().any(|it| it.policy.is_gated())
        {
            return Vec::new();
        }
        let others = self
            .view()
            .companions(self.rollout)
            .into_iter()
            .filter(|it| it.service != self.rollout.service);
        let waits = others.chain([self.rollout]).flat_map(|rollout| {
            Self { service: &self.fleet.services[&rollout.service], rollout, ..*self }
                .waits(self.view().progress(rollout).next)
        });
        waits.map(|(wait, _)| wait).collect()
    }

    pub(super) fn approval_wait(&self, gate: &Gate) -> GateWait {
        GateWait::Approval {
            gate: gate.name.clone(),
            has: u32::try_from(self.rollout.approvals(gate).count()).unwrap_or(u32::MAX),
            needs: gate.approvals,
            other_than: self.rollout.by.person().filter(|_| !gate.self_approval).map(str::to_owned),
        }
    }

    pub(super) fn alarm_wait(&self, definition: &Alarm, advance: Advance) -> Option<Wait> {
        if self.rollout.has_opened(&definition.name) {
            return None;
        }
        let Some(query) = AlarmQuery::for_rollout(self.fleet, self.rollout, definition) else {
            return self.comparison_wait(definition, advance).map(|wait| (wait, None));
        };
        if self.readings.is_preview {
            return None;
        }
        let alarm = definition.name.clone();
        let Some(streak) = self.readings.streak(&query) else {
            return Some((GateWait::Watching { alarm }, None));
        };
        let is_lasting = definition.lasting <= streak.last.since(streak.first);
        let wait = match &streak.reading {
            _ if streak.expires <= self.now => GateWait::Unknown {
                alarm,
                reason: "its last reading is too old".into(),
                is_lasting: true,
            },
            // The queried hosts still run an earlier release, which may not export the metric, so
            // do not wait.
            AlarmReading::Unknown { .. }
                if reads_other_release(self.rollout, definition) && !streak.has_fired =>
            {
                return None;
            }
            AlarmReading::Quiet if self.watch_left(&query, streak, advance).is_none() => {
                return None;
            }
            // Use one hold for all states of a flapping alarm, so that `needs_person` stays set.
            _ if !is_lasting && streak.is_flapping() => GateWait::Unknown {
                alarm,
                reason: "its state keeps changing".into(),
                is_lasting: true,
            },
            AlarmReading::Unknown { reason } => {
                GateWait::Unknown { alarm, reason: reason.clone(), is_lasting }
            }
            AlarmReading::Firing => {
                let action = self.rollout.gating.armed.contains(&alarm).then_some(definition.then);
                GateWait::Firing { alarm, then: action, is_lasting }
            }
            AlarmReading::Quiet => {
                let left = self.watch_left(&query, streak, advance)?;
                return Some((GateWait::Watching { alarm }, (!left.is_zero()).then_some(left)));
            }
        };
        Some((wait, None))
    }

    /// The wait for an alarm that cannot be queried, because there are no changed or no unchanged
    /// hosts to compare. The rollout waits only after the canary, and only if this alarm has
    /// never yet allowed a later wave to start.
    pub(super) fn comparison_wait(&self, alarm: &Alarm, advance: Advance) -> Option<GateWait> {
        let rollout = self.rollout;
        let was_read = rollout.gating.compared.contains(&alarm.name);
        if was_read || !rollout.is_proven() || matches!(advance, Advance::Start | Advance::Turn) {
            return None;
        }
        let may_serve_soon =
            self.fleet.hosts_declaring(&rollout.service).any(|(host, host_service)| {
                host_service.change.is_some()
                    && rollout.parts.get(host).is_some_and(|part| part.state == PartState::Pending)
            });
        Some(GateWait::Unknown {
            alarm: alarm.name.clone(),
            reason: "there is no unchanged host to compare with".into(),
            is_lasting: !may_serve_soon,
        })
    }

    /// The time for which a quiet alarm must still be watched; zero if only the next reading is
    /// missing. Metrics lag behind a bad release, so after a wave one quiet reading is not
    /// enough.
    fn watch_left(
        &self,
        query: &AlarmQuery,
        streak: &Streak,
        advance: Advance,
    ) -> Option<Duration> {
        let (from, is_current) = match advance {
            Advance::Start | Advance::Turn if !streak.has_fired => return None,
            Advance::Start | Advance::Turn => (streak.first, true),
            Advance::Wave | Advance::Done => match self.readings.soaked_at(self.rollout) {
                Some(soaked) => (streak.first.max(soaked), streak.query.changed == query.changed),
                None => (self.now, false),
            },
        };
        let until = from + query.alarm.lasting;
        (streak.last < until || !is_current).then(|| until.since(self.now))
    }
}

impl Readings {
    pub(super) fn window_wait(&self, gate: &Gate, now: Timestamp) -> Option<Wait> {
        let latest =
            self.windows.get(gate.window.as_ref()?).map(|(reading, at)| (reading, now.since(*at)));
        let gate = gate.name.clone();
        let is_preview = self.is_preview;
        match latest.filter(|(_, age)| is_preview || *age < WINDOW_READING_TTL) {
            Some((WindowReading::Open { closes_in }, age))
                if closes_in.is_none_or(|it| age < it) =>
            {
                None
            }
            // Timestamps have millisecond resolution.
            Some((WindowReading::Closed { opens_in, opens_at }, age))
                if age.as_millis() < opens_in.as_millis() =>
            {
                Some((
                    GateWait::Closed { gate, opens_at: opens_at.clone() },
                    Some(opens_in.saturating_sub(age)),
                ))
            }
            Some((WindowReading::Unreadable { reason }, _)) => {
                Some((GateWait::Unreadable { gate, reason: Some(reason.clone()) }, None))
            }
            Some(_) if is_preview => None,
            _ => Some((GateWait::Unreadable { gate, reason: None }, None)),
        }
    }
}
