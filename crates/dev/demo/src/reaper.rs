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
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let found = live_descendants(getpid().as_raw_nonzero().get(), pids.filter_map(Process::read));
    found.into_iter().filter_map(Pid::from_raw).collect()
}

fn live_descendants(root: i32, processes: impl IntoIterator<Item = Process>) -> Vec<i32> {
    let mut children: BTreeMap<i32, Vec<Process>> = BTreeMap::new();
    for process in processes {
        children.entry(process.parent).or_default().push(process);
    }

    let mut found = Vec::new();
    let mut pending = vec![root];
    while let Some(pid) = pending.pop() {
        for child in children.remove(&pid).unwrap_or_default() {
            // A zombie keeps its children until its last thread has exited.
            pending.push(child.pid);
            if !child.is_zombie {
                found.push(child.pid);
            }
        }
    }
    found
}

struct Process {
    pid: i32,
    parent: i32,
    is_zombie: bool,
}

impl Process {
    /// Reads the two fields after the command name in `/proc/PID/stat`.
    fn read(pid: i32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace();
        let is_zombie = fields.next()? == "Z";
        Some(Self { pid, parent: fields.next()?.parse().ok()?, is_zombie })
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn children_of_an_exiting_process_are_found() {
        let agent = Process { pid: 3, parent: 2, is_zombie: true };
        let keeper = Process { pid: 4, parent: 3, is_zombie: false };
        let unrelated = Process { pid: 5, parent: 1, is_zombie: false };
        assert_eq!(live_descendants(2, [agent, keeper, unrelated]), [4]);
    }
}
