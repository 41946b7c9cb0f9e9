//! Turns a [`Launch`] into a process. Services, migrations and operators' commands all start here.
//!
//! The launch's variables never enter the keeper's own environment. They take effect at the `exec`, after the child has
//! changed its user, so a release's `LD_PRELOAD` or `PATH` cannot reach a privileged process.

use std::{
    collections::BTreeMap,
    io,
    os::{
        fd::OwnedFd,
        unix::{fs::fchown, process::CommandExt},
    },
    process::{Command, Stdio},
};

use ports::{
    fault::Chain,
    supervisor::{Launch, Limits},
};
use rustix::process::{Pid, Signal};

use super::held_socket;
use crate::{
    account,
    cgroup::{CgroupError, EnterGuard, Group},
    environment,
    limits::{self, LimitsGuard},
    processes::{self, Identity},
    protocol::Reply,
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
) -> Result<Identity, Reply> {
    let (attempted, limits) = (format!("start {}", launch.program.display()), &launch.manner.limits);
    let limits_guard = LimitsGuard::apply(limits).map_err(|e| Reply::fault(&attempted, &e))?;
    let cgroup_guard =
        group.map(|group| enter(group, limits)).transpose().map_err(|e| Reply::fault(&attempted, &e))?;
    let spawned = spawn(launch, environment, streams);
    drop((cgroup_guard, limits_guard));
    let cgroup_limits_pids = group.is_some_and(Group::limits_pids);
    if let Some(group) = group.filter(|_| cgroup_limits_pids)
        && let Err(error) = group.limit(limits)
    {
        tracing::warn!(%error, "failed to restore the cgroup's limits after the keeper left it");
    }
    let pid = spawned.map_err(|source| spawn_error(launch, &attempted, &source))?;
    if let Err(error) = limits::apply_to_child(limits, pid, cgroup_limits_pids) {
        // The process may have exited already; the event loop will reap it.
        tracing::warn!(%error, pid, "failed to apply limits to a process");
    }
    // The pid cannot have been reused, because only this thread reaps children.
    processes::identify(pid).map_err(|e| {
        if let Some(pid) = Pid::from_raw(pid.cast_signed()) {
            let _ = rustix::process::kill_process_group(pid, Signal::KILL);
        }
        Reply::fault(&attempted, &e)
    })
}

/// Creates the program's cgroup, and enters it until the guard is dropped.
fn enter(group: &Group, limits: &Limits) -> Result<EnterGuard, CgroupError> {
    group.create(limits)?;
    group.enter()
}

/// Checks the host's prerequisites for a start, so that a host problem is not blamed on the release. Returns the
/// program's environment.
pub(super) fn prepare(launch: &Launch) -> Result<BTreeMap<String, String>, String> {
    if let Some(account) = &launch.manner.account {
        account::check_can_run_as(account).map_err(|e| Chain(&e).to_string())?;
        // The wrapper shell that passes the socket would just exit, which looks like a bad release.
        if let Some(barrier) = launch.manner.socket.and_then(|_| account::barrier(account, &launch.program)) {
            return Err(barrier);
        }
    }
    if let Some(obstacle) = limits::obstacle(&launch.manner.limits, launch.manner.account.as_ref()) {
        return Err(obstacle);
    }
    if !launch.working_directory.is_dir() {
        return Err(format!("working directory {} is not there", launch.working_directory.display()));
    }
    let mut environment = launch.environment.clone();
    let read = environment::read(&launch.manner.environment_files);
    environment.extend(read.map_err(|e| Chain(&e).to_string())?);
    Ok(environment)
}

/// Classifies a spawn error. An account's lack of permission is a fault of the host, not of the release.
fn spawn_error(launch: &Launch, attempted: &str, source: &io::Error) -> Reply {
    let denied = source.kind() == io::ErrorKind::PermissionDenied;
    if let Some(account) = launch.manner.account.as_ref().filter(|_| denied)
        && let Some(problem) = [&launch.working_directory, &launch.program]
            .into_iter()
            .find_map(|path| account::barrier(account, path))
    {
        return Reply::Fault { permanent: true, attempted: attempted.to_owned(), problem };
    }
    if is_resource_exhausted(source) {
        // Exhausted resources and an oversized environment count as faults of the host, not of the release.
        let permanent = source.kind() == io::ErrorKind::ArgumentListTooLong;
        return Reply::Fault { permanent, attempted: attempted.to_owned(), problem: source.to_string() };
    }
    Reply::Exec {
        program: launch.program.clone(),
        os_error: source.raw_os_error(),
        problem: source.to_string(),
    }
}

/// Whether the host is out of processes, memory or file descriptors, or the environment is too large.
fn is_resource_exhausted(source: &io::Error) -> bool {
    use rustix::io::Errno;
    let exhausted = [Errno::AGAIN, Errno::NOMEM, Errno::MFILE, Errno::NFILE, Errno::TOOBIG];
    source.raw_os_error().is_some_and(|error| exhausted.contains(&Errno::from_raw_os_error(error)))
}

/// Spawns the program in a new process group and returns its pid. On error, the program has not run.
fn spawn(launch: &Launch, environment: &BTreeMap<String, String>, streams: Streams) -> io::Result<u32> {
    let Streams { input, output, errors, notify } = streams;
    let account = launch.manner.account.as_ref().filter(|account| !account::is_own(account));
    // A program may reopen its standard streams by their names in /dev.
    let hand_over = |stream: OwnedFd| {
        account
            .map_or(Ok(()), |owner| fchown(&stream, Some(owner.uid), Some(owner.gid)))
            .map(|()| Stdio::from(stream))
    };
    let (mut command, input) = match input {
        Input::Empty => (Command::new(&launch.program), Stdio::null()),
        Input::Socket(socket) => (held_socket::command(&launch.program), socket.into()),
        Input::Stream(stream) => (Command::new(&launch.program), hand_over(stream)?),
    };
    if let Some(account) = account {
        // This also drops all supplementary groups.
        command.uid(account.uid).gid(account.gid);
    }
    let child = command
        .args(&launch.manner.arguments)
        .env_clear()
        .envs(environment)
        .envs(notify.map(|address| ("NOTIFY_SOCKET", address)))
        .current_dir(&launch.working_directory)
        .stdin(input)
        .stdout(hand_over(output)?)
        .stderr(hand_over(errors)?)
        .process_group(0)
        .spawn()?;
    Ok(child.id())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::io::Errno;

    #[test]
    fn what_the_host_lacks_is_no_fault_of_the_program() {
        for errno in [Errno::AGAIN, Errno::NOMEM, Errno::MFILE, Errno::NFILE, Errno::TOOBIG] {
            assert!(is_resource_exhausted(&errno.into()), "{errno}");
        }
        for errno in [Errno::NOENT, Errno::NOEXEC, Errno::ACCESS, Errno::NOTDIR, Errno::LOOP] {
            assert!(!is_resource_exhausted(&errno.into()), "{errno}");
        }
    }
}
