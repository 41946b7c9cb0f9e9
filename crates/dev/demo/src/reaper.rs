//! Kills the descendants of this process. Keepers and services detach from their parents, so this
//! process adopts them.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs, io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, getpid, kill_process, set_child_subreaper};

/// Time between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_secs(8);

/// Makes this process a subreaper, which inherits its orphaned descendants.
pub fn adopt_orphans() -> io::Result<()> {
    Ok(set_child_subreaper(Some(getpid()))?)
}

/// All live descendants of this process.
#[must_use]
pub fn descendants() -> Vec<Pid> {
    let mut children: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    for pid in entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok()) {
        if let Some(parent) = parent(pid) {
            children.entry(parent).or_default().push(pid);
        }
    }
    let mut found = Vec::new();
    let mut pending = vec![getpid().as_raw_nonzero().get()];
    while let Some(pid) = pending.pop() {
        let child_pids = children.remove(&pid).unwrap_or_default();
        found.extend(child_pids.iter().copied().filter_map(Pid::from_raw));
        pending.extend(child_pids);
    }
    found
}

/// Reads the parent pid from `/proc/PID/stat`, two fields after the command name. Returns `None`
/// for a zombie.
fn parent(pid: i32) -> Option<i32> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace();
    let state = fields.next()?;
    (state != "Z").then(|| fields.next()?.parse().ok()).flatten()
}

/// Whether a process's working directory or one of its arguments is inside `dir`.
#[must_use]
pub fn uses_dir(pid: Pid, dir: &Path) -> bool {
    let proc = PathBuf::from(format!("/proc/{}", pid.as_raw_nonzero()));
    let cwd_matches = fs::read_link(proc.join("cwd")).is_ok_and(|cwd| cwd.starts_with(dir));
    let arguments = || fs::read(proc.join("cmdline")).unwrap_or_default();
    cwd_matches
        || arguments()
            .split(|byte| *byte == 0)
            .any(|part| Path::new(OsStr::from_bytes(part)).starts_with(dir))
}

/// Kills the descendants that use `dir`, and waits until they have exited.
pub fn kill_using_dir(dir: &Path) {
    loop {
        let remaining: Vec<Pid> =
            descendants().into_iter().filter(|pid| uses_dir(*pid, dir)).collect();
        if remaining.is_empty() {
            return;
        }
        for pid in remaining {
            // The process may have exited already.
            let _ = kill_process(pid, Signal::KILL);
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Terminates all descendants, and waits until they have exited.
pub fn terminate_all() {
    let began = Instant::now();
    let mut signal = Signal::TERM;
    loop {
        let remaining = descendants();
        if remaining.is_empty() {
            return;
        }
        for pid in remaining {
            // The process may have exited already.
            let _ = kill_process(pid, signal);
        }
        if began.elapsed() > GRACE {
            signal = Signal::KILL;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}
