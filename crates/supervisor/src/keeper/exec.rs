//! Turns a [`Launch`] into a process. Services, migrations and operators' commands all start here.
//!
//! The launch's variables never enter the keeper's own environment. They take effect at the `exec`,
//! after the child has changed its user, so a release's `LD_PRELOAD` or `PATH` cannot reach a
//! privileged process.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    io::{self, IsTerminal as _},
    os::{
        fd::OwnedFd,
        unix::{fs::fchown, process::CommandExt},
    },
    process::{Command, Stdio},
    thread::{self, JoinHandle},
};

use ports::{
    fault::Chain,
    supervisor::{Container, KillMode, Launch, Limits},
};
use rustix::process::{Pid, Signal};

use super::held_socket;
use crate::{
    account,
    cgroup::{CgroupError, EnterGuard, Group},
    container::{self, Spec, Starting},
    environment,
    limits::{self, LimitsGuard},
    processes::{self, Identity},
    protocol::KeeperReply,
};

/// A program's standard streams and notify socket.
pub(super) struct Streams {
    pub(super) input: Input,
    pub(super) output: OwnedFd,
    pub(super) errors: OwnedFd,
    /// The value of `NOTIFY_SOCKET`.
    pub(super) notify: Option<String>,
}

pub(super) enum Input {
    Empty,
    /// A listening socket, passed as file descriptor 3.
    Socket(OwnedFd),
    /// A pipe or terminal, passed as standard input.
    Stream(OwnedFd),
}

/// Starts the program with its account, limits and cgroup. `environment` comes from [`prepare`].
pub(super) fn start(
    launch: &Launch,
    environment: &BTreeMap<String, String>,
    group: Option<&Group>,
    streams: Streams,
) -> Result<Identity, KeeperReply> {
    let attempted = format!("start {}", launch.program.display());
    let limits = &launch.options.limits;
    let extra = if launch.options.container.is_some() { container::START_PROCESSES } else { 0 };
    let startup_limits = Limits { processes: limits.processes.map(|max| max + extra), ..*limits };
    let limits_guard =
        LimitsGuard::apply(limits).map_err(|e| KeeperReply::fault(&attempted, &e))?;
    let cgroup_guard = group
        .map(|group| enter(group, &startup_limits))
        .transpose()
        .map_err(|e| KeeperReply::fault(&attempted, &e))?;
    let cgroup_limits_pids = group.is_some_and(Group::limits_pids);
    let spawned = match &launch.options.container {
        Some(container) => {
            let processes = limits.processes.filter(|_| !cgroup_limits_pids);
            spawn_container(launch, container, processes, environment, streams)
        }
        None => spawn(launch, environment, streams).map(|pid| (pid, None)),
    };
    drop((cgroup_guard, limits_guard));
    let spawned =
        spawned.map(|(pid, starting)| starting.map_or(Ok(()), Starting::wait).map(|()| pid));
    // Allow one more process for a container's reaper, so that it does not count against the
    // program's limit.
    let reapers =
        u64::from(launch.options.container.as_ref().is_some_and(|it| it.scratch.is_none()));
    let final_limits = Limits { processes: limits.processes.map(|max| max + reapers), ..*limits };
    if let Some(group) = group.filter(|_| cgroup_limits_pids)
        && let Err(error) = group.limit(&final_limits)
    {
        tracing::warn!(%error, "failed to restore the cgroup's limits after the supervisor left it");
    }
    let pid = spawned.map_err(|source| spawn_error(launch, &attempted, &source))?;
    let pid = pid.map_err(|problem| KeeperReply::Fault {
        permanent: true,
        attempted: attempted.clone(),
        problem,
    })?;
    // runc limits the processes of a container.
    if let Err(error) = limits::apply_to_child(
        limits,
        pid,
        cgroup_limits_pids || launch.options.container.is_some(),
    ) {
        // The process may have exited already; the event loop will reap it.
        tracing::warn!(%error, pid, "failed to apply limits to a process");
    }
    // The pid cannot have been reused, because only this thread reaps children.
    processes::identify(pid).map_err(|e| {
        if let Some(pid) = Pid::from_raw(pid.cast_signed()) {
            let _ = rustix::process::kill_process_group(pid, Signal::KILL);
        }
        KeeperReply::fault(&attempted, &e)
    })
}

