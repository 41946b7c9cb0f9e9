//! Sets up init's mount namespace, from which runc takes the container's mounts.

use std::{
    fs, io,
    os::fd::{AsRawFd, OwnedFd},
    path::{Path, PathBuf},
};

use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, unshare},
};
use rustix::fs::{Mode, OFlags};

use super::context;

/// No mount honours setuid bits or device files.
pub(super) const UNPRIVILEGED: MsFlags = MsFlags::MS_NOSUID.union(MsFlags::MS_NODEV);
const CGROUPS: &str = "/sys/fs/cgroup";
const NONE: Option<&str> = None;

/// Enters a new mount namespace. The process must have only one thread.
pub(super) fn isolate() -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    // With slave propagation, this namespace does not keep the host from unmounting its file
    // systems.
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE)?;
    let restricted = UNPRIVILEGED | MsFlags::MS_NOEXEC;
    mount(Some("proc"), "/proc", Some("proc"), restricted, NONE)?;
    // Make /sys read-only. This also keeps runc from moving the program out of the keeper's cgroup.
    for point in mount_points()?.iter().filter(|point| point.starts_with("/sys")) {
        match mount(
            NONE,
            point,
            NONE,
            MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY | restricted,
            NONE,
        ) {
            // Another mount hides this one.
            Err(nix::Error::ENOENT | nix::Error::EINVAL) => (),
            remounted => remounted?,
        }
    }
    Ok(())
}

fn mount_points() -> io::Result<Vec<PathBuf>> {
    let table = fs::read("/proc/self/mountinfo")?;
    let table = String::from_utf8_lossy(&table);
    Ok(table.lines().filter_map(|line| line.split(' ').nth(4)).map(PathBuf::from).collect())
}

pub(super) fn open(path: &Path) -> io::Result<OwnedFd> {
    let opened = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
    opened.map_err(context(&format!("open {}", path.display())))
}

/// Bind-mounts `source` at `target`. Not recursive, because submounts could not be made read-only
/// in one step.
pub(super) fn bind(source: &OwnedFd, target: &Path, is_writable: bool) -> io::Result<()> {
    let source = path_of(source);
    if source.is_dir() {
        fs::create_dir(target)?;
    } else {
        fs::write(target, "")?;
    }
    mount(Some(&source), target, NONE, MsFlags::MS_BIND, NONE)?;
    let own = rustix::fs::statvfs(target)?.f_flag;
    let mut flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | UNPRIVILEGED;
    flags.set(
        MsFlags::MS_RDONLY,
        !is_writable || own.contains(rustix::fs::StatVfsMountFlags::RDONLY),
    );
    flags.set(MsFlags::MS_NOEXEC, own.contains(rustix::fs::StatVfsMountFlags::NOEXEC));
    Ok(mount(NONE, target, NONE, flags, NONE)?)
}

/// A path to an open file that no later mount can hide, and that needs no escaping in mount
/// options.
pub(super) fn path_of(file: &impl AsRawFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

pub(super) fn tmpfs(target: &Path, options: &str) -> io::Result<()> {
    mount(Some("tmpfs"), target, Some("tmpfs"), UNPRIVILEGED, Some(options))
        .map_err(context("mount a tmpfs"))
}

/// Limits a tmpfs to its present content and `free_bytes` more.
pub(super) fn limit_tmpfs(target: &Path, free_bytes: u64) -> io::Result<()> {
    let usage = rustix::fs::statvfs(target)?;
    let options =
        format!("size={}", (usage.f_blocks - usage.f_bfree) * usage.f_frsize + free_bytes);
    Ok(mount(NONE, target, NONE, MsFlags::MS_REMOUNT | UNPRIVILEGED, Some(options.as_str()))?)
}

/// Makes this process's cgroup the root of `/sys/fs/cgroup`. `staging` is created as a temporary
/// mount point.
///
/// Scripts read their limit from `/sys/fs/cgroup/memory.max`. Language runtimes find that file
/// through `/proc/self/cgroup` and `mountinfo`, so those two must agree with the new mount.
pub(super) fn show_own_cgroup(staging: &Path) -> io::Result<()> {
    let listed = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let own = listed
        .lines()
        .find_map(|line| line.strip_prefix("0::/"))
        .map(|path| Path::new(CGROUPS).join(path));
    // Skip cgroup v1, under which services have no memory limit.
    let Some(own) = own.filter(|own| own.join("cgroup.controllers").exists()) else {
        return Ok(());
    };
    bind(&open(&own)?, staging, false)?;
    // If the host is itself a container, the mount may be locked. The new one then hides it.
    let _ = umount2(CGROUPS, MntFlags::MNT_DETACH);
    mount(Some(staging), CGROUPS, NONE, MsFlags::MS_BIND, NONE)?;
    Ok(unshare(CloneFlags::CLONE_NEWCGROUP)?)
}
