//! The cgroup of one program.

use std::os::unix::fs::PermissionsExt as _;

use super::*;

/// The last part of the name of a service's cgroup.
pub(super) const SERVICE_SUFFIX: &str = "serve";

/// A handle to a program's cgroup, which may not exist yet.
#[derive(Debug)]
pub(crate) struct Group {
    dir: PathBuf,
}

/// Moves this process back to its original cgroup when dropped.
#[derive(Debug)]
pub(crate) struct EnterGuard {
    home: PathBuf,
}

impl Group {
    /// The cgroup below `base` for the service or migration of the keeper directory `keeper`.
    pub(crate) fn new(base: &Path, keeper: &Path, writer: Writer) -> Self {
        let program = match writer {
            Writer::Service => SERVICE_SUFFIX,
            Writer::Migration => "migrate",
        };
        Self::named(base, keeper, program)
    }

    /// Like [`Self::new`], with an arbitrary name suffix.
    pub(crate) fn named(base: &Path, keeper: &Path, program: &str) -> Self {
        use std::os::unix::ffi::OsStrExt;
        let name = keeper.file_name().unwrap_or_default().to_string_lossy();
        let sum = crate::record::checksum(keeper.as_os_str().as_bytes());
        Self { dir: base.join(format!("{name}-{sum:016x}-{program}")) }
    }

    /// Recreates the cgroup, which resets its counters. The process limit is raised to make room
    /// for the keeper's threads.
    pub(crate) fn create(&self, limits: &Limits) -> Result<(), CgroupError> {
        self.remove();
        match fs::create_dir(&self.dir) {
            // Leftover processes prevented the removal. The limits apply to them too.
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
            result => result.map_err(io_error("create", &self.dir))?,
        }
        // Set the mode explicitly, so that the program can read its limits regardless of the umask.
        let _ = fs::set_permissions(&self.dir, fs::Permissions::from_mode(0o755));
        let keeper_threads =
            fs::read_dir("/proc/self/task").map_or(1, |tasks| tasks.count() as u64);
        self.limit(&Limits {
            processes: limits.processes.map(|max| max + keeper_threads),
            ..*limits
        })
    }

    /// Applies the given limits, and resets the others to their defaults.
    pub(crate) fn limit(&self, limits: &Limits) -> Result<(), CgroupError> {
        // Disable swap under a memory limit, or the program would swap and slow down the whole
        // host.
        let _ =
            write(&self.dir.join("memory.swap.max"), limits.memory_bytes.map_or("max", |_| "0"));
        let set = [
            ("memory.max", limits.memory_bytes, "max"),
            ("pids.max", limits.processes, "max"),
            ("cpu.weight", limits.cpu_weight, "100"),
        ];
        for (name, value, default) in set {
            let file = self.dir.join(name);
            let Some(value) = value else {
                // The file is missing if its controller is disabled; then there is nothing to
                // reset.
                let _ = write(&file, default);
                continue;
            };
            match write(&file, &value.to_string()) {
                // Without the pids controller, `RLIMIT_NPROC` is used instead.
                Err(e) if e.kind() == io::ErrorKind::NotFound && name == "pids.max" => {}
                written => written.map_err(io_error("write", &file))?,
            }
        }
        Ok(())
    }

    pub(crate) fn limits_pids(&self) -> bool {
        self.dir.join("pids.max").exists()
    }

    /// Moves this process into the cgroup until the guard is dropped, so that new children start
    /// inside it.
    pub(crate) fn enter(&self) -> Result<EnterGuard, CgroupError> {
        let own = fs::read_to_string("/proc/self/cgroup")
            .map_err(io_error("read", Path::new("/proc/self/cgroup")))?;
        let mounts = fs::read_to_string("/proc/self/mountinfo");
        let mounts = mounts.map_err(io_error("read", Path::new("/proc/self/mountinfo")))?;
        let mount = mount(&mounts).ok_or(CgroupError::Missing)?;
        let path =
            own.lines().find_map(|line| line.strip_prefix("0::/")).ok_or(CgroupError::Missing)?;
        let home = mount.join(path);
        join(&self.dir).map_err(io_error("enter", &self.dir))?;
        Ok(EnterGuard { home })
    }

    /// The pids in this cgroup and its descendants.
    pub(crate) fn pids(&self) -> BTreeSet<u32> {
        fn gather(dir: &Path, found: &mut BTreeSet<u32>) {
            let Ok(text) = fs::read_to_string(dir.join("cgroup.procs")) else { return };
            found.extend(text.lines().filter_map(|line| line.parse::<u32>().ok()));
            let below = fs::read_dir(dir).into_iter().flatten().flatten();
            let dirs = below.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
            dirs.for_each(|entry| gather(&entry.path(), found));
        }
        let mut found = BTreeSet::new();
        gather(&self.dir, &mut found);
        found
    }

    /// The number of processes that the OOM killer has killed.
    pub(crate) fn oom_kills(&self) -> u64 {
        self.memory_events("oom_kill ")
    }

    /// Whether the cgroup hit its own memory limit, as opposed to the host running out of memory.
    pub(crate) fn hit_memory_limit(&self) -> bool {
        self.memory_events("oom ") > 0
    }

    fn memory_events(&self, name: &str) -> u64 {
        let events = fs::read_to_string(self.dir.join("memory.events")).unwrap_or_default();
        let count = events.lines().find_map(|line| line.strip_prefix(name));
        count.and_then(|count| count.trim().parse().ok()).unwrap_or(0)
    }

    /// Removes the cgroup and its descendants, except those that still contain processes.
    pub(crate) fn remove(&self) {
        fn remove(dir: &Path) {
            let below = fs::read_dir(dir).into_iter().flatten().flatten();
            below
                .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
                .for_each(|entry| remove(&entry.path()));
            let _ = fs::remove_dir(dir);
        }
        remove(&self.dir);
    }
}

impl Drop for EnterGuard {
    fn drop(&mut self) {
        if let Err(error) = join(&self.home) {
            tracing::error!(%error, home = %self.home.display(), "failed to return to the supervisor's own cgroup");
        }
    }
}

/// Moves this process into `cgroup`.
fn join(cgroup: &Path) -> io::Result<()> {
    write(&cgroup.join("cgroup.procs"), "0")
}

/// Writes to an existing file.
fn write(file: &Path, text: &str) -> io::Result<()> {
    use io::Write;
    fs::OpenOptions::new().write(true).open(file)?.write_all(text.as_bytes())
}