/// Deletes the writable root of a container whose init was killed. A thread does so, because it may
/// be large.
pub(super) fn remove_root(launch: &Launch) -> Option<JoinHandle<()>> {
    let dir = launch.options.container.as_ref()?.scratch.clone()?;
    let remove = move || {
        if let Err(error) = container::remove_unused_roots(&dir) {
            tracing::warn!(%error, "failed to delete a container's files");
        }
    };
    // If the thread cannot be spawned, the agent or the next start deletes the root.
    thread::Builder::new().spawn(remove).ok()
}

/// Creates the program's cgroup, and enters it until the guard is dropped.
fn enter(group: &Group, limits: &Limits) -> Result<EnterGuard, CgroupError> {
    group.create(limits)?;
    group.enter()
}

/// Checks the host's prerequisites for a start, so that a host problem is not blamed on the
/// release. Returns the program's environment.
pub(super) fn prepare(launch: &Launch) -> Result<BTreeMap<String, String>, String> {
    if let Some(account) = &launch.options.account {
        account::check_can_run_as(account).map_err(|e| Chain(&e).to_string())?;
        // With socket activation, a wrapper shell starts the program. Check access now: without
        // permission that shell would just exit, which looks like a bad release.
        if let Some(barrier) =
            launch.options.socket.and_then(|_| account::access_problem(account, &launch.program))
        {
            return Err(barrier);
        }
    }
    if let Some(obstacle) =
        limits::obstacle(&launch.options.limits, launch.options.account.as_ref())
    {
        return Err(obstacle);
    }
    if launch.options.container.is_none() && !launch.working_directory.is_dir() {
        return Err(format!(
            "working directory {} is not there",
            launch.working_directory.display()
        ));
    }
    let mut environment = launch.environment.clone();
    let from_files = environment::read(&launch.options.environment_files);
    environment.extend(from_files.map_err(|e| Chain(&e).to_string())?);
    Ok(environment)
}

/// Classifies a spawn error. An account's lack of permission is a fault of the host, not of the
/// release.
fn spawn_error(launch: &Launch, attempted: &str, source: &io::Error) -> KeeperReply {
    let denied = source.kind() == io::ErrorKind::PermissionDenied;
    if let Some(account) = launch.options.account.as_ref().filter(|_| denied)
        && let Some(problem) = [&launch.working_directory, &launch.program]
            .into_iter()
            .find_map(|path| account::access_problem(account, path))
    {
        return KeeperReply::Fault { permanent: true, attempted: attempted.to_owned(), problem };
    }
    if is_resource_exhausted(source) || launch.options.container.is_some() {
        // Exhausted resources, an oversized environment and a failure to start init count as faults
        // of the host, not of the release.
        let permanent = source.kind() == io::ErrorKind::ArgumentListTooLong;
        return KeeperReply::Fault {
            permanent,
            attempted: attempted.to_owned(),
            problem: source.to_string(),
        };
    }
    KeeperReply::Exec {
        program: launch.program.clone(),
        os_error: source.raw_os_error(),
        problem: source.to_string(),
    }
}

/// Whether the host is out of processes, memory or file descriptors, or the environment is too
/// large.
fn is_resource_exhausted(source: &io::Error) -> bool {
    use rustix::io::Errno;
    let exhausted = [Errno::AGAIN, Errno::NOMEM, Errno::MFILE, Errno::NFILE, Errno::TOOBIG];
    source.raw_os_error().is_some_and(|error| exhausted.contains(&Errno::from_raw_os_error(error)))
}

