//! The calls behind the `run` command, which runs an operator's command on a host. They are never
//! forwarded, so no other host can read the command's terminal or type into it.

mod masked_lines;
mod session;

use std::{io, time::Duration};

use api::{Call, refusal::rejected, v1};
use host::runs::{Command, RunError};
use model::ServiceName;
use ports::fault::Chain;
use supervisor::runs::{Mode, Run};
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};

use self::{
    masked_lines::MaskedLines,
    session::{Client, Session},
};
use super::{
    dispatch::{Dispatcher, Incoming},
    routing::Streamed,
};
use crate::services::{RunningService, logs::LocalLogs};

pub(super) const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_COMMAND_BYTES: usize = 64 << 10;
pub(super) const MAX_NAME_BYTES: usize = 256;

type Input = Streaming<v1::RunRequest>;
type Output = Response<Streamed<v1::RunResponse>>;

pub(super) async fn handle_run(
    dispatcher: &Dispatcher,
    request: Request<Input>,
) -> Result<Output, Status> {
    let (request, input) = split_start(request).await;
    let client = Client::of(Call::Run, &request);
    dispatcher
        .handle_for(
            Call::Run,
            request,
            |it| Some(&it.service),
            |it| start(dispatcher, it, input, client),
        )
        .await
}

pub(super) async fn handle_read(
    dispatcher: &Dispatcher,
    request: Request<v1::ReadRunRequest>,
) -> Result<Output, Status> {
    let client = Client::of(Call::ReadRun, &request);
    dispatcher
        .handle_for(
            Call::ReadRun,
            request,
            |it| Some(&it.service),
            |it| read(dispatcher, it, client),
        )
        .await
}

/// Reads the first message, which names the service to authorise. An invalid message is replaced
/// with an empty one, so that its refusal is audited.
async fn split_start(request: Request<Input>) -> (Request<v1::RunStart>, Input) {
    let (metadata, extensions, mut input) = request.into_parts();
    let is_bounded = |it: &v1::RunStart| {
        [&it.service, &it.host, &it.term].iter().all(|it| it.len() <= MAX_NAME_BYTES)
    };
    let first = timeout(FIRST_MESSAGE_TIMEOUT, input.message()).await;
    let start = match first.ok().and_then(|message| message.ok()??.item) {
        Some(v1::run_request::Item::Start(start)) if is_bounded(&start) => start,
        _ => v1::RunStart::default(),
    };
    (Request::from_parts(metadata, extensions, start), input)
}

async fn start(
    dispatcher: &Dispatcher,
    incoming: Incoming<v1::RunStart>,
    input: Input,
    client: Client,
) -> Result<Streamed<v1::RunResponse>, Status> {
    let Incoming { audit, caller, message: start, .. } = incoming;
    let context = dispatcher.context();
    let service = parse_service(&start.service)?;
    let argv = parse_command(&start.command)?;
    let host = &context.settings.agent.host;
    let id = format!("{host}.{:012x}", rand::random::<u64>() >> 16);
    audit.set_run(&start.service, &id, Some(&argv));
    check_host(dispatcher, &start.host)?;
    if context.transfers.borrow().get(&service) == Some(&true) {
        return Err(rejected(
            format!("{service} is stopped for a transfer of its data"),
            Some("try again when that has ended"),
        ));
    }
    let running = allowed_service(dispatcher, &service)?;
    if running.stands_by() {
        let text = format!("{host} stands by, and does not have the data of {service}");
        let hint = format!("see where the data is: `deployinator status {service}`");
        return Err(rejected(text, Some(&hint)));
    }
    let command = Command {
        id,
        argv,
        by: caller.name,
        mode: match start.terminal {
            _ if start.detach => Mode::Detached,
            Some(size) => Mode::Terminal(session::window(size)),
            None => Mode::Pipes,
        },
        term: Some(start.term).filter(|term| !term.is_empty()),
        modes: start.modes.into_iter().map(|mode| (mode.name, mode.value)).collect(),
        utf8: start.utf8,
        log_limit_bytes: running.table.settings.log_limit_bytes,
        open_files: context.open_files,
    };
    // Audit before starting, because the command could kill the agent.
    audit.announce();
    let stop = context.stop.clone();
    // A separate task, so that a caller who disconnects cannot leave a run half started.
    let task = tokio::spawn(async move {
        let started = host::runs::start(&running.world, &service, command).await;
        let (run, attachment) = started.map_err(|error| not_started(&service, &error))?;
        Ok(Session::open(run, service, client, stop, |session| {
            session.stream_io(attachment, input)
        }))
    });
    task.await.map_err(|error| Status::internal(error.to_string()))?
}

pub(super) async fn list(
    dispatcher: &Dispatcher,
    incoming: Incoming<v1::ListRunsRequest>,
) -> Result<v1::ListRunsResponse, Status> {
    let service = parse_service(&incoming.message.service)?;
    let runs = runs_of(dispatcher, &service)?.into_iter();
    // Hide job runs that have not started yet, because `run --job --detach` assumes that a listed
    // run has started.
    let runs = runs.filter(|(run, status)| {
        status.about.job.is_none()
            || run.has_started()
            || (incoming.message.with_not_started && status.not_started.is_some())
    });
    Ok(v1::ListRunsResponse {
        runs: runs.map(|(run, status)| session::describe(&run, &service, status)).collect(),
    })
}

