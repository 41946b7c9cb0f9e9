//! A policy: absent fields have their defaults.

use std::{num::NonZeroU32, time::Duration};

use model::{
    Policy,
    policy::{CONTRACT_LIMIT, ContractAfter, DEFAULTS, Deadlines, GRACE_LIMIT, HOSTS_LIMIT, WAIT_LIMIT},
};
use prost::Message;

use super::{
    Invalid, each, millis, named, read_each,
    words::{Word, maybe_word},
};
use crate::v1;

/// A signed call travels in a header, which must have room for the whole policy.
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
            on_failure: policy.on_failure.write(),
            migrate_per: policy.migrate.write(),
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
            order: policy.order.write(),
            gates: each(policy.gates),
            alarms: each(policy.alarms),
            knows_gates: true,
        }
    }
}

impl TryFrom<v1::Policy> for Policy {
    type Error = Invalid;
    fn try_from(wire: v1::Policy) -> Result<Self, Invalid> {
        check_size(&wire)?;
        let wave = match wire.wave {
            Some(wave) => Some(count("wave", Some(wave), NonZeroU32::MIN)?),
            None => DEFAULTS.wave,
        };
        let ours = DEFAULTS.deadlines;
        let policy = Self {
            max_unavailable: count("max_unavailable", wire.max_unavailable, DEFAULTS.max_unavailable)?,
            canary: count("canary", wire.canary, DEFAULTS.canary)?,
            wave,
            soak: time("soak_ms", wire.soak_ms, DEFAULTS.soak, WAIT_LIMIT)?,
            wave_soak: time("wave_soak_ms", wire.wave_soak_ms, DEFAULTS.wave_soak, WAIT_LIMIT)?,
            failure_tolerance: hosts(
                "failure_tolerance",
                wire.failure_tolerance.unwrap_or(DEFAULTS.failure_tolerance),
            )?,
            on_failure: maybe_word("on_failure", wire.on_failure)?.unwrap_or(DEFAULTS.on_failure),
            migrate: maybe_word("migrate_per", wire.migrate_per)?.unwrap_or(DEFAULTS.migrate),
            rollback_parallel: count(
                "rollback_parallel",
                wire.rollback_parallel,
                DEFAULTS.rollback_parallel,
            )?,
            deadlines: Deadlines {
                stage: time("stage_deadline_ms", wire.stage_deadline_ms, ours.stage, WAIT_LIMIT)?,
                migrate: time("migrate_deadline_ms", wire.migrate_deadline_ms, ours.migrate, WAIT_LIMIT)?,
                drain: time("drain_deadline_ms", wire.drain_deadline_ms, ours.drain, WAIT_LIMIT)?,
                healthy: time("healthy_deadline_ms", wire.healthy_deadline_ms, ours.healthy, WAIT_LIMIT)?,
                join: time("join_deadline_ms", wire.join_deadline_ms, ours.join, WAIT_LIMIT)?,
            },
            settle: time("settle_ms", wire.settle_ms, DEFAULTS.settle, WAIT_LIMIT)?,
            stop_grace: time("stop_grace_ms", wire.stop_grace_ms, DEFAULTS.stop_grace, GRACE_LIMIT)?,
            beside: wire.beside.unwrap_or(DEFAULTS.beside),
            downtime: wire.downtime,
            contract_after: contract_after(&wire)?,
            schema_of: wire.schema_of.map(|name| named("schema_of", &name)).transpose()?,
            max_unavailable_percent: wire.max_unavailable_percent,
            wave_percent: wire.wave_percent,
            order: maybe_word("order", wire.order)?.unwrap_or_default(),
            gates: read_each("gates", wire.gates)?,
            alarms: read_each("alarms", wire.alarms)?,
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
        (false, wait) => time(field, wait, Duration::ZERO, CONTRACT_LIMIT).map(ContractAfter::Wait),
    }
}

/// A number of hosts, at least 1.
fn count(field: &str, value: Option<u32>, default: NonZeroU32) -> Result<NonZeroU32, Invalid> {
    let Some(value) = value else { return Ok(default) };
    NonZeroU32::new(hosts(field, value)?).ok_or_else(|| Invalid::new(field, "must be at least 1"))
}

/// A number of hosts.
fn hosts(field: &str, value: u32) -> Result<u32, Invalid> {
    let too_many = || Invalid::new(field, format!("must be at most {HOSTS_LIMIT}"));
    (value <= HOSTS_LIMIT).then_some(value).ok_or_else(too_many)
}

/// A time, at most `most`.
pub(super) fn time(
    field: &str,
    value: Option<u64>,
    default: Duration,
    most: Duration,
) -> Result<Duration, Invalid> {
    let value = value.map_or(default, Duration::from_millis);
    let too_long =
        || Invalid::new(field, format!("must be at most {} ({} h)", millis(most), most.as_secs() / 3600));
    (value <= most).then_some(value).ok_or_else(too_long)
}
