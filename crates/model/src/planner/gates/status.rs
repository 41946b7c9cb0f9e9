//! Describes all gates of a rollout, including those that do not hold it now.

use std::time::Duration;

use super::{
    check::{GateCheck, freeze_wait},
    readings::{AlarmQuery, AlarmReading, Streak},
};
use crate::{
    Timestamp,
    fleet::{Advance, Fleet, Rollout},
    planner::{GateWait, Sightings},
    policy::{Alarm, AlarmSource, FREEZE, Gate, GatePoint},
};

/// A gate, an alarm or the freeze, as it applies to one rollout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GateStatus {
    pub name: String,
    /// Where a gate applies; `None` for an alarm or the freeze.
    pub at: Option<GatePoint>,
    pub state: GateState,
    /// A description of the state, for display.
    pub text: String,
    pub alarm: Option<AlarmStatus>,
}

/// An alarm's source and last reading.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlarmStatus {
    pub source: AlarmSource,
    /// The last answer, if the source gives more than a state.
    pub value: Option<String>,
    /// How long this leader has seen the current state. `None` before the first reading.
    pub lasted: Option<Duration>,
}

/// The state of a gate or an alarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GateState {
    /// The gate's conditions are met.
    Open,
    /// The gate holds the rollout, or will once the rollout reaches it.
    Closed,
    /// The rollout is past the gate.
    Passed,
    /// An operator has overridden the gate for this rollout.
    Overridden,
    Quiet,
    Firing,
    /// The alarm cannot be read.
    Unknown,
    /// The alarm has not been read, or its query lacks changed or unchanged hosts.
    NotPolled,
}

impl GateState {
    /// A short, stable name.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Closed => "closed",
            Self::Passed => "passed",
            Self::Overridden => "overridden",
            Self::Quiet => "quiet",
            Self::Firing => "firing",
            Self::Unknown => "unknown",
            Self::NotPolled => "not_asked",
        }
    }
}

/// The freeze, gates and alarms of a rollout of `fleet`; none if it has ended or is exempt.
#[must_use]
pub fn gate_statuses(
    fleet: &Fleet,
    sightings: &Sightings,
    now: Timestamp,
    rollout: &Rollout,
) -> Vec<GateStatus> {
    let check = GateCheck::new(fleet, sightings, now, rollout);
    if rollout.outcome().is_some() || check.service.is_exempt(rollout) {
        return Vec::new();
    }
    let policy = &check.service.policy;
    let freeze = fleet
        .freeze()
        .into_iter()
        .map(|freeze| (FREEZE, None, (GateState::Closed, freeze_wait(freeze).to_string())));
    let gates =
        policy.gates.iter().map(|gate| (gate.name.as_str(), Some(gate.at), check.gate_state(gate)));
    let alarms =
        policy.alarms.iter().map(|alarm| (alarm.name.as_str(), None, check.alarm_state(alarm)));
    let statuses = freeze.chain(gates).chain(alarms).map(|(name, at, evaluated)| {
        let (state, text) = rollout.gating.opened.get(name).map_or(evaluated, |by| {
            (
                GateState::Overridden,
                format!("{name} was overridden by {}: {}", by.attribution(), by.reason),
            )
        });
        let alarm = policy
            .alarms
            .iter()
            .find(|alarm| alarm.name == name)
            .map(|alarm| check.alarm_status(alarm));
        GateStatus { name: name.to_owned(), at, state, text, alarm }
    });
    statuses.collect()
}

impl GateCheck<'_> {
    fn gate_state(&self, gate: &Gate) -> (GateState, String) {
        let advance = self.view().progress(self.rollout).next;
        let lacks_approvals = self.rollout.lacks_approvals(gate);
        let approval = lacks_approvals.then(|| self.approval_wait(gate));
        let waits = approval
            .into_iter()
            .chain(self.readings.window_wait(gate, self.now).map(|(wait, _)| wait));
        let waits: Vec<String> = waits.map(|wait| wait.to_string()).collect();
        let state = match gate.at {
            GatePoint::Start if advance != Advance::Start => GateState::Passed,
            GatePoint::Wave if advance == Advance::Done && !lacks_approvals => GateState::Passed,
            _ if waits.is_empty() => GateState::Open,
            _ => return (GateState::Closed, waits.join("; ")),
        };
        let approvers: Vec<String> =
            self.rollout.approvals(gate).map(|it| it.by.attribution()).collect();
        let approved = if approvers.is_empty() { "" } else { ", approved by " };
        (
            state,
            format!("gate {} is {}{approved}{}", gate.name, state.label(), approvers.join(", ")),
        )
    }

    fn alarm_status(&self, alarm: &Alarm) -> AlarmStatus {
        let streak = AlarmQuery::for_rollout(self.fleet, self.rollout, alarm)
            .and_then(|query| self.readings.streak(&query));
        AlarmStatus {
            source: alarm.source.clone(),
            value: streak.and_then(|streak| streak.value.clone()),
            lasted: streak.map(|streak| self.now.since(streak.first)),
        }
    }

    fn alarm_state(&self, alarm: &Alarm) -> (GateState, String) {
        let (state, text) = match AlarmQuery::for_rollout(self.fleet, self.rollout, alarm) {
            _ if self.readings.is_preview => {
                (GateState::NotPolled, "is read only during a rollout")
            }
            None => match self.comparison_wait(alarm, self.view().progress(self.rollout).next) {
                Some(wait) => return (GateState::Unknown, wait.to_string()),
                None => (
                    GateState::NotPolled,
                    "is not read while its query lacks changed or unchanged hosts",
                ),
            },
            Some(query) if self.readings.streak(&query).is_none() => {
                (GateState::NotPolled, "has not been read yet")
            }
            Some(query) => match self.alarm_wait(alarm, Advance::Turn) {
                Some((wait @ GateWait::Firing { .. }, _)) => {
                    return (GateState::Firing, wait.to_string());
                }
                Some((wait @ GateWait::Unknown { .. }, _)) => {
                    return (GateState::Unknown, wait.to_string());
                }
                _ if let Some(Streak { reading: AlarmReading::Unknown { reason }, .. }) =
                    self.readings.streak(&query) =>
                {
                    return (
                        GateState::Unknown,
                        format!(
                            "alarm {} is unknown, which does not block the canary: {reason}",
                            alarm.name
                        ),
                    );
                }
                _ => (GateState::Quiet, "is quiet"),
            },
        };
        (state, format!("alarm {} {text}", alarm.name))
    }
}
