//! JSON output, as documented in docs/json.md: protocol messages, adapted to stay compatible with
//! 0.1.0.
//!
//! Fields that are not mentioned here pass through unchanged, so a new protocol field needs no
//! code. Released names cannot change, such as `why` for a rollout's kind and `begun` for an
//! accepted rollout.

mod events;

use std::collections::BTreeMap;

use api::{
    MaybeStale, code,
    v1::{
        self, ClusterShowResponse, Event, HistoryResponse, HostStatus, LogGap, LogLine, LogLines,
        LogPlace, PreviewPushResponse, ServiceStatus, StatusResponse,
    },
};
use model::{RolloutId, ServiceName};
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::audience::{advise_json, advise_remedies};

type Object = Map<String, Value>;

/// Serializes a protocol message unchanged.
pub(super) fn to_object(message: &impl Serialize) -> Object {
    match serde_json::to_value(message) {
        Ok(Value::Object(fields)) => fields,
        other => unreachable!("a message has fields: {other:?}"),
    }
}

/// Overrides fields. A value of `None` removes the field.
fn with_fields<const N: usize>(mut fields: Object, overrides: [(&str, Option<Value>); N]) -> Value {
    for (name, value) in overrides {
        match value {
            Some(value) => drop(fields.insert(name.to_owned(), value)),
            None => drop(fields.remove(name)),
        }
    }
    Value::Object(fields)
}

fn to_array<T>(items: &[T], write: impl Fn(&T) -> Value) -> Option<Value> {
    Some(items.iter().map(write).collect())
}

/// Serializes an optional value, with `null` for `None`.
fn or_null<T>(item: Option<&T>, write: impl Fn(&T) -> Value) -> Option<Value> {
    Some(item.map_or(Value::Null, write))
}

fn rollout_name(rollout: Option<u64>) -> Option<Value> {
    Some(json!(rollout.map(|rollout| RolloutId(rollout).to_string())))
}

/// Serializes a response, merging its staleness fields into `stale`.
fn with_staleness(answer: &(impl MaybeStale + Serialize)) -> Object {
    let mut fields = to_object(answer);
    fields.retain(|name, _| name != "stale_reason" && name != "missing");
    fields.insert("stale".into(), json!(answer.why_stale()));
    fields
}

pub(crate) fn event(event: &Event) -> Value {
    with_fields(
        to_object(event),
        [("item", Some("event".into())), ("detail", Some(events::detail(event)))],
    )
}

pub(crate) fn gap(gap: &v1::Gap) -> Value {
    with_fields(to_object(gap), [("item", Some("gap".into()))])
}

pub(crate) fn rollout_started(services: &[ServiceName], pushed: &v1::PushResponse) -> Value {
    with_fields(
        to_object(pushed),
        [
            ("item", Some("begun".into())),
            ("service", Some(json!(services.first()))),
            ("services", Some(json!(services))),
            ("after", None),
        ],
    )
}

pub(crate) fn ended(ended: &v1::Ended) -> Value {
    let service = |it: &v1::ServiceOutcome| {
        with_fields(to_object(it), [("outcome", Some(json!(it.outcome.map(code::<v1::Outcome>))))])
    };
    let rollback = |rollback: &u64| {
        let outcome = ended.rollback_outcome.map(code::<v1::Outcome>);
        json!({ "rollout": RolloutId(*rollback).to_string(), "outcome": outcome })
    };
    advise_json(with_fields(
        to_object(ended),
        [
            ("item", Some("ended".into())),
            ("outcome", Some(code::<v1::Outcome>(ended.outcome).into())),
            ("exit_code", Some(ended.exit().into())),
            ("superseded_by", rollout_name(ended.superseded_by)),
            ("rollback", or_null(ended.rollback.as_ref(), rollback)),
            ("rollback_outcome", None),
            ("services", to_array(&ended.services, service)),
        ],
    ))
}

pub(crate) fn history(history: &HistoryResponse) -> Value {
    with_fields(with_staleness(history), [("rollouts", to_array(&history.rollouts, rollout))])
}

fn rollout(rollout: &v1::Rollout) -> Value {
    let part =
        |part: &v1::Part| (part.host.clone(), with_fields(to_object(part), [("host", None)]));
    let parts: BTreeMap<String, Value> = rollout.parts.iter().map(part).collect();
    with_fields(
        to_object(rollout),
        [
            ("id", None),
            ("rollout", rollout_name(Some(rollout.id))),
            ("target", None),
            ("release", Some(json!(rollout.target))),
            ("kind", None),
            ("rollback_of", None),
            ("aborted", None),
            ("why", Some(rollout_kind(rollout.kind, rollout.rollback_of, rollout.aborted))),
            ("phase", None),
            ("state", Some(state(rollout).into())),
            ("exit_code", Some(json!(rollout.exit_code()))),
            ("parts", Some(json!(parts))),
        ],
    )
}

pub(crate) fn status(status: &StatusResponse) -> Value {
    with_fields(
        with_staleness(status),
        [
            ("services", to_array(&status.services, service)),
            ("system", or_null(status.system.as_ref(), service)),
        ],
    )
}

