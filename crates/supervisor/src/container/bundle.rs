//! Builds runc's bundle in a tmpfs that only init's mount namespace has. So secrets never reach a disk.
//!
//! runc mounts as the container's root user, who cannot enter the state directory. So init first binds each source into
//! the bundle, and leaves it to runc to resolve the targets inside the image.

use std::{
    collections::BTreeMap,
    fs::{self, File, Permissions},
    io,
    os::{
        fd::{AsRawFd as _, OwnedFd},
        unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, lchown},
    },
    path::{Path, PathBuf},
};

use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
};
use ports::supervisor::{Container, Limits, Mount};
use rustix::fs::{Mode as FileMode, OFlags};
use serde_json::{Value, json};

use super::{Mode, Spec};

/// A directory that every account can reach, and that hides nothing that runc needs.
const BUNDLE: &str = "/dev/shm";
const NOTIFY_TARGET: &str = "/run/deployinator";
/// Name resolution works as on the host.
const HOST_FILES: [&str; 3] = ["/etc/resolv.conf", "/etc/hosts", "/etc/hostname"];
/// Enough for an entry point that prepares files as root and then changes its user. They apply only to the container's ids.
const CAPABILITIES: [&str; 8] = [
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_SETGID",
    "CAP_SETPCAP",
    "CAP_SETUID",
];
const NONE: Option<&str> = None;

/// Enters a new mount namespace, and returns the bundle's directory. The process must have only one thread.
pub(super) fn create(
    spec: &Spec,
    argv: &[String],
    mut variables: BTreeMap<String, String>,
) -> io::Result<&'static Path> {
    let (container, bundle) = (&spec.container, Path::new(BUNDLE));
    rustix::process::umask(FileMode::from_raw_mode(0o022));
    isolate().map_err(context("create a mount namespace"))?;
    let read_only =
        |path: &Path, target: &Path| Mount { source: path.into(), target: target.into(), is_writable: false };
    let host_files =
        HOST_FILES.iter().map(Path::new).filter(|path| path.is_file()).map(|path| read_only(path, path));
    let mut mounts: Vec<Mount> = host_files.chain(container.mounts.iter().cloned()).collect();
    // The folder, because a new keeper replaces the socket. It cannot be listed.
    if let Some(address) = variables.get_mut("NOTIFY_SOCKET")
        && let Some((folder, name)) = address.clone().rsplit_once('/').filter(|_| address.starts_with('/'))
    {
        mounts.push(read_only(Path::new(folder), Path::new(NOTIFY_TARGET)));
        *address = format!("{NOTIFY_TARGET}/{name}");
    }
    // The sources may be below the bundle's mount point.
    let root = open(&container.root)?;
    let sources = mounts.iter().map(|mount| open(&mount.source)).collect::<io::Result<Vec<_>>>()?;
    mount(
        Some("tmpfs"),
        BUNDLE,
        Some("tmpfs"),
        MsFlags::MS_NOSUID | MsFlags::MS_NODEV,
        Some("mode=711,size=64m"),
    )
    .map_err(|errno| context("mount a tmpfs")(errno.into()))?;
    bind(&root, &bundle.join("root"), true).map_err(context("mount the image"))?;
    copy_run(container, bundle).map_err(context("create /run"))?;
    let mut entries = system_mounts();
    for (number, (mount, source)) in mounts.iter().zip(&sources).enumerate() {
        let bound = bundle.join(number.to_string());
        bind(source, &bound, mount.is_writable)
            .map_err(context(&format!("mount {}", mount.source.display())))?;
        entries.push(bind_entry(&bound, &mount.target));
    }
    let file = File::options().write(true).create_new(true).mode(0o600).open(bundle.join("config.json"))?;
    serde_json::to_writer(io::BufWriter::new(file), &configuration(spec, argv, &variables, &entries))?;
    Ok(bundle)
}

fn isolate() -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    // The host can still unmount its file systems.
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE)?;
    let restricted = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("proc"), "/proc", Some("proc"), restricted, NONE)?;
    // This also keeps runc from moving the program out of the keeper's cgroup.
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

fn open(path: &Path) -> io::Result<OwnedFd> {
    let opened = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, FileMode::empty());
    opened.map_err(|errno| context(&format!("open {}", path.display()))(errno.into()))
}