async fn read(
    dispatcher: &Dispatcher,
    incoming: Incoming<v1::ReadRunRequest>,
    client: Client,
) -> Result<Streamed<v1::RunResponse>, Status> {
    let v1::ReadRunRequest { service, run, follow, mask } = incoming.message;
    incoming.audit.set_run(&service, &run, None);
    let service = parse_service(&service)?;
    let run = find(dispatcher, &service, &run)?;
    if !run.status().map_err(|error| unreadable(&error))?.about.detached {
        return Err(rejected(
            "its output was not kept",
            Some("start commands with --detach to read their output later"),
        ));
    }
    let permit = dispatcher.context().stream_limits.log_reader()?;
    let masked = mask.then(|| MaskedLines::new(LocalLogs::of(dispatcher.context(), &service)));
    Ok(Session::open(
        run,
        service,
        client,
        dispatcher.context().stop.clone(),
        |session| async move {
            let _permit = permit;
            session.replay(follow, masked).await
        },
    ))
}

pub(super) async fn stop(
    dispatcher: &Dispatcher,
    incoming: Incoming<v1::StopRunRequest>,
) -> Result<v1::RunStatus, Status> {
    let v1::StopRunRequest { service, run } = incoming.message;
    incoming.audit.set_run(&service, &run, None);
    let service = parse_service(&service)?;
    let run = find(dispatcher, &service, &run)?;
    run.stop().map_err(|error| unreadable(&error))?;
    let status = session::exited(&run).await.map_err(|error| unreadable(&error))?;
    Ok(session::describe(&run, &service, status))
}

pub(super) fn check_host(dispatcher: &Dispatcher, wanted: &str) -> Result<(), Status> {
    let host = &dispatcher.context().settings.agent.host;
    if !wanted.is_empty() && wanted != host.as_str() {
        return Err(rejected(
            format!("this is the agent of {host}"),
            Some("give that host's own address with --agent"),
        ));
    }
    Ok(())
}

pub(super) fn allowed_service(
    dispatcher: &Dispatcher,
    service: &ServiceName,
) -> Result<RunningService, Status> {
    let running = dispatcher.membership()?.services.borrow().get(service).cloned();
    let settings = dispatcher.context().configuration.settings();
    let Some((running, reloaded)) = running.zip(settings.services.get(service)) else {
        return Err(rejected(
            format!("this host does not run {service}"),
            Some("choose another host with --host"),
        ));
    };
    // Check both the reloaded and the running settings, as either can be newer: a reload is not
    // applied while the host is changing releases, and starting the service reads the
    // configuration files even without a reload.
    let Some(forbidding) =
        [reloaded, &running.table.settings].into_iter().find(|it| !it.allows_run())
    else {
        return Ok(running);
    };
    let why = if forbidding.programs.run.is_some() {
        "its configuration says so"
    } else {
        "it requires signatures"
    };
    let hint = format!("set service.{service}.run = true on that host, and reload its agent");
    Err(rejected(format!("commands are disabled on this host, because {why}"), Some(&hint)))
}

fn runs_of(
    dispatcher: &Dispatcher,
    service: &ServiceName,
) -> Result<Vec<(Run, supervisor::runs::Status)>, Status> {
    let dir = host::runs::dir(&dispatcher.context().settings.agent.state_dir, service);
    supervisor::runs::list(&dir).map_err(|error| unreadable(&error))
}

/// Finds a run by searching the list of runs, so that a caller's id is never used as a path.
fn find(dispatcher: &Dispatcher, service: &ServiceName, id: &str) -> Result<Run, Status> {
    let found =
        runs_of(dispatcher, service)?.into_iter().map(|(run, _)| run).find(|run| run.id() == id);
    let hint = format!("check the id: `deployinator runs list --service {service}`");
    found.ok_or_else(|| rejected(format!("{service} has no such run on this host"), Some(&hint)))
}

pub(super) fn parse_service(name: &str) -> Result<ServiceName, Status> {
    crate::status::system::check_is_service(name)?;
    name.parse::<ServiceName>().map_err(|error| rejected(error.to_string(), None))
}

fn parse_command(bytes: &[u8]) -> Result<Vec<String>, Status> {
    let text = str::from_utf8(bytes)
        .ok()
        .filter(|text| text.len() <= MAX_COMMAND_BYTES)
        .ok_or_else(|| {
            rejected(
                format!("the command must be UTF-8, and at most {MAX_COMMAND_BYTES} bytes long"),
                Some("pass data on standard input"),
            )
        })?;
    Ok(text.split_terminator('\0').map(str::to_owned).collect())
}

fn not_started(service: &ServiceName, error: &RunError) -> Status {
    let hint = match error {
        RunError::NoRelease => "push a release first, or choose another host with --host".into(),
        RunError::BelowFloor | RunError::FloorUnknown => "choose another host with --host, or admit this one".into(),
        RunError::OldData => format!("see where the data is: `deployinator status {service}`"),
        RunError::TooMany => format!("wait, or stop one of them: `deployinator runs list --service {service}`"),
        RunError::Start(error) if error.kind() == std::io::ErrorKind::StorageFull => "free disk space on that host".into(),
        RunError::Empty | RunError::Start(_) => "name a program in the service's PATH, or a path relative to the release; for shell syntax, use sh -c. If the program is not the cause, run `deployinatord check` on that host".into(),
        RunError::Ledger(_) | RunError::Prepare(_) => "run `deployinatord check` on that host".into(),
    };
    rejected(Chain(error).to_string(), Some(&hint))
}

fn unreadable(error: &io::Error) -> Status {
    Status::internal(format!("access the run: {error}"))
}
