//! `stop` and `start`: take a whole service out of service, and bring it back.

use api::{
    Exit, Operation,
    v1::{HostPhase, HostStatus, ServiceRequest, StatusResponse},
};
use model::ServiceName;

use super::{
    Context, confirm, operator,
    waiting::{self, Goal, Pending},
};
use crate::{
    args::{Start, Stop, WaitFor},
    failure::Failure,
    render::{self, Done},
};

pub(super) async fn stop(context: &mut Context, args: Stop) -> Result<u8, Failure> {
    let service = context.service(args.which.name()).await?;
    if !args.word.yes {
        confirm_stop(context, &service).await?;
    }
    let request = ServiceRequest { service: service.to_string(), by: Some(args.word.operator().into()) };
    let revision = context.client.operate(Operation::Stop(request)).await?;
    let done = Done::of("stop", service.clone(), revision)
        .says(format!("{service} is draining and stopping on all hosts, and stays stopped"))
        .next(format!("to start it again: `deployinator start {service}`"));
    let hosts = context.look(&service).await.map(|now| now.hosts).unwrap_or_default();
    let silent = hosts.iter().filter(|host| host.silent_ms.is_some());
    let done = silent.fold(done, |done, host| {
        done.says(format!("{} is silent, and may keep running it until its agent is reachable", host.host))
    });
    context.printer.done(&done);
    wait(context, service, &args.wait, Goal::Out).await
}

async fn confirm_stop(context: &Context, service: &ServiceName) -> Result<(), Failure> {
    let status = context.client.status(Some(service)).await?;
    let hosts = status.service(service.as_str()).map_or(0, |found| found.hosts.len());
    let what = format!("stop {service}");
    let effect = format!("{what}: this stops it on all of its hosts ({hosts}), so it serves no requests");
    if !confirm::can_ask() {
        return Err(Failure::new(Exit::Usage, effect, Some("add --yes to confirm")));
    }
    render::warn(&effect);
    confirm::ask(&what)
}

pub(super) async fn start(context: &mut Context, args: Start) -> Result<u8, Failure> {
    let service = context.service(args.which.name()).await?;
    let was_running = context.look(&service).await.is_some_and(|before| before.stopped.is_none());
    let request = ServiceRequest { service: service.to_string(), by: Some(operator(args.by).into()) };
    let revision = context.client.operate(Operation::Start(request)).await?;
    let text = if was_running { "was not stopped" } else { "is starting on all hosts that are not drained" };
    let done = Done::of("start", service.clone(), revision)
        .says(format!("{service} {text}"))
        .next(format!("check its hosts: `deployinator status {service}`"));
    context.printer.done(&done);
    wait(context, service, &args.wait, Goal::In).await
}

async fn wait(
    context: &mut Context,
    service: ServiceName,
    wait: &WaitFor,
    goal: Goal,
) -> Result<u8, Failure> {
    if wait.wait {
        waiting::until(context, service.as_str(), wait.timeout, |status| pending(status, &service, goal))
            .await?;
        context.printer.reached(None, &[service], if goal == Goal::Out { "stopped" } else { "in service" });
    }
    Ok(0)
}

fn pending(status: &StatusResponse, name: &ServiceName, goal: Goal) -> Result<Vec<Pending>, Failure> {
    let Some(service) = status.service(name.as_str()) else {
        return Err(Failure::new(Exit::Failed, format!("wait for {name}: no host declares it"), None));
    };
    if service.stopped.is_some() != (goal == Goal::Out) {
        return Err(waiting::reversed(name.as_str(), name.as_str()));
    }
    let takes_part =
        |host: &&HostStatus| goal == Goal::Out || (host.parked.is_none() && host.excluded.is_none());
    let hosts: Vec<&HostStatus> = service.hosts.iter().filter(takes_part).collect();
    let why = match hosts.iter().find(|host| host.phase() == Some(HostPhase::Stuck)) {
        Some(stuck) if goal == Goal::In => format!("it fails to start on {}", stuck.host),
        None if goal == Goal::In && hosts.is_empty() => {
            "all of its hosts are drained, excluded or removed".to_owned()
        }
        _ => return Ok(hosts.into_iter().filter_map(|host| goal.pending(service, host)).collect()),
    };
    Err(Failure::new(
        Exit::Failed,
        format!("wait for {name}: {why}"),
        Some(&format!("see why: `deployinator status {name}`")),
    ))
}
