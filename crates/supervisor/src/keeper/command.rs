//! The keeper of one command or job: it starts the command once, records the result, and exits.
//!
//! The command inherits the keeper's standard streams, so the keeper relays no data. The agent
//! sends two signals: SIGTERM stops the command, and SIGUSR1 confirms that the input is complete.

use std::{
    fs::{self, File},
    io,
    os::fd::AsFd as _,
    path::Path,
    time::{Duration, Instant},
};

use ports::supervisor::{Exit, Launch};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    process::{self, Pid, Resource, Rlimit, Signal, WaitOptions},
};
use tokio::{
    signal::unix::{self, SignalKind, signal},
    time::sleep,
};

use super::{
    exec::{self, Input, Streams},
    inheritance, lifecycle,
};
use crate::{
    cgroup::Group,
    logs,
    processes::{self, GroupLeader, Identity},
    runs::{Mode, Record, Request, Run, leftovers},
};

/// The time between the stop signal and SIGKILL.
const STOP_GRACE: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const KILL_ATTEMPTS: usize = 20;

/// Runs the command that the agent has prepared in `dir`. Call this first, in a dedicated process.
///
/// # Errors
/// The directory is unusable, or the process cannot be detached.
pub fn run(dir: &Path) -> io::Result<()> {
    inheritance::detach()?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(event_loop(dir))
}

async fn event_loop(dir: &Path) -> io::Result<()> {
    inheritance::handle_ignored_signals()?;
    let run = Run::at(dir.to_owned());
    let request: Request = serde_json::from_slice(&fs::read(run.request_file())?)?;
    // The request contains the service's environment, which may hold secrets.
    fs::remove_file(run.request_file())?;
    let mut events = Events::new(request.mode)?;
    let mut record = run.load()?;
    record.keeper = processes::identify(std::process::id())?;
    run.save(&record)?;
    let group = request.launch.options.cgroup.as_ref().map(|base| Group::named(base, dir, "run"));
    match start(&request, group.as_ref()) {
        Ok(process) => {
            record.process = Some(process);
            // If the record cannot be saved, kill the command at once, because the agent could
            // neither find nor stop it.
            if run.save(&record).is_ok() {
                events.supervise(&run, &request, process, &mut record).await;
                if record.about.job.is_some() && !record.stopped && !record.timed_out {
                    record.left_processes = has_left_processes(&run, &request.launch, process);
                }
            }
            kill_remaining(&request.launch, process).await;
        }
        Err(error) => record.not_started = Some(error.to_string()),
    }
    group.iter().for_each(Group::remove);
    let saved = run.save(&record);
    if let Some(removal) = exec::remove_root(&request.launch) {
        let _ = removal.join();
    }
    saved
}

fn start(request: &Request, group: Option<&Group>) -> io::Result<Identity> {
    let Request { launch, mode, open_files, .. } = request;
    if open_files.is_some() {
        process::setrlimit(
            Resource::Nofile,
            Rlimit { current: *open_files, ..process::getrlimit(Resource::Nofile) },
        )?;
    }
    let environment = exec::prepare(launch).map_err(io::Error::other)?;
    let streams = Streams {
        input: match mode {
            Mode::Detached => Input::Empty,
            Mode::Pipes | Mode::Terminal(_) => {
                Input::Stream(io::stdin().as_fd().try_clone_to_owned()?)
            }
        },
        output: io::stdout().as_fd().try_clone_to_owned()?,
        errors: io::stderr().as_fd().try_clone_to_owned()?,
        notify: None,
    };
    let has_terminal = matches!(mode, Mode::Terminal(_));
    if has_terminal {
        // The keeper acquires the terminal as session leader, because doing so in the child would
        // need `unsafe` code.
        process::ioctl_tiocsctty(io::stdin())?;
    }
    let started = exec::start(launch, &environment, group, streams)
        .map_err(|error| io::Error::other(error.message()))?;
    if let Some(pid) = Pid::from_raw(started.pid.cast_signed()).filter(|_| has_terminal) {
        // Resume the command, which is suspended if it used the terminal too early. Both calls fail
        // if it has exited.
        let _ = rustix::termios::tcsetpgrp(io::stdin(), pid);
        let _ = process::kill_process_group(pid, Signal::CONT);
    }
    Ok(started)
}

