//! `stop`: drains and stops a service on all hosts.

use api::{Operation, v1::ServiceRequest};
use model::ServiceName;

use super::{
    Context,
    shared::{
        application::for_each,
        confirm,
        wait::{Goal, pending_jobs, wait_for_service},
    },
};
use crate::{
    args::Stop,
    failure::Failure,
    render::{self, Done},
};

pub(super) async fn run(context: &mut Context, args: Stop) -> Result<u8, Failure> {
    let services = context.select(&args.service_arg, |_| true).await?;
    if !args.confirmation.yes {
        confirm_stop(context, &services).await?;
    }
    for_each(&services, async |service| stop(context, service, &args).await).await?;
    for_each(&services, async |service| {
        wait_for_service(context, service, &args.wait, Goal::Out).await
    })
    .await
}

async fn stop(context: &mut Context, service: ServiceName, args: &Stop) -> Result<u8, Failure> {
    let request = ServiceRequest {
        service: service.to_string(),
        by: Some(args.confirmation.operator().into()),
    };
    let revision = context.client.operate(Operation::Stop(request)).await?;
    let status = context.try_status(&service).await.unwrap_or_default();
    let next = match status.active.is_some() || status.is_ahead_of_database() {
        true => format!("for the next step, see `deployinator status {service}`"),
        false if status.database.as_ref().is_some_and(|database| !database.backups.is_empty()) => {
            format!(
                "to start it again: `deployinator start {service}`. After a database restore, record it before you start; \
             `deployinator schema show {service}` lists the ids for `deployinator schema set --backup N --service {service} --reason WHY`"
            )
        }
        false => format!("to start it again: `deployinator start {service}`"),
    };
    let done = Done::for_service("stop", service.clone(), revision)
        .line(format!("{service} is draining and stopping on all hosts, and stays stopped"))
        .next(next);

    let silent = status.hosts.iter().filter(|host| host.silent_ms.is_some());
    let done = silent.fold(done, |done, host| {
        done.line(format!(
            "{} is unreachable, and may keep running it until its agent is reachable",
            host.host
        ))
    });
    let jobs = pending_jobs(&status).filter(|_| !args.wait.wait);
    let done = jobs.fold(done, |done, job| done.line(format!("{}: {}", job.host, job.why)));
    context.printer.done(&done);
    Ok(0)
}

async fn confirm_stop(context: &Context, services: &[ServiceName]) -> Result<(), Failure> {
    let action = format!("stop {}", model::secrets::list(services));
    let effect = if let [service] = services {
        let status = context.client.status(Some(service)).await?;
        let hosts = status.service(service.as_str()).map_or(0, |found| found.hosts.len());
        format!("{action}: this stops it on all of its hosts ({hosts}), so it serves no requests")
    } else {
        format!("{action}: this stops them on all of their hosts, so they serve no requests")
    };
    if !confirm::can_prompt() {
        return Err(Failure::usage(effect, "add --yes to confirm"));
    }
    render::warn(&effect);
    confirm::prompt(&action)
}
