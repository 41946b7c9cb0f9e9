//! Encodes refusals as gRPC statuses, with the exit code and a suggested next step in the metadata.

mod hints;

use std::net::SocketAddr;

use model::{
    ServiceName,
    fleet::{Fleet, Refusal, Rejection},
    output::redact,
};
use serde_json::Value;
use tonic::{Code, Status, metadata::MetadataValue};

pub use self::hints::second_application_hint;
use crate::{convert::Invalid, exit::Exit, responses::Stale};

/// Metadata key of the command line's exit code.
pub const EXIT_KEY: &str = "deployinator-exit";
/// Metadata key of the suggested next step. ASCII only.
pub const NEXT_KEY: &str = "deployinator-next";

/// Metadata key of a refusal's stable code, such as `below_floor`.
pub const CODE_KEY: &str = "deployinator-code";
/// Metadata key of a refusal's fields, as JSON.
pub const FIELDS_KEY: &str = "deployinator-fields-bin";
/// Metadata key that marks an unknown result: a leader may have accepted the request, but its
/// response was lost.
pub const RESULT_UNKNOWN_KEY: &str = "deployinator-unsure";
/// Metadata key of the address of an agent that accepts the call without a signature.
pub const REDIRECT_KEY: &str = "deployinator-ask";

pub(crate) const NO_QUORUM: &str = "no quorum";
/// Starts the refusal of a change that found no leader and no majority.
pub const NO_MAJORITY: &str = "no majority of the voters is reachable";

/// The message is sent in a header. Clients accept 16 KiB of headers, and percent-encoding triples
/// each non-ASCII byte.
const TEXT_LIMIT_BYTES: usize = 4096;
const FIELDS_LIMIT_BYTES: usize = 1024;

fn truncated(mut text: String) -> String {
    if text.len() > TEXT_LIMIT_BYTES {
        text.truncate(text.floor_char_boundary(TEXT_LIMIT_BYTES));
        text.push('…');
    }
    text
}

/// Builds a refusal with an exit code and an optional next step.
#[must_use]
pub fn status(code: Code, exit: Exit, text: impl Into<String>, next: Option<&str>) -> Status {
    let mut status = Status::new(code, truncated(redact(&text.into()).into_owned()));
    let metadata = status.metadata_mut();
    metadata.insert(EXIT_KEY, MetadataValue::from(u32::from(exit.code())));
    let ascii: Option<String> = next.map(|next| {
        redact(next).chars().map(|c| if matches!(c, ' '..='~') { c } else { '?' }).collect()
    });
    if let Some(Ok(next)) = ascii.map(|ascii| ascii.parse()) {
        metadata.insert(NEXT_KEY, next);
    }
    status
}

/// The advice for a host that runs although `recover --lost` has removed it.
#[must_use]
pub fn lost_host_hint(host: &str) -> String {
    format!("power it off; or if you trust it, take it back: `deployinator recover USER@{host}`")
}

/// The suggested next step when no majority of the voters is reachable.
#[must_use]
pub fn no_quorum_hint(missing: &[String]) -> String {
    if missing.is_empty() {
        return "retry in a few seconds: the voters may be electing a leader".into();
    }
    format!(
        "if this lasts more than a few seconds, start the agents on {}. If those hosts are permanently \
         lost and powered off, or have lost their log, preview a recovery: `deployinator cluster recover --lost {} --reason WHY --dry-run`",
        missing.join(", "),
        missing.join(" ")
    )
}

/// No majority of the voters is reachable: `UNAVAILABLE`, exit code 69.
#[must_use]
pub fn no_quorum(stale: &Stale) -> Status {
    let text = format!("{NO_QUORUM}: {}", stale.reason);
    status(Code::Unavailable, Exit::Unavailable, text, Some(&stale.hint()))
}

/// The agent has not replicated the requested rollout yet: `OUT_OF_RANGE`, exit code 69.
#[must_use]
pub fn lagging(text: impl Into<String>) -> Status {
    status(Code::OutOfRange, Exit::Unavailable, text, Some("retry, or use another agent"))
}

/// A leader may have accepted the request, but its response was lost: `UNAVAILABLE`, exit code 69.
#[must_use]
pub fn answer_lost(text: impl Into<String>) -> Status {
    let next = "a push is safe to repeat; for other commands, check the result first: `deployinator events`";
    let mut status = status(Code::Unavailable, Exit::Unavailable, text, Some(next));
    status.metadata_mut().insert(RESULT_UNKNOWN_KEY, MetadataValue::from_static("1"));
    status
}

/// Whether the request may still take effect.
#[must_use]
pub fn is_result_unknown(status: &Status) -> bool {
    status.metadata().contains_key(RESULT_UNKNOWN_KEY)
}

/// The caller is not authenticated: `UNAUTHENTICATED`. Another agent may accept it while the fleet
/// is migrating to TLS.
#[must_use]
pub fn unauthenticated(text: impl Into<String>, next: &str) -> Status {
    status(Code::Unauthenticated, Exit::Rejected, text, Some(next))
}

/// A refusal that does not come from the fleet machine, such as for a source that is not a release.
#[must_use]
pub fn rejected(text: impl Into<String>, next: Option<&str>) -> Status {
    status(Code::FailedPrecondition, Exit::Rejected, text, next)
}

/// Adds the address of the agent that the client should call instead.
#[must_use]
pub fn with_redirect(agent: SocketAddr, mut status: Status) -> Status {
    if let Ok(address) = agent.to_string().parse() {
        status.metadata_mut().insert(REDIRECT_KEY, address);
    }
    status
}

impl From<Invalid> for Status {
    fn from(invalid: Invalid) -> Self {
        status(Code::InvalidArgument, Exit::Rejected, invalid.to_string(), None)
    }
}

