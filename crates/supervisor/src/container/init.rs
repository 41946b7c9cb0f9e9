//! Process 1 of a container: starts the program with runc, passes signals on, and exits as the program does.

use std::{
    env,
    ffi::OsString,
    fs::{self, File},
    io::{self, Write as _},
    os::unix::process::ExitStatusExt as _,
    process::{Command, ExitCode, ExitStatus},
    time::{SystemTime, UNIX_EPOCH},
};

use nix::{
    sys::signal::{SigSet, Signal, kill},
    unistd::Pid,
};
use rustix::process::{self, WaitOptions};

use super::{Mode, REPORT_VARIABLE, SPEC_VARIABLE, SUBCOMMAND, Spec, VARIABLE_PREFIX, bundle};
use crate::keeper::signal_number;

/// Begins the last line of init's standard error if the container could not be started.
pub const ERROR_PREFIX: &str = "deployinator: cannot start the container: ";
/// The exit code if the container could not be started, as with `docker run`.
pub const EXIT_NOT_STARTED: u8 = 125;
const CONTAINER_NAME: &str = "deployinator";
const MAX_ERROR_CHARS: usize = 400;
const PID_FILE: &str = "pid";
const LOG_FILE: &str = "runc.log";

/// Runs `argv` in the container that the environment describes. Call this first, in a dedicated process.
#[must_use]
pub fn run(argv: &[OsString]) -> ExitCode {
    let result = if process::getpid().is_init() { as_init(argv) } else { in_new_namespace(argv) };
    ExitCode::from(result.unwrap_or_else(|error| {
        eprintln!("{ERROR_PREFIX}{error}");
        EXIT_NOT_STARTED
    }))
}

/// For a caller that has not created the pid namespace.
fn in_new_namespace(argv: &[OsString]) -> io::Result<u8> {
    let mut init = Command::new("/proc/self/exe");
    super::spawn(init.arg(SUBCOMMAND).args(argv))?.wait().map(exit_code)
}

fn as_init(argv: &[OsString]) -> io::Result<u8> {
    // Otherwise it is named after `/proc/self/exe`.
    let _ = rustix::thread::set_name(c"deployinatord-i");
    let mut report = take_report()?;
    let spec: Spec = serde_json::from_str(&env::var(SPEC_VARIABLE).map_err(io::Error::other)?)?;
    let started = start(&spec, argv).inspect_err(|error| {
        // The keeper may have given up waiting.
        let _ = report.as_mut().map(|report| write!(report, "{error}"));
    })?;
    drop(report);
    match started {
        Started::Running(program) => supervise(&spec, program),
        Started::Ended(code) => Ok(code),
    }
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

/// An error means that the program has not run.
fn start(spec: &Spec, argv: &[OsString]) -> io::Result<Started> {
    let variables =
        env::vars().filter_map(|(name, value)| Some((name.strip_prefix(VARIABLE_PREFIX)?.to_owned(), value)));
    let argv: Vec<String> = argv.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    let dir = bundle::create(spec, &argv, variables.collect())?;
    vary_pids();
    let runc = |arguments: &[&str]| {
        let mut runc = Command::new(&spec.container.runtime);
        // With `--rootless`, runc accepts that it cannot create a cgroup.
        runc.args(["--rootless=true", "--root", "state", "--log", LOG_FILE, "--log-format", "json"]);
        let spawned = runc.args(arguments).arg(CONTAINER_NAME).env_clear().current_dir(dir).spawn();
        spawned
            .map_err(|error| io::Error::other(format!("run {}: {error}", spec.container.runtime.display())))
    };
    let verb = if spec.mode == Mode::Terminal { "run" } else { "create" };
    let mut first = runc(&[verb, "--no-new-keyring", "--pid-file", PID_FILE])?;
    // Only now, because the program would inherit the mask. The kernel drops the signals that process 1 does not block.
    let _ = SigSet::all().thread_block();
    if spec.mode == Mode::Terminal {
        return Ok(Started::Running(Pid::from_raw(first.id().cast_signed())));
    }
    let status = first.wait()?;
    if !status.success() {
        let problem = fs::read_to_string(dir.join(LOG_FILE)).ok().and_then(|log| last_error(&log));
        return Err(io::Error::other(problem.unwrap_or_else(|| format!("runc ended with {status}"))));
    }
    if spec.mode == Mode::Trial {
        return Ok(Started::Ended(0));
    }
    let pid = fs::read_to_string(dir.join(PID_FILE))?.trim().parse().map_err(io::Error::other)?;
    // This command may fail after it has started the program, so a failure counts as an exit.
    Ok(match runc(&["start"])?.wait() {
        Ok(status) if status.success() => Started::Running(Pid::from_raw(pid)),
        _ => Started::Ended(EXIT_NOT_STARTED),
    })
}

/// Otherwise every start would get the same pid, and a server would take an old pid file for that of a running copy.
fn vary_pids() {
    let micros = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().subsec_micros();
    // Some kernels lack this file.
    let _ = fs::write("/proc/sys/kernel/ns_last_pid", (100 + micros % 30_000).to_string());
}

fn last_error(log: &str) -> Option<String> {
    let mut entries =
        log.lines().rev().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    let entry = entries.find(|entry| entry["level"] == "error")?;
    Some(entry["msg"].as_str()?.chars().take(MAX_ERROR_CHARS).collect())
}

/// Reaps processes until the program has exited. During a stop, the other processes may finish too.
fn supervise(spec: &Spec, program: Pid) -> io::Result<u8> {
    let stop_signal = Signal::try_from(signal_number(spec.stop_signal).as_raw())?;
    // `nix` cannot name real-time signals.
    let awaited: SigSet = Signal::iterator().collect();
    let (mut code, mut is_stopping) = (None, false);
    loop {
        match process::wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) if pid.as_raw_nonzero().get() == program.as_raw() => {
                code = Some(exit_code(ExitStatus::from_raw(status.as_raw())));
                if !is_stopping {
                    break;
                }
                if spec.forwards_signals {
                    // This fails if no process is left.
                    let _ = kill(Pid::from_raw(-1), stop_signal);
                }
            }
            Ok(Some(_)) => (),
            Ok(None) => {
                let signal = awaited.wait()?;
                is_stopping |= signal == stop_signal;
                if spec.forwards_signals && code.is_none() && signal != Signal::SIGCHLD {
                    let _ = kill(program, signal);
                }
            }
            Err(_) => break,
        }
    }
    Ok(code.unwrap_or(EXIT_NOT_STARTED))
}

/// Process 1 cannot kill itself, so a signal is reported as a shell does.
fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(EXIT_NOT_STARTED)
}
