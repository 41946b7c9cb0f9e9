//! Stops the agent, the keepers, the services and all other processes, in that order.
//!
//! Keepers exit before the services, so that they neither restart a service nor record a result for
//! an interrupted migration. To the next agent, the shutdown looks like a reboot.

use std::{
    ffi::OsStr,
    fs, io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use ports::supervisor::KillMode;
use rustix::process::{Pid, Signal, WaitOptions, wait};

use super::{log, reap, send};
use crate::{
    keeper::signal_number,
    processes::{self, GroupLeader, Stat},
    record::{RecordFile, Stage},
};

/// How long services may take to stop. Uses systemd's default, because only the agent knows the
/// policy's `stop_grace`. The container runtime applies its own timeout too.
const SERVICE_TIMEOUT: Duration = Duration::from_secs(90);
const PROCESS_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Stops all processes in order. The kernel kills any survivors when PID 1 exits.
pub(super) fn stop_all(agent: Option<Pid>) -> io::Result<()> {
    if let Some(agent) = agent {
        send(agent, Signal::TERM);
        if !wait_until("the agent", PROCESS_TIMEOUT, || reap(Some(agent)).is_some()) {
            send(agent, Signal::KILL);
        }
    }

    let (keepers, dirs): (Vec<Stat>, Vec<PathBuf>) = processes::all()?
        .into_iter()
        .filter_map(|stat| Some((stat, keeper_dir(stat.pid)?)))
        .unzip();
    signal_each(&keepers, Signal::TERM);
    wait_until("a supervisor", PROCESS_TIMEOUT, || have_exited(&keepers));

    let all = processes::all()?;
    let stopping: Vec<Stat> = keepers
        .iter()
        .zip(&dirs)
        .filter_map(|(stat, dir)| stop_service(&all, stat.pid, dir))
        .flatten()
        .collect();
    wait_until("a service", SERVICE_TIMEOUT, || have_exited(&stopping));

    signal_each(&processes::descendants()?, Signal::TERM);
    wait_until("a process", PROCESS_TIMEOUT, || {
        reap(None);
        // `wait` fails when no children are left.
        wait(WaitOptions::NOHANG).is_err()
    });
    Ok(())
}

fn keeper_dir(pid: u32) -> Option<PathBuf> {
    let command_line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    match command_line.split(|byte| *byte == 0).collect::<Vec<_>>()[..] {
        [_, b"keeper", b"--dir", dir, ..] => Some(OsStr::from_bytes(dir).into()),
        _ => None,
    }
}

/// Applies the service's `stop_signal` and `kill_mode`, and returns the processes that got the
/// signal.
fn stop_service(all: &[Stat], keeper: u32, dir: &Path) -> Option<Vec<Stat>> {
    let service = RecordFile::new(dir).load().ok()??.service?;
    let Stage::Running(identity) = service.run.stage else { return None };
    let launch = &service.run.launch;
    let mut members = processes::members(
        all,
        GroupLeader { identity, environment: &launch.environment },
        None,
        keeper,
    );
    if service.kill_mode == KillMode::Mixed {
        members.retain(|member| member.pid == identity.pid);
    }
    signal_each(&members, signal_number(launch.options.stop_signal));
    Some(members)
}

fn signal_each(targets: &[Stat], signal: Signal) {
    for target in targets {
        if let Err(error) = processes::signal(target.identity(), signal) {
            log(format_args!("cannot signal process {}: {error}", target.pid));
        }
    }
}

fn have_exited(targets: &[Stat]) -> bool {
    reap(None);
    !targets.iter().any(|target| processes::is_alive(target.identity()).unwrap_or(false))
}

fn wait_until(subject: &str, timeout: Duration, mut has_stopped: impl FnMut() -> bool) -> bool {
    let deadline = Instant::now() + timeout;
    while !has_stopped() {
        if deadline <= Instant::now() {
            log(format_args!("{subject} did not stop within {timeout:?}"));
            return false;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    true
}