/// Converts a refusal from the fleet machine.
#[must_use]
pub fn refused(refusal: &Refusal) -> Status {
    to_status(refusal, None, &[])
}

/// Like [`refused`], but names `service` in the suggested next step.
#[must_use]
pub fn refused_for_service(service: &ServiceName, refusal: &Refusal) -> Status {
    to_status(refusal, Some(service), &[])
}

/// Like [`refused_for_service`], for a request whose next step may be a rollback.
#[must_use]
pub fn refused_in_fleet(fleet: &Fleet, service: &ServiceName, refusal: &Refusal) -> Status {
    let release = match refusal {
        Refusal::Rejected(Rejection::ReleaseInUse { release, .. }) => Some(release),
        _ => None,
    };
    to_status(refusal, Some(service), &fleet.rollback_group(service, release))
}

fn to_status(refusal: &Refusal, service: Option<&ServiceName>, group: &[ServiceName]) -> Status {
    if matches!(refusal, Refusal::UnknownService { service, .. } if service.is_system()) {
        let next = "add a [system] table to the hosts' configuration, and restart their agents; the fleet needs level 3";
        return status(
            Code::NotFound,
            Exit::Rejected,
            "no host takes system releases".to_owned(),
            Some(next),
        );
    }
    let code = match refusal {
        Refusal::UnknownService { .. } | Refusal::UnknownHost { .. } => Code::NotFound,
        _ if refusal.is_denial() => Code::PermissionDenied,
        Refusal::ReasonMissing => Code::InvalidArgument,
        Refusal::Outdated { .. } => Code::Aborted,
        _ => Code::FailedPrecondition,
    };
    with_code(
        refusal,
        status(
            code,
            Exit::Rejected,
            refusal.to_string(),
            hints::next_step(refusal, service, group).as_deref(),
        ),
    )
}

/// Adds the refusal's serialized variant name (`CODE_KEY`) and fields (`FIELDS_KEY`) to the
/// status's metadata.
fn with_code(refusal: &Refusal, mut status: Status) -> Status {
    let stored = match refusal {
        Refusal::Rejected(rejection) => serde_json::to_value(rejection),
        other => serde_json::to_value(other),
    };
    let (code, fields) = match stored.unwrap_or_default() {
        Value::Object(variant) => variant.into_iter().next().unwrap_or_default(),
        unit => (unit.as_str().unwrap_or_default().to_owned(), Value::Null),
    };
    if let Ok(code) = code.parse() {
        status.metadata_mut().insert(CODE_KEY, code);
    }
    let json = redact(&fields.to_string()).into_owned();
    if fields.is_object() && json.len() <= FIELDS_LIMIT_BYTES {
        status.metadata_mut().insert_bin(FIELDS_KEY, MetadataValue::from_bytes(json.as_bytes()));
    }
    status
}

/// The exit code in a status's metadata, if any.
#[must_use]
pub fn exit_of(status: &Status) -> Option<Exit> {
    let text = status.metadata().get(EXIT_KEY)?.to_str().ok()?;
    Exit::from_code(text.parse().ok()?)
}

/// The refusal's code. For an agent that sends none, the general code that its gRPC status implies.
#[must_use]
pub fn code_of(status: &Status) -> Option<&str> {
    match (status.metadata().get(CODE_KEY), status.code()) {
        (Some(code), _) => code.to_str().ok(),
        (None, Code::PermissionDenied) => Some("not_allowed"),
        (None, Code::FailedPrecondition) => Some("not_now"),
        (None, _) => None,
    }
}

/// The suggested next step in a status's metadata, if any.
#[must_use]
pub fn hint_of(status: &Status) -> Option<String> {
    Some(status.metadata().get(NEXT_KEY)?.to_str().ok()?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_has_a_code_and_fields() {
        let status = refused(
            &Rejection::SelfApproval { person: "Zoë".into(), rollout: model::RolloutId(7) }.into(),
        );
        assert_eq!(
            (status.code(), code_of(&status)),
            (Code::PermissionDenied, Some("self_approval"))
        );
        let fields = status.metadata().get_bin(FIELDS_KEY).unwrap().to_bytes().unwrap();
        assert_eq!(fields, r#"{"person":"Zoë","rollout":7}"#);
        assert_eq!(code_of(&refused(&Refusal::NothingBefore)), Some("nothing_before"));
    }

    #[test]
    fn refusal_includes_exit_code_and_next_step() {
        let release = "abc-web-2".parse().unwrap();
        let status =
            refused(&Refusal::Quarantined { release, reason: "exited with code 3".into() });
        assert_eq!(status.code(), Code::FailedPrecondition);
        assert_eq!(status.message(), "release abc-web-2 is quarantined: exited with code 3");
        assert_eq!(exit_of(&status), Some(Exit::Rejected));
        assert!(hint_of(&status).unwrap().contains("quarantine release abc-web-2"));
    }

    #[test]
    fn codes_distinguish_not_found_from_not_allowed() {
        let unknown = Refusal::UnknownService { service: "w".parse().unwrap(), declared: vec![] };
        assert_eq!(refused(&unknown).code(), Code::NotFound);
        assert_eq!(refused(&Refusal::ReasonMissing).code(), Code::InvalidArgument);
        let status =
            no_quorum(&Stale { reason: "h2 and h3 do not answer".into(), missing: vec![] });
        assert_eq!((status.code(), exit_of(&status)), (Code::Unavailable, Some(Exit::Unavailable)));
        assert_eq!(status.message(), "no quorum: h2 and h3 do not answer");
    }

    #[test]
    fn non_ascii_next_step_is_sanitised() {
        let status = rejected("no", Some("look at ü"));
        assert_eq!(hint_of(&status).as_deref(), Some("look at ?"));
    }
}
