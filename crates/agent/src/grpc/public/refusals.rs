//! Errors for callers, other than the refusals of the fleet state machine.

use api::{Stale, exit::Exit, refusal};
use model::{
    Revision, RolloutId, ServiceName,
    fleet::{Fleet, Mutation, Refusal, Request},
    forming::{self, FormingHold},
};
use tonic::{Code, Status};

pub(crate) fn no_such_rollout(service: &ServiceName, rollout: RolloutId) -> Status {
    let text = format!("{service} has no rollout {rollout}, or it was dropped from the history");
    let hint = format!("`deployinator history --service {service}` lists the retained rollouts");
    refusal::status(Code::NotFound, Exit::Rejected, text, Some(&hint))
}

/// This agent's replica has not reached the required revision. `stale` is set if the cause is an
/// unreachable leader.
pub(crate) fn behind(current: Revision, required: Revision, stale: Option<&Stale>) -> Status {
    let why = stale.map(|stale| format!(": {}", stale.reason)).unwrap_or_default();
    refusal::lagging(format!(
        "this agent is at revision {}, and has not reached {} yet{why}",
        current.0, required.0
    ))
}

/// A proposal did not reach a leader in time.
pub(crate) fn no_quorum(last_error: &str, stale: &Stale) -> Status {
    if stale.host_ahead().is_some() || stale.is_election() || stale.renewal_hint().is_some() {
        return refusal::no_quorum(stale);
    }
    let text =
        format!("{}{} (last error: {last_error})", refusal::NO_MAJORITY, missing_suffix(stale));
    let hint = refusal::no_quorum_hint(&stale.missing);
    refusal::status(Code::Unavailable, Exit::Unavailable, text, Some(&hint))
}

/// A leader may have accepted a proposal, but its response was lost.
pub(crate) fn answer_lost(last_error: &str, stale: &Stale) -> Status {
    refusal::answer_lost(format!(
        "the request reached a leader, but its commit was not confirmed; it may still take effect{} (last error: {last_error})",
        missing_suffix(stale)
    ))
}

fn missing_suffix(stale: &Stale) -> String {
    if let Some(hint) = stale.renewal_hint() {
        format!("; {}: {hint}", stale.reason)
    } else if stale.missing.is_empty() {
        String::new()
    } else {
        format!("; no answer from {}", stale.missing.join(", "))
    }
}

/// The cluster has not formed yet.
pub(crate) fn not_formed(holds: &[FormingHold]) -> Status {
    let why: Vec<String> = forming::format_holds(holds).into_iter().map(|(text, _)| text).collect();
    let why = if why.is_empty() { "the cluster is forming".to_owned() } else { why.join("; ") };
    not_formed_because(holds, &why)
}

/// Like [`not_formed`], with a custom reason.
pub(crate) fn not_formed_because(holds: &[FormingHold], why: &str) -> Status {
    let hint = match holds.first() {
        Some(first) => format!("forming continues when {}", api::render_advice(&first.ends_when())),
        None => "wait; this agent's log shows its progress".to_owned(),
    };
    let text = format!("this agent is not in a cluster yet: {why}");
    refusal::status(Code::Unavailable, Exit::Unavailable, text, Some(&hint))
}

/// A joint push is refused if any of its services has quarantined the release, and only that one
/// can lift it.
pub(super) fn for_mutation(fleet: &Fleet, mutation: &Mutation, refused: &Refusal) -> Status {
    let Mutation::Request { service, request, .. } = mutation else {
        return refusal::refused(refused);
    };
    let Refusal::Quarantined { release, .. } = refused else {
        return refusal::refused_in_fleet(fleet, service, refused);
    };

    let partners = match request {
        Request::Push { options, .. } => options.also.as_slice(),
        Request::Revert(revert) => revert.also.as_slice(),
        _ => &[],
    };
    let has_quarantined = |name: &&ServiceName| {
        fleet.services.get(*name).is_some_and(|it| it.quarantine().contains_key(release))
    };
    // A rollback also moves the services that were pushed with the named ones.
    let holder =
        [service].into_iter().chain(partners).chain(fleet.services.keys()).find(has_quarantined);
    refusal::refused_for_service(holder.unwrap_or(service), refused)
}
