//! The `detail` of events.

use api::{
    code,
    v1::{self, Event, event::Detail, halt::Why},
};
use serde_json::{Value, json};

use super::{migration_state, rollout_kind, snake_case, to_object, with_fields};

/// Null for an event that this version does not know.
pub(super) fn detail(event: &Event) -> Value {
    let fields = match &event.detail {
        None if event.kind == "enrolled" => json!({}),
        None => return Value::Null,
        Some(Detail::RolloutBegan(it)) => {
            let why = rollout_kind(it.kind, it.rollback_of, it.aborted);
            json!({ "release": it.release, "why": why, "by": it.by })
        }
        Some(Detail::RolloutMoved(moved)) => json!({ "phase": phase(moved) }),
        Some(Detail::RolloutEnded(it)) => {
            json!({ "outcome": outcome(it.outcome, it.superseded_by) })
        }
        Some(Detail::Paused(by) | Detail::Resumed(by)) => json!({ "by": by }),
        Some(Detail::WaveSoaked(wave)) => json!({ "wave": wave }),
        Some(Detail::Staged(release)) => json!({ "release": release }),
        Some(Detail::Dropped(reason)) => json!({ "reason": reason }),
        Some(Detail::Migration(it) | Detail::Backup(it) | Detail::Contract(it)) => {
            json!({ "release": it.release, "state": it.state.as_ref().map(migration_state) })
        }
        Some(Detail::Granted(v1::Granted { fence, to })) => {
            let fence =
                fence.map(|it| json!({ "incarnation": it.incarnation, "revision": it.revision }));
            json!({ "fence": fence, "to": to })
        }
        Some(Detail::HostFailed(failure)) => {
            let details = with_fields(to_object(failure), [("host", None), ("release", None)]);
            json!({ "release": failure.release, "failure": details })
        }
        Some(Detail::HostSettled(it)) => {
            let end = code::<v1::SettledWord>(it.end);
            let is_plain = it.end() != v1::SettledWord::Abandoned;
            let end = if is_plain { json!(end) } else { json!({ end: { "reason": it.reason } }) };
            json!({ "release": it.release, "end": end })
        }
        Some(Detail::Departed(it)) => {
            let removed = it.removed_by.as_ref().map(|by| json!({ "removed": by }));
            json!({ "evidence": removed.unwrap_or("terminated".into()) })
        }
        Some(Detail::AlarmFired(alarm)) => json!({ "alarm": alarm }),
        Some(Detail::Floor(generation)) => json!({ "generation": generation }),
        Some(Detail::LevelRaised(level)) => json!({ "level": level }),
        // Other variants serialize as a message nested under the variant's name. Unwrap it.
        Some(other) => {
            let mut wrapper = to_object(other);
            let fields =
                wrapper.values_mut().next().filter(|fields| fields.is_object()).map(Value::take);
            fields.unwrap_or(wrapper.into())
        }
    };
    match fields {
        Value::Object(fields) => with_fields(fields, [("kind", Some(event.kind.clone().into()))]),
        other => other,
    }
}

fn outcome(outcome: i32, by: Option<u64>) -> Value {
    match by {
        Some(by) => json!({ "superseded": { "by": by } }),
        None => snake_case(&code::<v1::Outcome>(outcome)),
    }
}

fn phase(phase: &v1::RolloutPhase) -> Value {
    match phase.word() {
        v1::RolloutWord::RollingBack => json!({ "rolling_back": { "by": phase.rolling_back_by } }),
        v1::RolloutWord::Halted => {
            let during = snake_case(&code::<v1::RolloutWord>(phase.halted_during));
            json!({ "halted": { "during": during, "why": phase.halt.as_ref().map(halt) } })
        }
        v1::RolloutWord::Ended => {
            json!({ "ended": { "outcome": outcome(phase.outcome, phase.superseded_by) } })
        }
        _ => snake_case(&code::<v1::RolloutWord>(phase.word)),
    }
}

/// Serializes the cause of a halt. `no_way_back` is a failure after a migration that may break the
/// previous release. `set_back` means repeated infrastructure failures on a host.
fn halt(halt: &v1::Halt) -> Value {
    match &halt.why {
        _ if let Some(failure) = &halt.backup_failed => json!({ "backup_failed": failure }),
        _ if let Some(alarm) = &halt.alarm => json!({ "alarm": { "alarm": alarm } }),
        _ if let Some(cause) = &halt.no_way_back => json!({ "no_way_back": { "cause": cause } }),
        _ if let Some(refusal) = &halt.wrong_system => json!({ "wrong_system": refusal }),
        _ if let Some(failure) = &halt.trial => json!({ "trial": failure }),
        Some(Why::NotStaged(it)) => {
            let hosts: Vec<_> = it.hosts.iter().map(|it| (&it.host, &it.reason)).collect();
            json!({ "not_staged": { "hosts": hosts } })
        }
        Some(Why::MigrationUnknown(host)) => json!({ "migration_unknown": { "host": host } }),
        Some(Why::Failed(host)) => json!({ "failed": { "host": host } }),
        Some(Why::SetBack(it)) => json!({ "set_back": it }),
        None => halt.text.clone().into(),
    }
}
