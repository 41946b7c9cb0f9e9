//! Removes the cgroups that scenarios create. Unlike their other resources, cgroups outlive their
//! namespaces.

use std::{
    fs, io,
    path::Path,
    process, thread,
    time::{Duration, Instant},
};

/// The cgroup mount points: v2, v1 and hybrid.
const MOUNT_POINTS: [&str; 3] =
    ["/sys/fs/cgroup", "/sys/fs/cgroup/systemd", "/sys/fs/cgroup/unified"];
/// The name prefix, which is followed by the process id of the run.
const PREFIX: &str = "deployinator-lab-";
/// How long to wait for a cgroup's processes to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The cgroups of this run. Dropping it removes them, and those of runs that were killed.
pub(super) struct Cgroups;

impl Cgroups {
    /// The required name prefix for this run's cgroups.
    pub(super) fn name() -> String {
        format!("{PREFIX}{}", process::id())
    }
}

impl Drop for Cgroups {
    fn drop(&mut self) {
        let is_finished =
            |run| run == process::id() || !Path::new(&format!("/proc/{run}")).exists();
        for tree in MOUNT_POINTS {
            sweep(Path::new(tree), is_finished);
        }
    }
}

/// Removes the cgroups of finished runs.
fn sweep(tree: &Path, is_finished: impl Fn(u32) -> bool) {
    let Ok(entries) = fs::read_dir(tree) else { return };
    for entry in entries.flatten() {
        let name = entry.file_name();
        if name.to_str().and_then(run_pid).is_some_and(&is_finished)
            && let Err(error) = remove(&entry.path())
        {
            eprintln!("lab: remove the cgroup {}: {error}", entry.path().display());
        }
    }
}

fn run_pid(name: &str) -> Option<u32> {
    name.strip_prefix(PREFIX)?.split('-').next()?.parse().ok()
}

/// Removes a cgroup and its descendants. The kernel removes their files.
fn remove(cgroup: &Path) -> io::Result<()> {
    for entry in fs::read_dir(cgroup)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove(&entry.path())?;
        }
    }
    let deadline = Instant::now() + EXIT_TIMEOUT;
    loop {
        match fs::remove_dir(cgroup) {
            // Its last processes were killed, and are not gone yet.
            Err(error)
                if error.kind() == io::ErrorKind::ResourceBusy && Instant::now() < deadline =>
            {
                thread::sleep(Duration::from_millis(20));
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sweep_removes_only_finished_runs() {
        let tree = std::env::temp_dir().join(format!("deployinator-cgroups-{}", process::id()));
        let all = [
            "deployinator-lab-7-a/payload/x",
            "deployinator-lab-7-b",
            "deployinator-lab-77-a",
            "init",
        ];
        for cgroup in all {
            fs::create_dir_all(tree.join(cgroup)).unwrap();
        }
        sweep(&tree, |run| run == 7);
        let left: Vec<bool> = all.iter().map(|cgroup| tree.join(cgroup).exists()).collect();
        fs::remove_dir_all(&tree).unwrap();
        assert_eq!(left, [false, false, true, true]);
    }
}