/// Leaves out the mounts below the source, which could not be made read-only in one step.
fn bind(source: &OwnedFd, target: &Path, is_writable: bool) -> io::Result<()> {
    let source = PathBuf::from(format!("/proc/self/fd/{}", source.as_raw_fd()));
    if source.is_dir() {
        fs::create_dir(target)?;
    } else {
        fs::write(target, "")?;
    }
    mount(Some(&source), target, NONE, MsFlags::MS_BIND, NONE)?;
    let own = rustix::fs::statvfs(target)?.f_flag;
    let mut flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    flags.set(MsFlags::MS_RDONLY, !is_writable || own.contains(rustix::fs::StatVfsMountFlags::RDONLY));
    flags.set(MsFlags::MS_NOEXEC, own.contains(rustix::fs::StatVfsMountFlags::NOEXEC));
    Ok(mount(NONE, target, NONE, flags, NONE)?)
}

/// Creates the container's `/run`, with the folders that the image has there.
fn copy_run(container: &Container, bundle: &Path) -> io::Result<()> {
    fn copy(from: &Path, to: &Path) -> io::Result<()> {
        let Some(found) = from.symlink_metadata().ok().filter(fs::Metadata::is_dir) else { return Ok(()) };
        fs::create_dir_all(to)?;
        lchown(to, Some(found.uid()), Some(found.gid()))?;
        fs::set_permissions(to, Permissions::from_mode(found.mode()))?;
        fs::read_dir(from)?
            .try_for_each(|entry| entry.and_then(|it| copy(&it.path(), &to.join(it.file_name()))))
    }
    let run = bundle.join("run");
    fs::create_dir(&run)?;
    lchown(&run, Some(container.first_id), Some(container.first_id))?;
    copy(&bundle.join("root/run"), &run)
}

fn bind_entry(source: &Path, target: &Path) -> Value {
    json!({ "type": "bind", "source": source, "destination": target, "options": ["rbind"] })
}

fn system_mounts() -> Vec<Value> {
    let fresh = |kind: &str, target: &str, options: &[&str]| json!({ "type": kind, "source": kind, "destination": target, "options": options });
    vec![
        // A user namespace cannot mount these anew, because it owns neither the pid nor the network namespace.
        bind_entry(Path::new("/proc"), Path::new("/proc")),
        bind_entry(Path::new("/sys"), Path::new("/sys")),
        fresh("tmpfs", "/dev", &["nosuid", "mode=755", "size=1m"]),
        fresh(
            "devpts",
            "/dev/pts",
            &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"],
        ),
        fresh("tmpfs", "/dev/shm", &["nosuid", "noexec", "nodev", "mode=1777"]),
        fresh("mqueue", "/dev/mqueue", &["nosuid", "noexec", "nodev"]),
        bind_entry(&Path::new(BUNDLE).join("run"), Path::new("/run")),
    ]
}

fn configuration(
    spec: &Spec,
    argv: &[String],
    variables: &BTreeMap<String, String>,
    mounts: &[Value],
) -> Value {
    let Container { first_id, uid, gid, groups, .. } = &spec.container;
    let ids = json!([{ "containerID": 0, "hostID": first_id, "size": Container::IDS }]);
    let held: &[&str] = if *uid == 0 { &CAPABILITIES } else { &[] };
    let Limits { open_files, core_bytes, processes, .. } = spec.limits;
    let limits = [("RLIMIT_NOFILE", open_files), ("RLIMIT_CORE", core_bytes), ("RLIMIT_NPROC", processes)];
    let limits = limits.map(|(kind, max)| max.map(|max| json!({ "type": kind, "soft": max, "hard": max })));
    json!({
        "ociVersion": "1.0.2",
        "root": { "path": "root", "readonly": true },
        "process": {
            "args": argv,
            "env": variables.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>(),
            "cwd": spec.working_directory,
            "terminal": spec.mode == Mode::Terminal,
            "user": { "uid": uid, "gid": gid, "additionalGids": groups },
            "capabilities": { "bounding": CAPABILITIES, "permitted": held, "effective": held },
            "noNewPrivileges": true,
            "rlimits": limits.iter().flatten().collect::<Vec<_>>(),
        },
        "mounts": mounts,
        "linux": {
            "namespaces": [{ "type": "user" }, { "type": "mount" }, { "type": "ipc" }],
            "uidMappings": ids,
            "gidMappings": ids,
        },
    })
}

fn context(attempted: &str) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{attempted}: {error}"))
}
