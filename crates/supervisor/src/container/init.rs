//! The parent of a container: starts the program with runc, passes on signals and output, and exits
//! as the program does.

use std::{
    env,
    ffi::OsString,
    fs::File,
    io::{self, Write as _},
    os::unix::process::ExitStatusExt as _,
    path::Path,
    process::{Command, ExitCode, ExitStatus},
};

use nix::{
    sys::{
        signal::{SigSet, Signal, kill},
        signalfd::{SfdFlags, SignalFd},
    },
    unistd::Pid,
};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::retry_on_intr,
    process::{self, WaitOptions},
};

use super::{
    Mode, REPORT_VARIABLE, SPEC_VARIABLE, SUBCOMMAND, Spec, VARIABLE_PREFIX, bundle, configuration,
    context, mounts, output::LogPipe, reaper, runc::Runc, scratch::Scratch,
};
use crate::{keeper::signal_number, processes, runs::leftovers};

/// Begins the last line of init's standard error if the container could not be started.
pub const ERROR_PREFIX: &str = "deployinator: cannot start the container: ";
/// The exit code if the container could not be started, as with `docker run`.
pub const EXIT_NOT_STARTED: u8 = 125;
/// The exit code of runc after a fatal error in the Go runtime.
const GO_CRASH: i32 = 2;
/// As the target of a signal: all other processes in init's pid namespace.
const ALL_PROCESSES: Pid = Pid::from_raw(-1);
/// How often to poll for remaining processes during a stop. Only the reaper is notified of their
/// exits.
const STOP_POLL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 20_000_000 };

/// Runs `argv` in the container that the environment describes. Call this first, in a dedicated
/// process.
#[must_use]
pub fn run(argv: &[OsString]) -> ExitCode {
    let result = if !process::getpid().is_init() {
        in_new_namespace(argv)
    } else if env::var_os(reaper::VARIABLE).is_some() {
        reaper::run()
    } else {
        as_init(argv)
    };
    ExitCode::from(result.unwrap_or_else(|error| {
        // The log's disk may be full.
        let _ = writeln!(io::stderr(), "{ERROR_PREFIX}{error}");
        EXIT_NOT_STARTED
    }))
}

/// Runs this executable again as process 1 of a new pid namespace, for a caller that has not
/// created one.
fn in_new_namespace(argv: &[OsString]) -> io::Result<u8> {
    let mut init = Command::new("/proc/self/exe");
    super::spawn(init.arg(SUBCOMMAND).args(argv))?.wait().map(exit_code)
}

fn as_init(argv: &[OsString]) -> io::Result<u8> {
    // Set the process name, which would otherwise be `exe`, from `/proc/self/exe`.
    let _ = rustix::thread::set_name(c"deployinatord-i");
    let mut report = take_report()?;
    let started = Init::new(argv).and_then(|init| Ok((init.start(argv)?, init)));
    let (started, mut init) = started.inspect_err(|error| {
        // The keeper may have given up waiting.
        let _ = report.as_mut().map(|report| write!(report, "{error}"));
    })?;
    drop(report);
    let code = match started {
        Started::Running(program) => init.supervise(program)?,
        Started::Ended(code) => return Ok(code),
    };

    if is_job() && leftovers::outlast_grace(has_other_processes) {
        // Complete the log first: the notice must be its last line.
        drop(init);
        let _ = io::stderr().write_all(leftovers::NOTICE.as_bytes());
    }
    Ok(code)
}

fn is_job() -> bool {
    env::var_os(format!("{VARIABLE_PREFIX}DEPLOYINATOR_JOB")).is_some()
}

/// Whether the image has an init system such as s6-overlay, which works only as process 1.
fn needs_process_1(spec: &Spec, argv: &[OsString]) -> bool {
    argv.first().is_some_and(|program| Path::new(program).ends_with("init"))
        || spec.container.root.join("etc/s6-overlay").exists()
}

/// Whether any process besides init and the reaper is left.
fn has_other_processes() -> bool {
    processes::all().is_ok_and(|alive| alive.len() > 2)
}

