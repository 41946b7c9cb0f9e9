//! Converts policies. Absent fields get their defaults.

use std::{num::NonZeroU32, time::Duration};

use model::{
    Policy,
    policy::{
        CONTRACT_LIMIT, ContractAfter, DEFAULTS, Deadlines, GRACE_LIMIT, HOSTS_LIMIT, WAIT_LIMIT,
    },
};
use prost::Message;

use super::{
    Invalid, convert_all,
    enums::{ToWire, optional_enum},
    millis, parse_id, parse_repeated,
};
use crate::v1;

/// A signed call is sent in a header, which must have room for the whole policy.
const GATES_LIMIT_BYTES: usize = 8 << 10;

impl From<Policy> for v1::Policy {
    fn from(policy: Policy) -> Self {
        let Policy { deadlines, .. } = &policy;
        Self {
            max_unavailable: Some(policy.max_unavailable.get()),
            canary: Some(policy.canary.get()),
            wave: policy.wave.map(NonZeroU32::get),
            soak_ms: Some(millis(policy.soak)),
            wave_soak_ms: Some(millis(policy.wave_soak)),
            failure_tolerance: Some(policy.failure_tolerance),
            on_failure: policy.on_failure.to_wire(),
            migrate_per: policy.migrate.to_wire(),
            rollback_parallel: Some(policy.rollback_parallel.get()),
            stage_deadline_ms: Some(millis(deadlines.stage)),
            migrate_deadline_ms: Some(millis(deadlines.migrate)),
            drain_deadline_ms: Some(millis(deadlines.drain)),
            healthy_deadline_ms: Some(millis(deadlines.healthy)),
            join_deadline_ms: Some(millis(deadlines.join)),
            settle_ms: Some(millis(policy.settle)),
            stop_grace_ms: Some(millis(policy.stop_grace)),
            beside: Some(policy.beside),
            downtime: policy.downtime,
            contract_after_ms: match policy.contract_after {
                ContractAfter::Wait(wait) => Some(millis(wait)),
                ContractAfter::Manual => None,
            },
            contract_manual: policy.contract_after == ContractAfter::Manual,
            schema_of: policy.schema_of.map(Into::into),
            max_unavailable_percent: policy.max_unavailable_percent,
            wave_percent: policy.wave_percent,
            order: policy.order.to_wire(),
            after_canary: policy.after_canary.to_wire(),
            probation_ms: millis(policy.probation),
            gates: convert_all(policy.gates),
            alarms: convert_all(policy.alarms),
            knows_gates: true,
        }
    }
}

