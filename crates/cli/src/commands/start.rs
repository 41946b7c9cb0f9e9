//! `start`: starts a stopped service.

use api::{
    Operation,
    v1::{ServiceRequest, ServiceStatus},
};
use model::{ServiceName, advice::Rollback};

use super::{
    Context, operator,
    shared::{
        application::for_each,
        confirm,
        wait::{Goal, wait_for_service},
    },
};
use crate::{args::Start, failure::Failure, render::Done};

/// A service's state before the command.
#[derive(Clone, Copy)]
enum State {
    Stopped,
    Running,
    Undeployed,
}

pub(super) async fn run(context: &mut Context, args: Start) -> Result<u8, Failure> {
    let services = context.select_defined(&args.service_arg).await?;
    let mut running = Vec::new();
    let mut undeployed = Vec::new();
    let statuses = context.service_statuses(&services).await?;
    for service in &services {
        let Some(before) = statuses.iter().find(|it| it.service == service.as_str()) else {
            continue;
        };
        running.extend(before.stopped.is_none().then(|| service.clone()));
        undeployed.extend(has_no_release(before).then(|| service.clone()));
        let Some(effect) = effect_after_restore(before) else { continue };
        let rollback = Rollback::of(context.client.status(None).await?.rollback_group(before));
        context.printer.notice(&format!(
            "the database was restored, and this {effect}. To keep the restored schema, use `{rollback}` instead"
        ));
        if !args.yes && (confirm::can_prompt() || confirm::is_strict()) {
            confirm::prompt(&format!("start {service}"))?;
        }
    }
    for_each(&services, async |service| {
        let state = if undeployed.contains(&service) {
            State::Undeployed
        } else if running.contains(&service) {
            State::Running
        } else {
            State::Stopped
        };
        start(context, &service, state, &args).await
    })
    .await?;
    for_each(&services, async |service| {
        if undeployed.contains(&service) {
            return Ok(0);
        }
        wait_for_service(context, service, &args.wait, Goal::In).await
    })
    .await
}

async fn start(
    context: &mut Context,
    service: &ServiceName,
    state: State,
    args: &Start,
) -> Result<u8, Failure> {
    let request =
        ServiceRequest { service: service.to_string(), by: Some(operator(args.by.clone()).into()) };
    let revision = context.client.operate(Operation::Start(request)).await?;
    let check = format!("check its hosts: `deployinator status {service}`");
    let (text, next) = match state {
        State::Stopped => ("is starting on all hosts that are not drained", check),
        State::Running => ("was not stopped", check),
        State::Undeployed => (
            "has no release yet, so nothing starts",
            format!("push one: `deployinator push RELEASE {service} --wait`"),
        ),
    };
    let done = Done::for_service("start", service.clone(), revision)
        .line(format!("{service} {text}"))
        .next(next);
    context.printer.done(&done);
    Ok(0)
}

fn has_no_release(status: &ServiceStatus) -> bool {
    status.completed.is_none()
        && status.active.is_none()
        && status.hosts.iter().all(|host| host.current.is_none())
}

fn effect_after_restore(status: &ServiceStatus) -> Option<String> {
    let release = status
        .completed
        .as_ref()
        .filter(|_| status.stopped.is_some() && status.active.is_none())?;
    if release.migrates && status.migrations.iter().all(|known| known.release != release.id) {
        return Some(format!("runs the migration of {} on it again", release.id));
    }
    status.is_ahead_of_database().then(|| format!("would start {}, which is newer", release.id))
}
