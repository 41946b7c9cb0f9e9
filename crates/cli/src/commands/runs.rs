//! `runs`: lists and stops commands started by `run`, and prints their output.

use api::{Client, Exit, v1};
use model::{HostId, ServiceName};

use super::{
    Context,
    shared::{
        application,
        run_console::{self, Masking, exit_code},
        run_hosts::{self, Hosts, host_of},
    },
};
use crate::{args::Runs, failure::Failure, render};

pub(super) async fn run(context: &mut Context, mut args: Runs) -> Result<u8, Failure> {
    if let Runs::Logs { run, service_arg, .. } = &mut args
        && host_of(run).is_err()
    {
        let (service, latest) = latest_run(context, service_arg.name(), run).await?;
        service_arg.service = Some(service);
        *run = latest;
    }

    let (Runs::List { service_arg, .. }
    | Runs::Logs { service_arg, .. }
    | Runs::Stop { service_arg, .. }) = &args;
    let has_host = |service: &v1::ServiceStatus| match &args {
        Runs::List { host: Some(host), .. } => service.host(host.as_str()).is_some(),
        Runs::List { host: None, .. } => true,
        Runs::Logs { run, .. } | Runs::Stop { run, .. } => {
            host_of(run).is_ok_and(|host| service.host(host).is_some())
        }
    };
    let services = context.services_where(service_arg.name(), has_host).await?;
    match args {
        Runs::List { host, .. } => list(context, &services, host).await,
        Runs::Logs { run, follow, mask, .. } => {
            let (service, client) = find(context, &services, &run).await?;
            let request =
                v1::ListRunsRequest { service: service.to_string(), with_not_started: true };
            let runs = client.list_runs(request).await;
            // If the list fails, assume a job, and let the read report any lasting error.
            let is_command = runs.iter().flatten().any(|it| it.run == run && it.job.is_empty());
            let masking = Masking::choose(mask, !is_command);

            let mask = masking != Masking::Off;
            let request = v1::ReadRunRequest { service: service.to_string(), run, follow, mask };
            let mut output = client.read_run(request).await.map_err(run_hosts::failure)?;
            exit_code(&run_console::print_until_closed(&mut output, &service, masking).await?)
        }
        Runs::Stop { run, .. } => {
            let (service, client) = find(context, &services, &run).await?;
            let request = v1::StopRunRequest { service: service.to_string(), run };
            context
                .printer
                .run_stopped(&client.stop_run(request).await.map_err(run_hosts::failure)?);
            Ok(0)
        }
    }
}

/// The service that has the job, and the id of the job's current or last run.
async fn latest_run(
    context: &Context,
    named: Option<ServiceName>,
    job: &str,
) -> Result<(ServiceName, String), Failure> {
    let mut status = context.client.status(named.as_ref()).await?;
    if named.is_none() {
        application::keep_project(&mut status);
    }
    let runs = status.services.iter().filter_map(|service| {
        let job = service.jobs.iter().find(|it| it.job == job)?;
        let current = job.lock.as_ref().filter(|lock| lock.started).map(|lock| &lock.run);
        let run = current.or(job.last.as_ref().map(|last| &last.run));
        Some((service.service.parse::<ServiceName>().ok()?, run))
    });

    let (text, next) = match &runs.collect::<Vec<_>>()[..] {
        [(service, Some(run))] => return Ok((service.clone(), (*run).clone())),
        [_] => (
            format!("the job {job} has not run yet"),
            "see when it is due: `deployinator status --all`",
        ),
        [] => (
            format!("{job:?} is not a run's id or a job's name"),
            "`deployinator runs list` shows both",
        ),
        _ => (format!("several services have a job {job}"), "name one with --service"),
    };
    Err(Failure::usage(text, next))
}

/// The service that has the run, and a client for the run's host.
async fn find(
    context: &Context,
    services: &[ServiceName],
    run: &str,
) -> Result<(ServiceName, Client), Failure> {
    let client = Hosts::new(&context.client, &services[0]).await?.client(host_of(run)?).await?;
    for service in &services[1..] {
        let runs = client
            .list_runs(v1::ListRunsRequest { service: service.to_string(), with_not_started: true })
            .await;
        // A service that refuses `run` has no runs.
        if runs.unwrap_or_default().iter().any(|found| found.run == run) {
            return Ok((service.clone(), client));
        }
    }
    Ok((services[0].clone(), client))
}

async fn list(
    context: &mut Context,
    services: &[ServiceName],
    only: Option<HostId>,
) -> Result<u8, Failure> {
    let mut runs = Vec::new();
    let mut missing = Vec::new();
    for service in services {
        let mut hosts = Hosts::new(&context.client, service).await?;
        let names = match &only {
            Some(host) => vec![host.to_string()],
            None => hosts.names().await?,
        };
        for host in names {
            let request =
                v1::ListRunsRequest { service: service.to_string(), with_not_started: true };
            match hosts.client(&host).await?.list_runs(request).await {
                Ok(found) => runs.extend(found),
                Err(_) if missing.contains(&host) => (),
                Err(error) if error.exit() == Exit::Unavailable => {
                    render::warn(&format!("{host}: {error}"));
                    missing.push(host);
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
    runs.sort_by_key(|run| std::cmp::Reverse(run.began_ms));
    context.printer.runs(&runs, &missing);
    Ok(super::stale_exit_code(!missing.is_empty()))
}