/// Reopens the inherited pipe, so that the container does not inherit it too.
fn take_report() -> io::Result<Option<File>> {
    let Some(fd) = env::var(REPORT_VARIABLE).ok().and_then(|fd| fd.parse::<i32>().ok()) else {
        return Ok(None);
    };
    let report = File::options().write(true).open(format!("/proc/self/fd/{fd}"));
    nix::unistd::close(fd)?;
    Ok(report.ok())
}

enum Started {
    Running(Pid),
    Ended(u8),
}

/// Exists only in process 1. Dropping it ends the container, completes the log, and deletes the
/// writable root.
struct Init {
    spec: Spec,
    log: Option<LogPipe>,
    scratch: Option<Scratch>,
    has_reaper: bool,
}

impl Init {
    fn new(argv: &[OsString]) -> io::Result<Self> {
        let spec: Spec = serde_json::from_str(&env::var(SPEC_VARIABLE).map_err(io::Error::other)?)?;
        process::umask(rustix::fs::Mode::from_raw_mode(0o022));
        mounts::isolate().map_err(context("create a mount namespace"))?;
        let log =
            LogPipe::open(&spec.container).map_err(context("create the pipe for its output"))?;
        let scratch = spec.container.scratch.as_deref().map(Scratch::create).transpose()?;
        // If a job were process 1, the kernel would kill its background processes unnoticed.
        let has_reaper = scratch.is_none() || (is_job() && !needs_process_1(&spec, argv));
        Ok(Self { spec, log, scratch, has_reaper })
    }

    /// Starts the program with runc. An error guarantees that the program has not run.
    fn start(&self, argv: &[OsString]) -> io::Result<Started> {
        let runc = Runc { program: &self.spec.container.runtime, container: "deployinator" };
        let mut command = self.prepare(&runc, argv)?;
        if let Some(log) = &self.log {
            log.connect(&mut command)?;
        }
        let mut child = runc.spawn(command)?;
        // Block all signals, because the kernel drops those that process 1 neither blocks nor
        // handles. This must come after the spawn, or the program would inherit the mask.
        let _ = SigSet::all().thread_block();
        let program = match self.spec.mode {
            Mode::Terminal => Some(Pid::from_raw(child.id().cast_signed())),
            Mode::Trial => return Runc::check(child.wait()?).map(|()| Started::Ended(0)),
            Mode::Streams if self.has_reaper => match child.wait() {
                // An ordinary error of `runc exec` means that the program has not run. After a
                // crash, that is unknown.
                Ok(status) if status.code().is_some_and(|code| code != GO_CRASH) => {
                    Runc::check(status)?;
                    Runc::pid().ok()
                }
                _ => None,
            },
            Mode::Streams => {
                Runc::check(child.wait()?)?;
                let pid = Runc::pid()?;
                let status = runc.spawn(runc.command(&["start"]))?.wait();
                status.is_ok_and(|status| status.success()).then_some(pid)
            }
        };
        // If runc failed but the program may have run, report an exit of the program instead of an
        // error.
        Ok(program.map_or(Started::Ended(EXIT_NOT_STARTED), Started::Running))
    }

