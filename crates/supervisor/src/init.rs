//! A minimal init for containers: it reaps orphans, forwards signals and keeps the agent running.
//!
//! When PID 1 exits, the kernel kills every other process. With the agent as PID 1, services could
//! not outlive it.

use std::{
    ffi::OsString,
    fmt, fs,
    io::{self, Write as _},
    os::unix::process::ExitStatusExt as _,
    path::Path,
    process::{Command, ExitStatus},
    task::Poll,
    time::Duration,
};

use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};
use tokio::{
    signal::unix::{self, SignalKind},
    time::{Instant, sleep_until},
};

mod shutdown;

/// The exit code for a usage error. The agent also exits with it if its configuration is invalid.
const EXIT_USAGE: u8 = 64;
const MIN_BACKOFF: Duration = Duration::from_millis(250);
/// The maximum restart delay. The backoff resets once the agent has run for this long.
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// The handled signals, by priority. Ctrl-C also stops the agent, whose exit must not be mistaken
/// for a crash.
const SIGNALS: [Signal; 7] = [
    Signal::TERM,
    Signal::INT,
    Signal::CHILD,
    Signal::HUP,
    Signal::QUIT,
    Signal::USR1,
    Signal::USR2,
];

/// Runs the agent, `program`, until SIGTERM or SIGINT, and then stops all processes. Returns the
/// exit code.
pub fn run(program: &Path, arguments: &[OsString]) -> io::Result<u8> {
    if std::process::id() != 1 {
        log("must run as PID 1; make it the container's entry point, or use `deployinatord run`");
        return Ok(EXIT_USAGE);
    }
    if !fs::read_link("/proc/self").is_ok_and(|target| target == Path::new("1")) {
        log(
            "/proc is missing or belongs to another PID namespace; run `mount -t proc proc /proc` first",
        );
        return Ok(EXIT_USAGE);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (agent, code) = runtime.block_on(supervise(program, arguments))?;
    shutdown::stop_all(agent)?;
    Ok(code)
}

/// Keeps the agent running until shutdown. Returns the agent's pid, if it is still running, and the
/// exit code.
async fn supervise(program: &Path, arguments: &[OsString]) -> io::Result<(Option<Pid>, u8)> {
    let mut signals = Signals::listen()?;
    let mut agent = Some(spawn(program, arguments)?);
    let mut is_first_start = true;
    let mut backoff = Backoff { start: Instant::now(), delay: MIN_BACKOFF };
    loop {
        tokio::select! {
            biased;
            signal = signals.next() => match signal {
                Signal::TERM | Signal::INT => return Ok((agent, 0)),
                Signal::CHILD => {
                    let Some(status) = reap(agent) else { continue };
                    if is_first_start && status.code() == Some(EXIT_USAGE.into()) {
                        return Ok((None, EXIT_USAGE));
                    }
                    (agent, is_first_start) = (None, false);
                    log(format_args!("the agent exited ({status}); restarting it in {:?}", backoff.schedule()));
                }
                other => match agent {
                    Some(agent) => send(agent, other),
                    // Restart immediately on SIGHUP, because the configuration may have been fixed.
                    None if other == Signal::HUP => backoff.start = Instant::now(),
                    None => (),
                },
            },
            () = sleep_until(backoff.start), if agent.is_none() => match spawn(program, arguments) {
                Ok(pid) => agent = Some(pid),
                Err(error) => log(format_args!("{error}; retrying in {:?}", backoff.schedule())),
            },
        }
    }
}

struct Backoff {
    /// The start time of the running agent, or the scheduled time of the next start.
    start: Instant,
    delay: Duration,
}

impl Backoff {
    /// Schedules the next start, and returns the time until then.
    fn schedule(&mut self) -> Duration {
        let delay = if self.start.elapsed() < MAX_BACKOFF { self.delay } else { MIN_BACKOFF };
        *self = Self { start: Instant::now() + delay, delay: (delay * 2).min(MAX_BACKOFF) };
        delay
    }
}

struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    fn listen() -> io::Result<Self> {
        let listen =
            |signal: Signal| Ok((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?));
        SIGNALS.into_iter().map(listen).collect::<io::Result<_>>().map(Self)
    }

    async fn next(&mut self) -> Signal {
        std::future::poll_fn(|context| {
            let mut streams = self.0.iter_mut();
            let received = streams.find_map(|(signal, stream)| {
                stream.poll_recv(context).is_ready().then_some(*signal)
            });
            received.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

fn spawn(program: &Path, arguments: &[OsString]) -> io::Result<Pid> {
    match Command::new(program).args(arguments).spawn() {
        Ok(child) => Ok(Pid::from_child(&child)),
        Err(error) => {
            Err(io::Error::new(error.kind(), format!("run {}: {error}", program.display())))
        }
    }
}

/// Reaps every child that has exited. Returns the agent's status if it is one of them.
fn reap(agent: Option<Pid>) -> Option<ExitStatus> {
    let mut agent_status = None;
    while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
        if Some(pid) == agent {
            agent_status = Some(ExitStatus::from_raw(status.as_raw()));
        }
    }
    agent_status
}

fn send(agent: Pid, signal: Signal) {
    if let Err(error) = kill_process(agent, signal) {
        log(format_args!("cannot signal the agent: {error}"));
    }
}

/// Unlike `eprintln!`, this does not panic on a closed pipe, which would kill every service.
fn log(message: impl fmt::Display) {
    let _ = writeln!(io::stderr(), "deployinatord init: {message}");
}
