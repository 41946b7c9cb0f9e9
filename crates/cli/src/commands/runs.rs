//! `runs`: lists and stops commands started by `run`, and prints their output.

use api::{Exit, v1};
use model::{HostId, ServiceName};

use super::{
    Context,
    shared::{
        run_console::{self, exit_code},
        run_hosts::{self, Hosts},
    },
};
use crate::{args::Runs, failure::Failure, render};

pub(super) async fn run(context: &mut Context, args: Runs) -> Result<u8, Failure> {
    let (Runs::List { service_arg, .. } | Runs::Logs { service_arg, .. } | Runs::Stop { service_arg, .. }) =
        &args;
    let service = context.service(service_arg.clone().name()).await?;
    let mut hosts = Hosts::new(&context.client, &service).await?;
    match args {
        Runs::List { host, .. } => list(context, hosts, &service, host).await,
        Runs::Logs { run, follow, .. } => {
            let client = hosts.client(host_of(&run)?).await?;
            let request = v1::ReadRunRequest { service: service.to_string(), run, follow };
            let mut output = client.read_run(request).await.map_err(run_hosts::failure)?;
            exit_code(&run_console::print_while_read(&mut output, &service).await?)
        }
        Runs::Stop { run, .. } => {
            let client = hosts.client(host_of(&run)?).await?;
            let request = v1::StopRunRequest { service: service.to_string(), run };
            context.printer.run_stopped(&client.stop_run(request).await.map_err(run_hosts::failure)?);
            Ok(0)
        }
    }
}

async fn list(
    context: &mut Context,
    mut hosts: Hosts,
    service: &ServiceName,
    only: Option<HostId>,
) -> Result<u8, Failure> {
    let names = match only {
        Some(host) => vec![host.to_string()],
        None => hosts.names().await?,
    };
    let (mut runs, mut missing) = (Vec::new(), Vec::new());
    for host in names {
        match hosts.client(&host).await?.list_runs(v1::ListRunsRequest { service: service.to_string() }).await
        {
            Ok(found) => runs.extend(found),
            Err(error) if error.exit() == Exit::Unavailable => {
                render::warn(&format!("{host}: {error}"));
                missing.push(host);
            }
            Err(error) => return Err(error.into()),
        }
    }
    runs.sort_by_key(|run| std::cmp::Reverse(run.began_ms));
    context.printer.runs(&runs, &missing);
    Ok(super::stale_exit_code(!missing.is_empty()))
}

fn host_of(run: &str) -> Result<&str, Failure> {
    let invalid = || {
        Failure::new(
            Exit::Usage,
            format!("{run:?} is not a run's id"),
            Some("`deployinator runs list` shows the ids"),
        )
    };
    run.rsplit_once('.').map(|(host, _)| host).ok_or_else(invalid)
}
