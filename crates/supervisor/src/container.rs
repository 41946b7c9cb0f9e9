//! Runs a program in a container, with runc.
//!
//! A keeper or a probe starts [`init`] as process 1 of a new pid namespace, with a mount namespace
//! of its own. runc adds the user namespace and an inner pid namespace, starts the program and
//! exits. So:
//!
//! - When init ends, the kernel ends all of the container's processes, and drops its mounts and
//!   runc's records.
//! - The program is a child of init, and stays in the keeper's cgroup.
//! - Init copies the program's output to the log, so the program depends on neither the keeper nor
//!   the agent.
//!
//! With [`Container::scratch`], the program is process 1 of the inner namespace, as with Docker.
//! Otherwise, and for most jobs, a reaper is.
//!
//! The program's environment variables are passed to init with a prefix on their names, and to runc
//! only in its JSON configuration. So `LD_PRELOAD` and the like cannot affect those two processes,
//! which run as root.

mod bundle;
mod configuration;
pub mod init;
mod mounts;
mod output;
mod reaper;
mod runc;
mod scratch;
mod seccomp;

use std::{
    collections::BTreeMap,
    io::{self, PipeReader, Read as _},
    os::{fd::AsRawFd as _, unix::process::CommandExt as _},
    path::{Path, PathBuf},
    process::{Child, Command},
    time::Duration,
};

use nix::sched::{CloneFlags, unshare};
use ports::supervisor::{Container, Limits, StopSignal};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::{FdFlags, fcntl_setfd},
};
use serde::{Deserialize, Serialize};

pub use self::scratch::remove_unused_roots;

/// The first argument of a keeper's program that makes it [`init`]. The program and its arguments
/// follow.
pub const SUBCOMMAND: &str = "container";
/// The processes and threads that init and runc need during a start.
pub(crate) const START_PROCESSES: u64 = 64;

/// The variable with the [`Spec`], as JSON.
const SPEC_VARIABLE: &str = "DEPLOYINATOR_CONTAINER";
/// The variable with the descriptor on which init reports a failed start.
const REPORT_VARIABLE: &str = "DEPLOYINATOR_CONTAINER_REPORT";
/// The prefix of the program's variables in init's environment.
const VARIABLE_PREFIX: &str = "CONTAINER_";
/// The agent reads these from the environment of a service's main process.
const VISIBLE_VARIABLES: [&str; 3] = ["PORT", "DEPLOYINATOR_SERVICE", "DEPLOYINATOR_RELEASE"];
/// How long to wait for init to report the outcome of a start. Must not exceed the agent's timeout
/// for a keeper call.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// How init runs its program. Unknown fields are ignored, because an agent may start a newer
/// executable as init. Unknown fields inside [`Container`] are an error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spec {
    pub container: Container,
    pub working_directory: PathBuf,
    pub mode: Mode,
    /// The signal after which init waits for all processes, rather than only for the program.
    pub stop_signal: StopSignal,
    /// Whether init forwards signals to the program. If not, the keeper signals every process
    /// itself.
    pub forwards_signals: bool,
    /// Only the per-process limits (rlimits) are used. They are passed on because runc would
    /// change inherited ones.
    pub limits: Limits,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// The program inherits init's standard streams, but gets a pipe in place of a log file.
    Streams,
    /// runc stays, and relays between init's terminal and the container's.
    Terminal,
    /// The container is created, but the program is not started.
    Trial,
}

impl Spec {
    #[must_use]
    pub fn new(container: Container, working_directory: PathBuf, mode: Mode) -> Self {
        Self {
            container,
            working_directory,
            mode,
            stop_signal: StopSignal::Term,
            forwards_signals: false,
            limits: Limits::default(),
        }
    }

    /// Init's environment, for a program with these `variables`.
    pub fn environment(
        &self,
        variables: &BTreeMap<String, String>,
    ) -> io::Result<BTreeMap<String, String>> {
        let prefixed = variables
            .iter()
            .map(|(name, value)| (format!("{VARIABLE_PREFIX}{name}"), value.clone()));
        let visible = variables
            .clone()
            .into_iter()
            .filter(|(name, _)| VISIBLE_VARIABLES.contains(&name.as_str()));
        Ok(prefixed
            .chain(visible)
            .chain([(SPEC_VARIABLE.to_owned(), serde_json::to_string(self)?)])
            .collect())
    }
}

/// A command that runs this program as init. Add the container's program, its arguments and
/// [`Spec::environment`].
pub(crate) fn command() -> Command {
    let mut command = Command::new(Path::new("/proc/self/exe"));
    command.arg0("deployinatord-keeper").arg(SUBCOMMAND).env_clear();
    command
}

/// Spawns the command as process 1 of a new pid namespace.
fn spawn(command: &mut Command) -> io::Result<Child> {
    // The namespace applies to all later children of the calling thread.
    let spawn = || {
        unshare(CloneFlags::CLONE_NEWPID)
            .map_err(|errno| io::Error::other(format!("create a pid namespace: {errno}")))?;
        command.spawn()
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, spawn)?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// The outcome of a start, which init has yet to report.
#[derive(Debug)]
pub(crate) struct Starting(PipeReader);

/// Spawns init, and returns its pid. No other thread may spawn a process meanwhile, because it
/// would inherit the pipe.
pub(crate) fn start(command: &mut Command) -> io::Result<(u32, Starting)> {
    let (reader, writer) = io::pipe()?;
    fcntl_setfd(&writer, FdFlags::empty())?;
    let child = spawn(command.env(REPORT_VARIABLE, writer.as_raw_fd().to_string()))?;
    Ok((child.id(), Starting(reader)))
}

impl Starting {
    /// Waits until the program runs. An error means that it has not run, and never will.
    pub(crate) fn wait(mut self) -> Result<(), String> {
        let timeout = Timespec { tv_sec: START_TIMEOUT.as_secs().cast_signed(), tv_nsec: 0 };
        let ready = rustix::io::retry_on_intr(|| {
            poll(&mut [PollFd::new(&self.0, PollFlags::IN)], Some(&timeout))
        });
        let mut problem = String::new();
        // A timeout counts as success. If init fails later, that appears as an exit of the program.
        if ready == Ok(1) && self.0.read_to_string(&mut problem).is_ok_and(|bytes| bytes > 0) {
            return Err(problem);
        }
        Ok(())
    }
}

/// Adds what was attempted to an error.
fn context<E: Into<io::Error>>(attempted: &str) -> impl FnOnce(E) -> io::Error {
    move |error| {
        let error = error.into();
        io::Error::new(error.kind(), format!("{attempted}: {error}"))
    }
}