    /// Creates the bundle and the reaper. Returns the command that creates the program's process.
    fn prepare(&self, runc: &Runc<'_>, argv: &[OsString]) -> io::Result<Command> {
        let spec = &self.spec;
        let mut variables = env::vars()
            .filter_map(|(name, value)| {
                Some((name.strip_prefix(VARIABLE_PREFIX)?.to_owned(), value))
            })
            .collect();
        let argv: Vec<String> =
            argv.iter().map(|word| word.to_string_lossy().into_owned()).collect();
        let libraries = if self.has_reaper { reaper::libraries()? } else { Vec::new() };
        let extra =
            libraries.iter().cloned().chain(bundle::redirect_notify(&mut variables)).collect();
        let mounts = bundle::create(&spec.container, self.scratch.as_ref(), extra)?;
        if self.has_reaper {
            reaper::start(runc, spec, &mounts, &libraries)?;
        }
        if self.has_reaper && self.scratch.is_some() {
            // An entry point with tini would otherwise warn that it is not process 1.
            variables.insert("TINI_SUBREAPER".into(), "1".into());
        }
        let program = configuration::program(spec, &argv, &variables);
        let as_process_1 = || configuration::container(&spec.container, &mounts, &program);
        match spec.mode {
            // `runc exec` cannot check a program without running it, so this is a container of its
            // own.
            Mode::Trial => Runc { container: "deployinator-trial", ..*runc }
                .create(&["create"], &as_process_1()),
            Mode::Terminal if self.has_reaper => runc.exec(&[], &program),
            Mode::Streams if self.has_reaper => runc.exec(&["--detach"], &program),
            Mode::Terminal => runc.create(&["run"], &as_process_1()),
            Mode::Streams => runc.create(&["create"], &as_process_1()),
        }
    }

    /// Waits until the program has exited. During a stop, the other processes may finish too.
    fn supervise(&mut self, program: Pid) -> io::Result<u8> {
        let stop_signal = Signal::try_from(signal_number(self.spec.stop_signal).as_raw())?;
        // Read only the standard signals, because `nix::Signal` cannot represent real-time ones.
        let signals = SignalFd::with_flags(&Signal::iterator().collect(), SfdFlags::SFD_NONBLOCK)?;
        let mut is_stopping = false;
        let code = loop {
            while let Some(received) = signals.read_signal()? {
                let signal = Signal::try_from(received.ssi_signo.cast_signed())?;
                is_stopping |= signal == stop_signal;
                // Init's own writes to the log can cause SIGXFSZ.
                if self.spec.forwards_signals
                    && !matches!(signal, Signal::SIGCHLD | Signal::SIGXFSZ)
                {
                    let _ = kill(program, signal);
                }
            }
            if let Some(code) = reap(program) {
                break code;
            }
            self.copy_output(Some(&signals), None)?;
        };
        // The signal that ended the program may have reached init only just now.
        while let Ok(Some(received)) = signals.read_signal() {
            is_stopping |= received.ssi_signo == stop_signal as u32;
        }
        if is_stopping && self.has_reaper {
            if self.spec.forwards_signals {
                let _ = kill(ALL_PROCESSES, stop_signal);
            }
            while has_other_processes() {
                self.copy_output(None, Some(&STOP_POLL_INTERVAL))?;
            }
        }
        Ok(code)
    }

    /// Waits for output, a signal or the timeout. Copies only one chunk, so that endless output
    /// cannot delay a signal.
    fn copy_output(
        &mut self,
        signals: Option<&SignalFd>,
        timeout: Option<&Timespec>,
    ) -> io::Result<()> {
        let mut sources = Vec::new();
        sources.extend(signals.map(|signals| PollFd::new(signals, PollFlags::IN)));
        sources.extend(self.log.as_ref().map(|log| PollFd::new(log, PollFlags::IN)));
        retry_on_intr(|| poll(&mut sources, timeout))?;
        if let Some(log) = &mut self.log {
            log.copy();
        }
        Ok(())
    }
}

impl Drop for Init {
    fn drop(&mut self) {
        // Nothing may write to the pipe or the root while the fields are dropped.
        let _ = kill(ALL_PROCESSES, Signal::SIGKILL);
        while retry_on_intr(|| process::wait(WaitOptions::empty())).is_ok() {}
    }
}

/// Reaps exited children. Returns the program's exit code if it is among them.
fn reap(program: Pid) -> Option<u8> {
    while let Ok(Some((pid, status))) = process::wait(WaitOptions::NOHANG) {
        if pid.as_raw_nonzero().get() == program.as_raw() {
            return Some(exit_code(ExitStatus::from_raw(status.as_raw())));
        }
    }
    None
}

/// Init's exit code for `status`. Process 1 cannot kill itself, so a signal becomes 128 + its
/// number, as in a shell.
fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(EXIT_NOT_STARTED)
}