/// Signal handlers, installed before the command starts so that none is missed.
struct Events {
    child: unix::Signal,
    stop: unix::Signal,
    input_ended: unix::Signal,
    /// Keeps the input pipe open, so that the command does not mistake an agent crash for the end
    /// of its input.
    input: Option<File>,
}

impl Events {
    fn new(mode: Mode) -> io::Result<Self> {
        // Keep terminal signals from killing the keeper. The handlers stay installed after their
        // streams are dropped.
        for kind in [SignalKind::hangup(), SignalKind::interrupt(), SignalKind::quit()] {
            drop(signal(kind)?);
        }
        Ok(Self {
            child: signal(SignalKind::child())?,
            stop: signal(SignalKind::terminate())?,
            input_ended: signal(SignalKind::user_defined1())?,
            input: (mode == Mode::Pipes)
                .then(|| File::options().write(true).open("/proc/self/fd/0"))
                .transpose()?,
        })
    }

    /// Waits for the command to exit, and notes the result in `record`.
    async fn supervise(
        &mut self,
        run: &Run,
        request: &Request,
        process: Identity,
        record: &mut Record,
    ) {
        let mut must_stop = false;
        let mut kill_at = None;
        loop {
            tokio::select! {
                _ = self.child.recv() => (),
                _ = self.stop.recv() => must_stop = true,
                _ = self.input_ended.recv() => self.input = None,
                () = sleep(POLL_INTERVAL) => (),
            }
            let exit = reap(process);
            if request.mode == Mode::Detached {
                // A failure is retried in the next iteration.
                let _ = logs::trim(&run.output_file(), request.log_limit_bytes);
            } else {
                must_stop |= is_disconnected();
            }
            if exit.is_some() {
                record.exit = exit;
                record.stopped = must_stop;
                record.duration = record.elapsed();
                return;
            }
            record.timed_out |= !must_stop && record.is_overdue();
            if (must_stop || record.timed_out) && kill_at.is_none() {
                kill_at = Some(Instant::now() + STOP_GRACE);
                // Interactive shells ignore SIGTERM.
                let stop = if matches!(request.mode, Mode::Terminal(_)) {
                    Signal::HUP
                } else {
                    Signal::TERM
                };
                signal_all(&request.launch, process, stop);
            } else if kill_at.is_some_and(|at| at <= Instant::now()) {
                signal_all(&request.launch, process, Signal::KILL);
            }
        }
    }
}

/// Whether the agent's end of the output is closed.
fn is_disconnected() -> bool {
    let output = io::stdout();
    poll(&mut [PollFd::new(&output, PollFlags::empty())], Some(&Timespec::default())) == Ok(1)
}

/// Reaps children, including orphans. Returns the command's exit if it is among them.
fn reap(command: Identity) -> Option<Exit> {
    let mut exit = None;
    while let Ok(Some((pid, status))) = process::wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
        if status.stopping_signal() == Some(Signal::TSTP.as_raw()) {
            // Resume a command that Ctrl-Z suspended, because no shell is there to do so.
            let _ = process::kill_process_group(pid, Signal::CONT);
        } else if !status.stopped() && pid.as_raw_nonzero().get().cast_unsigned() == command.pid {
            exit = Some(lifecycle::exit(status));
        }
    }
    exit
}

/// Signals the command and its descendants. Returns whether any may be left.
fn signal_all(launch: &Launch, identity: Identity, signo: Signal) -> bool {
    let Ok(candidates) = processes::descendants() else { return true };
    let leader = GroupLeader { identity, environment: &launch.environment };
    let members = processes::members(&candidates, leader, None, std::process::id());
    processes::signal_all(&members, identity, signo).is_err() || !members.is_empty()
}

fn has_left_processes(run: &Run, launch: &Launch, command: Identity) -> bool {
    if launch.options.container.is_some() {
        return leftovers::has_notice(run).unwrap_or(false);
    }
    leftovers::outlast_grace(|| {
        reap(command);
        // The keeper adopts orphans, so this fails only once it has no descendants.
        process::wait(WaitOptions::NOHANG).is_ok()
    })
}

/// Kills leftover processes, which would keep the output open and use a release that is no longer
/// pinned.
async fn kill_remaining(launch: &Launch, command: Identity) {
    for _ in 0..KILL_ATTEMPTS {
        if !signal_all(launch, command, Signal::KILL) {
            return;
        }
        sleep(POLL_INTERVAL).await;
        reap(command);
    }
}
