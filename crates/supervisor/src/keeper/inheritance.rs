//! Resets the process state that the keeper inherits from the agent.
//!
//! Services inherit from the keeper, and should start as if init had started them, however the
//! agent was launched. The standard library resets SIGPIPE at each spawn.
//!
//! Out of scope: resource limits and cgroups, which default to the agent's.

use std::{fs, io};

use nix::sys::signal::SigSet;
use rustix::{
    fs::Mode,
    process::{Pid, setpriority_process},
    thread::{sched_getaffinity, sched_setaffinity},
};
use tokio::signal::unix::{SignalKind, signal};

/// Ignored signals that get no handler. Rust ignores SIGPIPE, but resets it in children. 32 and 33
/// are reserved by libc, which ignores them in every process that it spawns.
const SKIPPED_SIGNALS: [i32; 3] = [13, 32, 33];

/// Detaches from the parent process. Must run before the runtime starts.
pub(super) fn detach() -> io::Result<()> {
    close_inherited()?;
    SigSet::empty().thread_set_mask()?;
    // `EPERM` means that the keeper already leads a process group, as when a shell or a test starts
    // it.
    if let Err(e) = rustix::process::setsid()
        && e != rustix::io::Errno::PERM
    {
        return Err(e.into());
    }
    rustix::process::umask(Mode::from_raw_mode(0o022));
    // Reparent a service's orphans to the keeper instead of init, so that they can be found.
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    reset_priorities();
    Ok(())
}

/// Resets the OOM score, nice value and CPU affinity: a service that inherited OOM immunity could
/// harm the host. Raising a priority needs privileges, so an unprivileged keeper keeps a lowered
/// one.
fn reset_priorities() {
    let warn = |setting: &str, error: &dyn std::fmt::Display| {
        tracing::warn!(%error, "services and migrations will inherit the agent's {setting}");
    };
    if let Err(error) = fs::write("/proc/self/oom_score_adj", "0") {
        warn("OOM score", &error);
    }
    if let Err(error) = setpriority_process(None, 0) {
        warn("nice value", &error);
    }
    // Copy init's affinity, because some CPUs may have been isolated at boot.
    let processors =
        sched_getaffinity(Some(Pid::INIT)).and_then(|all| sched_setaffinity(None, &all));
    if let Err(error) = processors {
        warn("CPU affinity", &error);
    }
}

/// Installs no-op handlers for signals that were ignored at startup, for example under `nohup`.
/// `execve(2)` keeps ignored signals ignored, but resets handled ones to their default.
///
/// SIGILL, SIGFPE and SIGSEGV cannot be handled here, but the kernel kills a faulting process even
/// if it ignores them.
pub(super) fn handle_ignored_signals() -> io::Result<()> {
    for number in ignored(&fs::read_to_string("/proc/self/status")?) {
        if let Err(error) = signal(SignalKind::from_raw(number)) {
            tracing::warn!(%error, number, "services and migrations will inherit a signal that the agent ignores");
        }
    }
    Ok(())
}

/// Parses the ignored signals from the content of `/proc/PID/status`.
fn ignored(status: &str) -> Vec<i32> {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    (1..=64)
        .filter(|number| mask >> (number - 1) & 1 == 1 && !SKIPPED_SIGNALS.contains(number))
        .collect()
}

/// Closes inherited descriptors other than stdio. Descriptors that this process opened have
/// `O_CLOEXEC`, and stay open.
fn close_inherited() -> io::Result<()> {
    const CLOSED_ON_EXEC: u32 = 0o2_000_000;
    for entry in fs::read_dir("/proc/self/fd")? {
        let Some(fd) = entry?.file_name().to_str().and_then(|name| name.parse::<i32>().ok()) else {
            continue;
        };
        let Ok(fdinfo) = fs::read_to_string(format!("/proc/self/fdinfo/{fd}")) else { continue };
        let flags = fdinfo.lines().find_map(|line| line.strip_prefix("flags:"));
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
        assert_eq!(
            ignored("SigBlk:\t0000000000000001\nSigIgn:\t8000000180001005\nSigCgt:\t2\n"),
            [1, 3, 64]
        );
        assert_eq!(ignored("Name:\tx\n"), [] as [i32; 0]);
    }
}