impl TryFrom<v1::Policy> for Policy {
    type Error = Invalid;
    fn try_from(wire: v1::Policy) -> Result<Self, Invalid> {
        check_size(&wire)?;
        let wave = match wire.wave {
            Some(wave) => Some(parse_count("wave", Some(wave), NonZeroU32::MIN)?),
            None => DEFAULTS.wave,
        };
        let defaults = DEFAULTS.deadlines;
        let policy = Self {
            max_unavailable: parse_count(
                "max_unavailable",
                wire.max_unavailable,
                DEFAULTS.max_unavailable,
            )?,
            canary: parse_count("canary", wire.canary, DEFAULTS.canary)?,
            wave,
            soak: parse_duration("soak_ms", wire.soak_ms, DEFAULTS.soak, WAIT_LIMIT)?,
            wave_soak: parse_duration(
                "wave_soak_ms",
                wire.wave_soak_ms,
                DEFAULTS.wave_soak,
                WAIT_LIMIT,
            )?,
            failure_tolerance: check_host_count(
                "failure_tolerance",
                wire.failure_tolerance.unwrap_or(DEFAULTS.failure_tolerance),
            )?,
            on_failure: optional_enum("on_failure", wire.on_failure)?
                .unwrap_or(DEFAULTS.on_failure),
            migrate: optional_enum("migrate_per", wire.migrate_per)?.unwrap_or(DEFAULTS.migrate),
            rollback_parallel: parse_count(
                "rollback_parallel",
                wire.rollback_parallel,
                DEFAULTS.rollback_parallel,
            )?,
            deadlines: Deadlines {
                stage: parse_duration(
                    "stage_deadline_ms",
                    wire.stage_deadline_ms,
                    defaults.stage,
                    WAIT_LIMIT,
                )?,
                migrate: parse_duration(
                    "migrate_deadline_ms",
                    wire.migrate_deadline_ms,
                    defaults.migrate,
                    WAIT_LIMIT,
                )?,
                drain: parse_duration(
                    "drain_deadline_ms",
                    wire.drain_deadline_ms,
                    defaults.drain,
                    WAIT_LIMIT,
                )?,
                healthy: parse_duration(
                    "healthy_deadline_ms",
                    wire.healthy_deadline_ms,
                    defaults.healthy,
                    WAIT_LIMIT,
                )?,
                join: parse_duration(
                    "join_deadline_ms",
                    wire.join_deadline_ms,
                    defaults.join,
                    WAIT_LIMIT,
                )?,
            },
            settle: parse_duration("settle_ms", wire.settle_ms, DEFAULTS.settle, WAIT_LIMIT)?,
            stop_grace: parse_duration(
                "stop_grace_ms",
                wire.stop_grace_ms,
                DEFAULTS.stop_grace,
                GRACE_LIMIT,
            )?,
            beside: wire.beside.unwrap_or(DEFAULTS.beside),
            downtime: wire.downtime,
            contract_after: contract_after(&wire)?,
            schema_of: wire.schema_of.map(|name| parse_id("schema_of", &name)).transpose()?,
            max_unavailable_percent: wire.max_unavailable_percent,
            wave_percent: wire.wave_percent,
            order: optional_enum("order", wire.order)?.unwrap_or_default(),
            after_canary: optional_enum("after_canary", wire.after_canary)?.unwrap_or_default(),
            probation: parse_duration(
                "probation_ms",
                Some(wire.probation_ms),
                DEFAULTS.probation,
                WAIT_LIMIT,
            )?,
            gates: parse_repeated("gates", wire.gates)?,
            alarms: parse_repeated("alarms", wire.alarms)?,
        };
        match policy.problems().into_iter().next() {
            Some((field, problem)) => Err(Invalid { field, problem }),
            None => Ok(policy),
        }
    }
}

fn check_size(wire: &v1::Policy) -> Result<(), Invalid> {
    let gates = wire.gates.iter().map(Message::encoded_len);
    let bytes: usize = gates.chain(wire.alarms.iter().map(Message::encoded_len)).sum();
    if bytes <= GATES_LIMIT_BYTES {
        return Ok(());
    }
    let problem = format!(
        "gates and alarms take {bytes} bytes, and at most {GATES_LIMIT_BYTES} are allowed; move long queries into recording rules"
    );
    Err(Invalid::new("alarms", problem))
}

fn contract_after(wire: &v1::Policy) -> Result<ContractAfter, Invalid> {
    let field = "contract_after_ms";
    match (wire.contract_manual, wire.contract_after_ms) {
        (true, None) => Ok(ContractAfter::Manual),
        (true, Some(_)) => Err(Invalid::new(field, "must be absent with contract_manual")),
        (false, None) => Ok(DEFAULTS.contract_after),
        (false, wait) => {
            parse_duration(field, wait, Duration::ZERO, CONTRACT_LIMIT).map(ContractAfter::Wait)
        }
    }
}

/// Validates a host count of at least 1.
fn parse_count(
    field: &str,
    value: Option<u32>,
    default: NonZeroU32,
) -> Result<NonZeroU32, Invalid> {
    let Some(value) = value else { return Ok(default) };
    NonZeroU32::new(check_host_count(field, value)?)
        .ok_or_else(|| Invalid::new(field, "must be at least 1"))
}

/// Checks a host count against the upper limit.
fn check_host_count(field: &str, value: u32) -> Result<u32, Invalid> {
    let too_many = || Invalid::new(field, format!("must be at most {HOSTS_LIMIT}"));
    (value <= HOSTS_LIMIT).then_some(value).ok_or_else(too_many)
}

/// Parses a duration in milliseconds, up to `max`.
pub(super) fn parse_duration(
    field: &str,
    value: Option<u64>,
    default: Duration,
    max: Duration,
) -> Result<Duration, Invalid> {
    let value = value.map_or(default, Duration::from_millis);
    let too_long = || {
        Invalid::new(field, format!("must be at most {} ({} h)", millis(max), max.as_secs() / 3600))
    };
    (value <= max).then_some(value).ok_or_else(too_long)
}
