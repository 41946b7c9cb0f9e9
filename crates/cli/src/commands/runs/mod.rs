//! `runs`: lists and stops commands started by `run`, and prints their output.

mod console;
mod hosts;

use api::{Exit, v1};
use model::{HostId, ServiceName};
use tokio::sync::mpsc;

use self::hosts::Hosts;
use super::Context;
use crate::{
    args::{Run, Runs},
    failure::Failure,
    render,
};

const QUEUED_CHUNKS: usize = 4;

pub(super) async fn start(context: &mut Context, args: Run) -> Result<u8, Failure> {
    let service = context.service(args.which.name()).await?;
    let mut hosts = Hosts::new(&context.client, &service).await?;
    let host = match args.host {
        Some(host) => host.to_string(),
        None => hosts.choose().await?,
    };
    let client = hosts.client(&host).await?;
    let terminal = console::window().filter(|_| !args.detach && !args.no_tty);
    let start = v1::RunStart {
        service: service.to_string(),
        host,
        command: args.words.iter().flat_map(|word| word.bytes().chain([0])).collect(),
        detach: args.detach,
        terminal,
        term: terminal.and_then(|_| std::env::var("TERM").ok()).unwrap_or_default(),
    };
    let (input, queued) = mpsc::channel(QUEUED_CHUNKS);
    let mut output = client.run(start, queued).await.map_err(hosts::failure)?;
    let started = console::print_until_status(&mut output, &service).await?;
    if args.detach {
        context.printer.run_detached(&started);
        return Ok(0);
    }
    let printing = console::print_until_status(&mut output, &service);
    exit_code(&console::attach(printing, input, terminal.is_some()).await?)
}

pub(super) async fn manage(context: &mut Context, args: Runs) -> Result<u8, Failure> {
    let (Runs::List { which, .. } | Runs::Logs { which, .. } | Runs::Stop { which, .. }) = &args;
    let service = context.service(which.clone().name()).await?;
    let mut hosts = Hosts::new(&context.client, &service).await?;
    match args {
        Runs::List { host, .. } => list(context, hosts, &service, host).await,
        Runs::Logs { run, follow, .. } => {
            let client = hosts.client(host_of(&run)?).await?;
            let request = v1::ReadRunRequest { service: service.to_string(), run, follow };
            let mut output = client.read_run(request).await.map_err(hosts::failure)?;
            exit_code(&console::print_until_status(&mut output, &service).await?)
        }
        Runs::Stop { run, .. } => {
            let client = hosts.client(host_of(&run)?).await?;
            let request = v1::StopRunRequest { service: service.to_string(), run };
            context.printer.run_stopped(&client.stop_run(request).await.map_err(hosts::failure)?);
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
        None => hosts.all().await?.iter().map(|it| it.host.clone()).collect(),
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
    Ok(super::stale(!missing.is_empty()))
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

/// Returns 0 only if the command is known to have exited with 0 without being stopped.
fn exit_code(status: &v1::RunStatus) -> Result<u8, Failure> {
    let failure =
        |exit, text, next| Err(Failure::new(exit, format!("run {} {text}", status.run), Some(next)));
    let check = "check what it has done before you run it again";
    match status.exit_code {
        _ if status.running => failure(Exit::GaveUp, "is still running", "add --follow to wait for it"),
        _ if status.stopped => failure(Exit::Interrupted, "was stopped", check),
        Some(code) => Ok(u8::try_from(code).unwrap_or(u8::MAX)),
        None => failure(
            Exit::Unavailable,
            "has no recorded result: the host rebooted, its disk was full, or the keeper was killed",
            check,
        ),
    }
}