fn service(service: &ServiceStatus) -> Value {
    with_fields(
        to_object(service),
        [
            // Only `policy show` prints the policy.
            ("policy", None),
            ("condition", Some(service.capacity().condition.label().into())),
            ("needs_person", Some(service.needs_person().into())),
            ("active", or_null(service.active.as_ref(), rollout)),
            ("next", or_null(service.next.as_ref(), rollout)),
            ("migrations", to_array(&service.migrations, migration)),
            ("holds", to_array(&service.holds, hold)),
            ("hosts", to_array(&service.hosts, host)),
            ("database", or_null(service.database.as_ref(), database)),
        ],
    )
}

pub(super) fn hold(hold: &v1::Hold) -> Value {
    let mut hold = hold.clone();
    advise_remedies(&mut hold);
    with_fields(
        to_object(&hold),
        [("runbook", None), ("needs_person", Some(hold.waits_for_person().into()))],
    )
}

fn migration(migration: &v1::Migration) -> Value {
    with_fields(
        to_object(migration),
        [("state", or_null(migration.state.as_ref(), migration_state))],
    )
}

fn host(host: &HostStatus) -> Value {
    let health =
        |health: &v1::Health| with_fields(to_object(health), [("up", Some(health.up().into()))]);
    with_fields(to_object(host), [("health", or_null(host.health.as_ref(), health))])
}

/// Builds a map from service name to that service's items.
fn by_service<T>(
    status: &StatusResponse,
    name: &str,
    items: impl Fn(&ServiceStatus) -> &[T],
    write: impl Fn(&T) -> Value,
) -> Value {
    let items_json = |service: &ServiceStatus| items(service).iter().map(&write).collect();
    let lists: BTreeMap<&str, Vec<Value>> =
        status.services.iter().map(|service| (&*service.service, items_json(service))).collect();
    json!({ name: lists, "stale": status.why_stale() })
}

pub(super) fn migrations(status: &StatusResponse) -> Value {
    let mut answer = by_service(status, "migrations", |service| &service.migrations, migration);
    answer["databases"] = databases(status);
    answer
}

pub(super) fn schemas(status: &StatusResponse) -> Value {
    json!({ "databases": databases(status), "stale": status.why_stale() })
}

fn databases(status: &StatusResponse) -> Value {
    let entry = |it: &ServiceStatus| {
        (it.service.clone(), database(&it.database.clone().unwrap_or_default()))
    };
    status.services.iter().map(entry).collect()
}

fn database(database: &v1::Database) -> Value {
    let contract = |it: &v1::PendingContract| {
        with_fields(to_object(it), [("state", or_null(it.state.as_ref(), migration_state))])
    };
    with_fields(to_object(database), [("contract", or_null(database.contract.as_ref(), contract))])
}

pub(super) fn quarantine(status: &StatusResponse) -> Value {
    let mut answer =
        by_service(status, "quarantine", |service| &service.quarantine, |entry| json!(entry));
    answer["system"] = json!(status.system.as_ref().map(|system| &system.quarantine));
    answer
}

pub(super) fn policies(status: &StatusResponse) -> Value {
    let entry =
        |service: &ServiceStatus| (service.service.clone(), policy(&service.effective_policy()));
    let policies: BTreeMap<String, Value> = status.services.iter().map(entry).collect();
    let system = status.system.as_ref().map(|system| policy(&system.effective_policy()));
    json!({ "policies": policies, "system": system, "stale": status.why_stale() })
}

/// Nests the deadlines in a `deadlines` object.
fn policy(policy: &v1::Policy) -> Value {
    let mut keys = Object::new();
    let mut deadlines = Object::new();
    for (key, value) in to_object(policy) {
        match key.strip_suffix("_deadline_ms") {
            Some(deadline) => deadlines.insert(format!("{deadline}_ms"), value),
            None => keys.insert(key, value),
        };
    }
    with_fields(keys, [("deadlines", Some(deadlines.into()))])
}

pub(super) fn cluster(cluster: &ClusterShowResponse) -> Value {
    with_staleness(cluster).into()
}

pub(super) fn hosts(cluster: &ClusterShowResponse, status: &StatusResponse) -> Value {
    let entry = |member: &v1::FleetHost| {
        let on_host = |service: &ServiceStatus| {
            Some((service.service.clone(), host(service.host(&member.host)?)))
        };
        let services: BTreeMap<String, Value> =
            status.services.iter().filter_map(on_host).collect();
        with_fields(
            to_object(member),
            [
                ("role", Some(cluster.role_of(&member.host).into())),
                ("silent", Some(cluster.silent.contains(&member.host).into())),
                (
                    "system",
                    or_null(status.system.as_ref().and_then(|it| it.host(&member.host)), host),
                ),
                ("services", Some(json!(services))),
            ],
        )
    };
    json!({ "hosts": to_array(&cluster.hosts, entry), "stale": cluster.why_stale().or(status.why_stale()) })
}

