//! The result of a rollback that has aborted a push, and has nothing to undo in the named services.

use std::collections::BTreeSet;

use api::{
    Exit, MaybeStale as _,
    v1::{Cursor, Ended, Outcome, PushResponse, ServiceStatus},
};
use model::{Revision, RolloutId, ServiceName};

use super::Snapshot;
use crate::{
    args::Wait,
    commands::{
        Context,
        shared::{
            follow::IfDown,
            lookup,
            wait::{self, Pending},
        },
    },
    failure::Failure,
    render::short,
};

/// The undo of the push in its other services, with those services.
pub(super) async fn find_undo(
    context: &Context,
    snapshot: &Snapshot,
    push: &PushResponse,
) -> Result<Option<(Vec<ServiceName>, PushResponse)>, Failure> {
    let id = RolloutId(push.rollout);
    let mut known = snapshot.services.iter().flat_map(|(_, history)| &history.rollouts);
    let Some(aborted) = known.find(|rollout| rollout.id == id.0) else { return Ok(None) };

    let mut services = Vec::new();
    let mut started = None;
    for name in &aborted.joint {
        let name: ServiceName = name.parse().map_err(|error| lookup::invalid_id(&error))?;
        let history = context.client.history(&name, 0).await;
        let history = history.map_err(|error| unknown_result(id, &error.to_string()))?;
        if let Some(stale) = history.why_stale() {
            return Err(unknown_result(id, &stale.reason));
        }

        let undo = history.rollouts.into_iter().find(|it| it.is_undo() && it.watched_id() == id);
        let Some(undo) = undo else { continue };
        services.push(name);
        started.get_or_insert(PushResponse {
            rollout: undo.id,
            release: undo.target,
            after: Some(Cursor::end_of(Revision(undo.id.saturating_sub(1)))),
            ..PushResponse::default()
        });
    }
    Ok(started.map(|started| (services, started)))
}

/// Says that the push was cancelled, and which releases still run.
pub(super) async fn report_cancelled(
    context: &mut Context,
    services: &[ServiceName],
    push: &PushResponse,
    wait: &Wait,
    if_down: IfDown,
) -> Result<u8, Failure> {
    let id = RolloutId(push.rollout);
    let waits = wait.until().is_some();
    if context.json {
        context.printer.rollout_started(services, push, waits);
    }
    context.printer.progress(&format!("cancelled {id} before it changed a host"));

    if waits {
        wait::until(context, services[0].as_str(), wait.timeout, |status| {
            let mut pending = Vec::new();
            for service in services.iter().filter_map(|name| status.service(name.as_str())) {
                pending.extend(returning_hosts(service)?);
            }
            Ok(pending)
        })
        .await?;
    }

    let statuses = match context.service_statuses(services).await {
        Err(failure) if waits => return Err(unknown_result(id, &failure.text)),
        statuses => statuses.unwrap_or_default(),
    };
    let mut results = Vec::new();
    for service in &statuses {
        let running = service.hosts.iter().flat_map(|host| &host.current);
        let running = Vec::from_iter(BTreeSet::from_iter(running.map(|it| short(&it.id))));
        let result = match &running[..] {
            [] => format!("{} runs no release", service.service),
            // A host that a superseded push has changed may still be on its way back.
            [release] if service.completed.as_ref().is_some_and(|it| short(&it.id) == *release) => {
                format!("{} stays on {}", service.service, service.version())
            }
            _ => format!("{} runs {}", service.service, running.join(" and ")),
        };
        context.printer.progress(&result);
        context.printer.warn_of_excluded_hosts(service);
        results.push(result);
    }
    let can_go_back = statuses.iter().any(|service| service.rollback_target.is_some());
    let next = if can_go_back { "to leave that release too, roll back again" } else { "" };
    if can_go_back {
        context.printer.progress(&format!("  next: {next}"));
    }
    if_down.check(statuses.iter())?;

    if context.json && waits {
        context.printer.json_cancelled(&Ended {
            rollout: id.0,
            outcome: Outcome::Aborted.into(),
            reason: results.join("; "),
            next: next.to_owned(),
            ..Ended::default()
        });
    }
    Ok(Exit::Done.code())
}

/// The hosts that a superseded push has changed. They go back without a rollout.
fn returning_hosts(service: &ServiceStatus) -> Result<Vec<Pending>, Failure> {
    let Some(completed) = &service.completed else { return Ok(Vec::new()) };
    if service.mixed || service.active.is_some() || service.stopped.is_some() {
        return Ok(Vec::new());
    }

    let name = &service.service;
    let mut pending = Vec::new();
    for host in service.hosts.iter().filter(|it| it.is_included() && it.silent_ms.is_none()) {
        let has_other = host.current.as_ref().is_some_and(|current| current.id != completed.id);
        if has_other || host.change.is_some() {
            let why = format!("returning to {}", short(&completed.id));
            pending.push(Pending { host: host.host.clone(), service: name.clone(), why });
        }
    }

    let blocker = service.holds.iter().find(|hold| {
        hold.needs_person == Some(true)
            && pending.iter().any(|it| hold.host.as_ref().is_none_or(|host| *host == it.host))
    });
    if let Some(hold) = blocker {
        let text = format!("roll back {name}: not all hosts run {}: {}", completed.id, hold.text);
        let next = format!("see what to do: `deployinator status {name}`");
        return Err(Failure::new(Exit::Halted, text, Some(&next)));
    }
    Ok(pending)
}

fn unknown_result(push: RolloutId, cause: &str) -> Failure {
    let text = format!("{push} was aborted, but the result is unknown: {cause}");
    let next = "a retry could go back a second release, so check first: `deployinator status`";
    Failure::unavailable(text, next)
}
