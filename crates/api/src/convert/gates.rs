//! Converts gates and alarms: their definitions in a policy, and their status in a rollout.

use model::{
    fleet::{Freeze, Operator},
    planner::GateStatus,
    policy::{Alarm, AlarmSource, DEFAULT_LASTING, Gate, WAIT_LIMIT, Window},
};

use super::{
    Invalid, check_length,
    enums::{ToWire, optional_enum},
    millis,
    policy::parse_duration,
};
use crate::v1;

const NAME_LIMIT_BYTES: usize = 64;

/// Parses the gate name in a request. The fleet checks that the gate exists.
pub(crate) fn gate_name(name: String) -> Result<String, Invalid> {
    check_length("gate", name, NAME_LIMIT_BYTES)
}

impl From<Gate> for v1::Gate {
    fn from(Gate { name, at, approvals, self_approval, window }: Gate) -> Self {
        Self { name, at: at.to_wire(), approvals, self_approval, window: window.map(Into::into) }
    }
}

impl TryFrom<v1::Gate> for Gate {
    type Error = Invalid;
    fn try_from(
        v1::Gate { name, at, approvals, self_approval, window }: v1::Gate,
    ) -> Result<Self, Invalid> {
        let at = optional_enum("at", at)?.unwrap_or_default();
        Ok(Self { name, at, approvals, self_approval, window: window.map(Into::into) })
    }
}

impl From<Window> for v1::Window {
    fn from(Window { open, closed, zone, every_weeks, starting }: Window) -> Self {
        Self { open, closed, zone, every_weeks, starting }
    }
}

impl From<v1::Window> for Window {
    fn from(v1::Window { open, closed, zone, every_weeks, starting }: v1::Window) -> Self {
        Self { open, closed, zone, every_weeks, starting }
    }
}

impl From<Alarm> for v1::Alarm {
    fn from(Alarm { name, source, lasting, then }: Alarm) -> Self {
        let alarm = Self {
            name,
            lasting_ms: Some(millis(lasting)),
            then: then.to_wire(),
            ..Self::default()
        };
        match source {
            AlarmSource::Prometheus { url, query } => {
                Self { prometheus: Some(url), query: Some(query), ..alarm }
            }
            AlarmSource::CloudWatch { arn } => Self { cloudwatch: Some(arn), ..alarm },
            AlarmSource::Url { url } => Self { url: Some(url), ..alarm },
            AlarmSource::Program { name } => Self { program: Some(name), ..alarm },
        }
    }
}

impl TryFrom<v1::Alarm> for Alarm {
    type Error = Invalid;
    fn try_from(wire: v1::Alarm) -> Result<Self, Invalid> {
        let source = match (wire.prometheus, wire.query, wire.cloudwatch, wire.url, wire.program) {
            (Some(url), Some(query), None, None, None) => AlarmSource::Prometheus { url, query },
            (None, None, Some(arn), None, None) => AlarmSource::CloudWatch { arn },
            (None, None, None, Some(url), None) => AlarmSource::Url { url },
            (None, None, None, None, Some(name)) => AlarmSource::Program { name },
            _ => {
                let problem =
                    "set exactly one of prometheus with query, cloudwatch, url and program";
                return Err(Invalid::new("source", problem));
            }
        };
        Ok(Self {
            name: wire.name,
            source,
            lasting: parse_duration("lasting_ms", wire.lasting_ms, DEFAULT_LASTING, WAIT_LIMIT)?,
            then: optional_enum("then", wire.then)?.unwrap_or_default(),
        })
    }
}

impl From<GateStatus> for v1::GateStatus {
    fn from(GateStatus { name, at, state, text, alarm }: GateStatus) -> Self {
        let query = alarm.as_ref().map(|alarm| match &alarm.source {
            AlarmSource::Prometheus { query, .. } => {
                query.split_whitespace().collect::<Vec<_>>().join(" ")
            }
            AlarmSource::CloudWatch { arn: source }
            | AlarmSource::Url { url: source }
            | AlarmSource::Program { name: source } => source.clone(),
        });
        let (value, lasted_ms) =
            alarm.map(|alarm| (alarm.value, alarm.lasted.map(super::millis))).unwrap_or_default();
        Self {
            name,
            at: at.map(ToWire::to_wire).unwrap_or_default(),
            state: state.to_wire(),
            text,
            query,
            value,
            lasted_ms,
        }
    }
}

impl From<(String, Operator)> for v1::GateDecision {
    fn from((gate, by): (String, Operator)) -> Self {
        Self { gate, by: Some(by.into()) }
    }
}

impl From<Freeze> for v1::Freeze {
    fn from(Freeze { by, at }: Freeze) -> Self {
        Self { by: Some(by.into()), at_ms: at.0 }
    }
}