pub(super) fn backup(metadata: &v1::Backup, file: &str) -> Value {
    with_fields(
        with_staleness(metadata),
        [("item", Some("backup".into())), ("file", Some(file.into()))],
    )
}

/// In the output, a voter's `holds` is the last revision in its log, and `answers` is whether the
/// new cluster responds.
pub(super) fn recovery(
    recovery: &v1::ClusterRecoverResponse,
    responding: bool,
    next: &[String],
) -> Value {
    let non_empty = |text: &String| Some(json!(Some(text).filter(|text| !text.is_empty())));
    let voter = |voter: &v1::RecoveredVoter| {
        let revision = voter.answers.then_some(voter.revision);
        with_fields(
            to_object(voter),
            [("holds", Some(json!(revision))), ("answers", None), ("revision", None)],
        )
    };
    with_fields(
        to_object(recovery),
        [
            ("item", Some("recovery".into())),
            ("cluster", non_empty(&recovery.cluster)),
            ("replaces", non_empty(&recovery.replaces)),
            ("voters", to_array(&recovery.voters, voter)),
            ("answers", Some(responding.into())),
            ("next", Some(next.into())),
        ],
    )
}

pub(super) fn preview(preview: &PreviewPushResponse) -> Value {
    let wave = |it: &v1::WaveAhead| {
        with_fields(to_object(it), [("number", None), ("wave", Some(it.number.into()))])
    };
    let outcome =
        (preview.end() == v1::PreviewEnd::Over).then(|| code::<v1::Outcome>(preview.outcome));
    with_fields(
        to_object(preview),
        [
            ("item", Some("preview".into())),
            ("other", None),
            ("also", to_array(&preview.also, self::preview)),
            ("rollout", rollout_name(preview.other)),
            ("replaces", rollout_name(preview.replaces)),
            ("superseded_by", rollout_name(preview.superseded_by)),
            ("migration", or_null(preview.migration.as_ref(), planned_migration)),
            ("waves", to_array(&preview.waves, wave)),
            ("holds", to_array(&preview.holds, hold)),
            ("outcome", Some(json!(outcome))),
            ("exit_code", Some(preview.exit().into())),
        ],
    )
}

/// The protocol field `word` says whether the migration would run. The output calls it `is`.
fn planned_migration(planned: &v1::MigrationAhead) -> Value {
    let mut fields = to_object(planned);
    let plan = fields.remove("word").unwrap_or_default();
    // Omit the fields that are set only if the migration runs.
    fields.retain(|_, value| !value.is_null());
    with_fields(fields, [("is", Some(plan))])
}

pub(super) fn log_lines(service: &str, batch: &LogLines) -> Vec<Value> {
    let mut shared = to_object(&LogLines { lines: Vec::new(), ..batch.clone() });
    shared.remove("lines");
    shared.extend([("item".to_owned(), "line".into()), ("service".to_owned(), service.into())]);
    let line = |line: &LogLine| shared.clone().into_iter().chain(to_object(line)).collect();
    batch.lines.iter().map(line).collect()
}

pub(super) fn log_gap(service: &str, gap: &LogGap) -> Value {
    let from = gap.from.clone().unwrap_or_default();
    // `u64::MAX` marks the end of an attempt. It becomes `null`, because some JSON parsers cannot
    // represent it.
    let place = |place: &LogPlace| json!({ "attempt": place.attempt, "offset": (place.offset != u64::MAX).then_some(place.offset) });
    json!({
        "item": "gap",
        "service": service,
        "host": from.host,
        "instance": from.instance,
        "stream": code::<v1::LogStream>(from.stream),
        "from": place(&from),
        "to": place(&gap.to.clone().unwrap_or_default()),
        "lost_bytes": gap.lost_bytes,
    })
}

/// The rollout's phase, or its outcome if it has ended.
fn state(rollout: &v1::Rollout) -> String {
    let phase = rollout.phase.clone().unwrap_or_default();
    match phase.word() {
        v1::RolloutWord::Ended => code::<v1::Outcome>(phase.outcome),
        _ => code::<v1::RolloutWord>(phase.word),
    }
}

/// Converts to snake case, such as "not_needed".
fn snake_case(label: &str) -> Value {
    label.replace(' ', "_").into()
}

fn rollout_kind(kind: i32, rollback_of: Option<u64>, aborted: bool) -> Value {
    let label = snake_case(&code::<v1::RolloutKind>(kind));
    match rollback_of {
        Some(rollout) => json!({ "rollback_of": { "rollout": rollout, "aborted": aborted } }),
        None => label,
    }
}

fn migration_state(state: &v1::MigrationState) -> Value {
    let v1::MigrationState { host, started, reason, tail, .. } = state;
    match state.word() {
        v1::MigrationWord::Running => json!({ "running": { "host": host, "started": started } }),
        v1::MigrationWord::Failed => json!({ "failed": { "reason": reason, "tail": tail } }),
        v1::MigrationWord::Unknown => {
            json!({ "unknown": { "host": host, "reason": reason, "tail": tail } })
        }
        _ => snake_case(&code::<v1::MigrationWord>(state.word)),
    }
}

#[cfg(test)]
mod tests;
