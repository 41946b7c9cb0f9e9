//! What the keeper lays aside of what came with it.
//!
//! Everything that it starts inherits from it in turn, and is to start as if init had started it, whoever started the agent, and from where. The
//! standard library does its part at each start: it gives SIGPIPE back its default.
//! Absent on purpose: resource limits and cgroups, which are the agent's where the configuration says nothing else.

use std::{fs, io};

use nix::sys::signal::SigSet;
use rustix::{
    fs::Mode,
    process::{Pid, setpriority_process},
    thread::{sched_getaffinity, sched_setaffinity},
};
use tokio::signal::unix::{SignalKind, signal};

/// Not to be listened to: SIGPIPE is ignored by every Rust program, and by none that it starts. The two others are the C library's own, which ignores them
/// in whatever it starts.
const PASSED_OVER: [i32; 3] = [13, 32, 33];

/// Cuts every tie to the caller that can be cut before there is a runtime.
pub(super) fn detach() -> io::Result<()> {
    close_inherited()?;
    SigSet::empty().thread_set_mask()?;
    // Refused to the head of a process group. Then a shell or a test started it, and it has a group of its own.
    if let Err(e) = rustix::process::setsid()
        && e != rustix::io::Errno::PERM
    {
        return Err(e.into());
    }
    rustix::process::umask(Mode::from_raw_mode(0o022));
    // What a service leaves behind when it dies falls to the keeper, and not to init, where nobody would find it.
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    become_ordinary();
    Ok(())
}

/// Gives up the advantages that an agent may have been given, such as never to be killed for memory: a service with them would harm its host.
/// To give up a disadvantage takes privileges; without them it stays, as it does for every program of such a user.
fn become_ordinary() {
    let refused = |what: &str, error: &dyn std::fmt::Display| {
        tracing::warn!(%error, "services and migrations will inherit the agent's {what}");
    };
    if let Err(error) = fs::write("/proc/self/oom_score_adj", "0") {
        refused("OOM score", &error);
    }
    if let Err(error) = setpriority_process(None, 0) {
        refused("nice value", &error);
    }
    // Not simply all processors: some may have been set apart when the system was started.
    let processors = sched_getaffinity(Some(Pid::INIT)).and_then(|all| sched_setaffinity(None, &all));
    if let Err(error) = processors {
        refused("CPU affinity", &error);
    }
}

/// Listens to the signals that were ignored when the keeper was started, as after `nohup`, and does nothing about them. To the keeper that is the
/// same; but a program that is started goes on ignoring what was ignored, and has the default for what was listened to (execve(2)).
///
/// SIGILL, SIGFPE and SIGSEGV cannot be listened to, and need not be: the kernel ends a program for its own fault even if it ignores them.
pub(super) fn hear_what_was_ignored() -> io::Result<()> {
    for number in ignored(&fs::read_to_string("/proc/self/status")?) {
        if let Err(error) = signal(SignalKind::from_raw(number)) {
            tracing::warn!(%error, number, "services and migrations will inherit a signal that the agent ignores");
        }
    }
    Ok(())
}

/// The numbers of the signals that a process with this `/proc/PID/status` ignores.
fn ignored(status: &str) -> Vec<i32> {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    (1..=64).filter(|number| mask >> (number - 1) & 1 == 1 && !PASSED_OVER.contains(number)).collect()
}

/// Closes every file but the standard ones that came from the caller. Our own are told by being closed on exec, so no other
/// part of this process loses anything.
fn close_inherited() -> io::Result<()> {
    const CLOSED_ON_EXEC: u32 = 0o2_000_000;
    for entry in fs::read_dir("/proc/self/fd")? {
        let Some(fd) = entry?.file_name().to_str().and_then(|name| name.parse::<i32>().ok()) else {
            continue;
        };
        let Ok(about) = fs::read_to_string(format!("/proc/self/fdinfo/{fd}")) else { continue };
        let flags = about.lines().find_map(|line| line.strip_prefix("flags:"));
        let flags = flags.and_then(|flags| u32::from_str_radix(flags.trim(), 8).ok());
        if fd > 2 && flags.is_some_and(|flags| flags & CLOSED_ON_EXEC == 0) {
            nix::unistd::close(fd)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_signals_are_read_from_their_mask() {
        assert_eq!(ignored("SigBlk:\t0000000000000001\nSigIgn:\t8000000180001005\nSigCgt:\t2\n"), [1, 3, 64]);
        assert_eq!(ignored("Name:\tx\n"), [] as [i32; 0]);
    }
}
