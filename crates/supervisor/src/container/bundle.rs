//! Builds runc's bundle in a tmpfs that only init's mount namespace has. So secrets never reach a
//! disk.
//!
//! runc mounts as the container's root user, who cannot enter the state directory. So init first
//! binds each source into the bundle, and leaves it to runc to resolve the targets inside the
//! image.

use std::{
    collections::BTreeMap,
    fs::{self, Metadata, Permissions},
    io,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _, lchown, symlink},
    path::Path,
};

use ports::supervisor::{Container, Mount};
use serde_json::{Value, json};

use super::{
    context,
    mounts::{self, bind, open},
    scratch::Scratch,
};

/// The bundle's mount point. Every account can reach it, and mounting over it hides nothing that
/// runc needs.
pub(super) const BUNDLE: &str = "/dev/shm";
const NOTIFY_TARGET: &str = "/run/deployinator";
const HOSTS: &str = "/etc/hosts";
/// The host's files that are mounted into the container, so that name resolution works as on the
/// host.
const HOST_FILES: [&str; 3] = ["/etc/resolv.conf", HOSTS, "/etc/hostname"];
const RUN_FREE_BYTES: u64 = 64 << 20;

/// Mounts the container's files in [`BUNDLE`], and returns the mounts for runc's configuration.
pub(super) fn create(
    container: &Container,
    scratch: Option<&Scratch>,
    extra: Vec<Mount>,
) -> io::Result<Vec<Value>> {
    let bundle = Path::new(BUNDLE);
    let host_files = HOST_FILES
        .iter()
        .map(Path::new)
        .filter(|path| path.is_file())
        .map(|path| read_only(path, path));
    let wanted: Vec<Mount> =
        host_files.chain(container.mounts.iter().cloned()).chain(extra).collect();
    // Open the sources first, because the tmpfs would hide any that are below the bundle's mount
    // point.
    let image = open(&container.root)?;
    let sources = wanted.iter().map(|mount| open(&mount.source)).collect::<io::Result<Vec<_>>>()?;
    mounts::tmpfs(bundle, "mode=711,size=64m")?;
    let root = bundle.join("root");
    let mut entries = system_mounts();
    if let Some(scratch) = scratch {
        scratch.mount(&image, &root)?;
        create_tmp(container, &root.join("tmp")).map_err(context("create /tmp"))?;
    } else {
        bind(&image, &root, true).map_err(context("mount the image"))?;
        let run = bundle.join("run");
        create_run(container, &root.join("run"), &run).map_err(context("create /run"))?;
        entries.push(bind_entry(&run, Path::new("/run")));
    }
    for (number, (mount, source)) in wanted.iter().zip(&sources).enumerate() {
        let bound = bundle.join(number.to_string());
        // A writable root gets a copy of /etc/hosts, because entry points written for Docker may
        // add names to it.
        let is_copied = scratch.is_some()
            && mount.source == Path::new(HOSTS)
            && !container.mounts.contains(mount);
        let result = if is_copied {
            fs::copy(HOSTS, &bound).and_then(|_| chown_to_root(container, &bound))
        } else {
            bind(source, &bound, mount.is_writable)
        };
        result.map_err(context(&format!("mount {}", mount.source.display())))?;
        entries.push(bind_entry(&bound, &mount.target));
    }
    mounts::show_own_cgroup(&bundle.join("cgroup"))
        .map_err(context("mount the service's cgroup"))?;
    Ok(entries)
}

/// Points `NOTIFY_SOCKET` to its place in the container, and returns the mount for it.
pub(super) fn redirect_notify(variables: &mut BTreeMap<String, String>) -> Option<Mount> {
    let address = variables.get_mut("NOTIFY_SOCKET").filter(|address| address.starts_with('/'))?;
    let (folder, name) = address.rsplit_once('/')?;
    // Mount the folder, not the socket, which a new keeper replaces. The container cannot list the
    // folder.
    let mount = read_only(Path::new(folder), Path::new(NOTIFY_TARGET));
    *address = format!("{NOTIFY_TARGET}/{name}");
    Some(mount)
}

pub(super) fn read_only(source: &Path, target: &Path) -> Mount {
    Mount { source: source.into(), target: target.into(), is_writable: false }
}

fn chown_to_root(container: &Container, path: &Path) -> io::Result<()> {
    lchown(path, Some(container.first_id), Some(container.first_id))
}

/// Creates `/tmp` if it is missing, as in an image that is built `FROM scratch`.
fn create_tmp(container: &Container, tmp: &Path) -> io::Result<()> {
    if tmp.symlink_metadata().is_ok() {
        return Ok(());
    }
    fs::create_dir(tmp)?;
    chown_to_root(container, tmp)?;
    fs::set_permissions(tmp, Permissions::from_mode(0o1777))
}

/// Creates a writable copy of the image's `/run`, in memory.
fn create_run(container: &Container, image_run: &Path, run: &Path) -> io::Result<()> {
    fs::create_dir(run)?;
    mounts::tmpfs(run, "mode=755")?;
    chown_to_root(container, run)?;
    if image_run.symlink_metadata().is_ok_and(|metadata| metadata.is_dir()) {
        copy_tree(image_run, run)?;
    }
    mounts::limit_tmpfs(run, RUN_FREE_BYTES)
}

/// Copies a tree with its owners and modes. Never follows a symlink, because its target would
/// resolve on the host.
fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = from.symlink_metadata()?;
    if metadata.is_dir() {
        fs::create_dir_all(to)?;
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            copy_tree(&entry.path(), &to.join(entry.file_name()))?;
        }
    } else if metadata.is_symlink() {
        symlink(fs::read_link(from)?, to)?;
    } else if metadata.is_file() {
        fs::copy(from, to)?;
    } else if metadata.file_type().is_fifo() {
        nix::unistd::mkfifo(to, nix::sys::stat::Mode::empty())?;
    } else {
        return Ok(());
    }
    copy_access(&metadata, to)
}

/// Gives `path` the owner and mode of `original`, which has the same type.
pub(super) fn copy_access(original: &Metadata, path: &Path) -> io::Result<()> {
    lchown(path, Some(original.uid()), Some(original.gid()))?;
    if original.is_symlink() { Ok(()) } else { fs::set_permissions(path, original.permissions()) }
}

fn bind_entry(source: &Path, target: &Path) -> Value {
    json!({ "type": "bind", "source": source, "destination": target, "options": ["rbind"] })
}

fn system_mounts() -> Vec<Value> {
    let fresh = |kind: &str, target: &str, options: &[&str]| json!({ "type": kind, "source": kind, "destination": target, "options": options });
    vec![
        fresh("proc", "/proc", &["nosuid", "noexec", "nodev"]),
        // Bind the host's /sys: mounting a new sysfs would require the user namespace to own the
        // network namespace.
        bind_entry(Path::new("/sys"), Path::new("/sys")),
        fresh("tmpfs", "/dev", &["nosuid", "mode=755", "size=1m"]),
        fresh(
            "devpts",
            "/dev/pts",
            &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"],
        ),
        fresh("tmpfs", "/dev/shm", &["nosuid", "noexec", "nodev", "mode=1777"]),
        fresh("mqueue", "/dev/mqueue", &["nosuid", "noexec", "nodev"]),
    ]
}