/// Spawns the program in a new process group and returns its pid. On error, the program has not
/// run.
fn spawn(
    launch: &Launch,
    environment: &BTreeMap<String, String>,
    streams: Streams,
) -> io::Result<u32> {
    let account = launch.options.account.as_ref().filter(|account| !account::is_own(account));
    let argv = argv(launch, &streams);
    let mut command = Command::new(&argv[0]);
    if let Some(account) = account {
        // This also drops all supplementary groups.
        command.uid(account.uid).gid(account.gid);
    }
    command
        .args(&argv[1..])
        .env_clear()
        .envs(with_notify(environment, &streams))
        .current_dir(&launch.working_directory);
    connect(&mut command, streams, account.map(|account| (account.uid, account.gid)))?;
    Ok(command.spawn()?.id())
}

/// Like [`spawn`], for the init process of a container. `processes` is the program's
/// `RLIMIT_NPROC`.
fn spawn_container(
    launch: &Launch,
    container: &Container,
    processes: Option<u64>,
    environment: &BTreeMap<String, String>,
    streams: Streams,
) -> io::Result<(u32, Option<Starting>)> {
    let has_terminal = matches!(&streams.input, Input::Stream(input) if input.is_terminal());
    let mode = if has_terminal { container::Mode::Terminal } else { container::Mode::Streams };
    let spec = Spec {
        stop_signal: launch.options.stop_signal,
        forwards_signals: launch.options.kill_mode == KillMode::Mixed,
        limits: Limits { processes, ..launch.options.limits },
        ..Spec::new(container.clone(), launch.working_directory.clone(), mode)
    };
    let mut command = container::command();
    command
        .args(argv(launch, &streams))
        .envs(spec.environment(&with_notify(environment, &streams))?)
        .current_dir(&container.root);
    let owner = (container.first_id + container.uid, container.first_id + container.gid);
    connect(&mut command, streams, Some(owner))?;
    let (pid, starting) = container::start(&mut command)?;
    // With a terminal, do not wait for the start: runc cannot use the terminal until the caller has
    // handed it over.
    Ok((pid, (!has_terminal).then_some(starting)))
}

fn argv(launch: &Launch, streams: &Streams) -> Vec<OsString> {
    let wrapper =
        if matches!(streams.input, Input::Socket(_)) { &held_socket::WRAPPER[..] } else { &[] };
    let arguments = launch.options.arguments.iter().map(OsString::from);
    wrapper
        .iter()
        .map(OsString::from)
        .chain([launch.program.clone().into()])
        .chain(arguments)
        .collect()
}

fn with_notify(
    environment: &BTreeMap<String, String>,
    streams: &Streams,
) -> BTreeMap<String, String> {
    let notify = streams.notify.clone().map(|address| ("NOTIFY_SOCKET".to_owned(), address));
    environment.clone().into_iter().chain(notify).collect()
}

/// Sets the standard streams and a new process group. `owner` is the program's user and group,
/// unless they are ours.
fn connect(command: &mut Command, streams: Streams, owner: Option<(u32, u32)>) -> io::Result<()> {
    // Make the program's user the owner of each stream, so that it can reopen `/dev/stdout` and the
    // like.
    let hand_over = |stream: OwnedFd| {
        owner
            .map_or(Ok(()), |(uid, gid)| fchown(&stream, Some(uid), Some(gid)))
            .map(|()| Stdio::from(stream))
    };
    let input = match streams.input {
        Input::Empty => Stdio::null(),
        Input::Socket(socket) => socket.into(),
        Input::Stream(stream) => hand_over(stream)?,
    };
    command
        .stdin(input)
        .stdout(hand_over(streams.output)?)
        .stderr(hand_over(streams.errors)?)
        .process_group(0);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::io::Errno;

    #[test]
    fn resource_exhaustion_excludes_program_errors() {
        for errno in [Errno::AGAIN, Errno::NOMEM, Errno::MFILE, Errno::NFILE, Errno::TOOBIG] {
            assert!(is_resource_exhausted(&errno.into()), "{errno}");
        }
        for errno in [Errno::NOENT, Errno::NOEXEC, Errno::ACCESS, Errno::NOTDIR, Errno::LOOP] {
            assert!(!is_resource_exhausted(&errno.into()), "{errno}");
        }
    }
}
