//! Removes a directory tree that another account may control.
//!
//! `std::fs::remove_dir_all` empties mounted file systems, and overflows the stack on a deep tree.

use std::{
    ffi::{OsStr, OsString},
    io,
    os::{fd::OwnedFd, unix::ffi::OsStrExt as _},
    path::{Path, PathBuf},
};

use rustix::{
    fs::{AtFlags, Dir, Mode, OFlags, Stat, chmodat, fchmod, fstat, open, openat, unlinkat},
    io::Errno,
};

const DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// A directory that is being emptied.
struct Level {
    name: OsString,
    parent: Stat,
    /// The entries of the parent that are still to be removed.
    siblings: Vec<OsString>,
}

/// Removes a file, a link, or a directory of any depth, also a read-only one. Follows no link, and
/// enters no mount point. Succeeds if `path` does not exist.
///
/// # Errors
/// An entry is a mount point, or cannot be removed. The other entries are still removed.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    let mut current = match open(parent.join("."), DIRECTORY, Mode::empty()) {
        Err(Errno::NOENT) => return Ok(()),
        opened => opened?,
    };
    let mut pending = vec![name.to_owned()];
    let mut levels: Vec<Level> = Vec::new();
    let mut result = Ok(());
    loop {
        let (name, removed) = if let Some(name) = pending.pop() {
            match remove_or_enter(&current, &name) {
                Ok(Some((directory, entries))) => {
                    let siblings = std::mem::replace(&mut pending, entries);
                    levels.push(Level { name, parent: fstat(&current)?, siblings });
                    current = directory;
                    continue;
                }
                other => (name, other.map(drop)),
            }
        } else if let Some(level) = levels.pop() {
            current = open_parent(&current, &level.parent)?;
            pending = level.siblings;
            let removed = unlinkat(&current, &level.name, AtFlags::REMOVEDIR);
            (level.name, removed)
        } else {
            return result;
        };
        if let Some(error) = removed.err().filter(|error| *error != Errno::NOENT && result.is_ok())
        {
            let relative: PathBuf = levels.iter().map(|level| &level.name).chain([&name]).collect();
            let cause =
                if error == Errno::BUSY { "it is a mount point".into() } else { error.to_string() };
            let text = format!("{:.500} stays: {cause}", parent.join(relative).to_string_lossy());
            result = Err(io::Error::new(error.kind(), text));
        }
    }
}

/// Removes an entry, or opens and lists it if it is a directory with content.
fn remove_or_enter(
    parent: &OwnedFd,
    name: &OsStr,
) -> Result<Option<(OwnedFd, Vec<OsString>)>, Errno> {
    // This fails with EBUSY for a mount point. Device numbers would not reveal a bind mount.
    match unlinkat(parent, name, AtFlags::REMOVEDIR) {
        Err(Errno::NOTEMPTY | Errno::EXIST) => (),
        Err(Errno::NOTDIR) => return unlinkat(parent, name, AtFlags::empty()).map(|()| None),
        other => return other.map(|()| None),
    }
    let enter = || openat(parent, name, DIRECTORY | OFlags::NOFOLLOW, Mode::empty());
    let directory = match enter() {
        Err(Errno::ACCESS) => {
            chmodat(parent, name, Mode::RWXU, AtFlags::empty()).and_then(|()| enter())?
        }
        opened => opened?,
    };
    let mode = Mode::from_raw_mode(fstat(&directory)?.st_mode);
    if !mode.contains(Mode::RWXU) {
        fchmod(&directory, mode | Mode::RWXU)?;
    }
    let mut names = Vec::new();
    for entry in Dir::read_from(&directory)? {
        names.push(OsStr::from_bytes(entry?.file_name().to_bytes()).to_owned());
    }
    names.retain(|name| name != "." && name != "..");
    Ok(Some((directory, names)))
}

/// Reopens the parent through `..`, because keeping every level open would exhaust the file
/// descriptors.
fn open_parent(directory: &OwnedFd, expected: &Stat) -> io::Result<OwnedFd> {
    let parent = openat(directory, "..", DIRECTORY, Mode::empty())?;
    let found = fstat(&parent)?;
    if found.st_dev != expected.st_dev || found.st_ino != expected.st_ino {
        return Err(io::Error::other("a directory was moved during its removal"));
    }
    Ok(parent)
}

#[cfg(test)]
mod tests {
    use std::{env, fs, os::unix::fs::symlink, process::Command};

    use super::*;

    #[test]
    fn removes_deep_and_read_only_trees_without_following_links() {
        let dir = tempfile::tempdir().unwrap();
        let [tree, outside, link] = ["tree", "outside", "link"].map(|name| dir.path().join(name));
        fs::create_dir(&tree).unwrap();
        fs::create_dir_all(outside.join("kept")).unwrap();
        symlink(&outside, tree.join("link")).unwrap();
        symlink(&outside, &link).unwrap();
        let mut level = open(&tree, DIRECTORY, Mode::empty()).unwrap();
        for _ in 0..15_000 {
            rustix::fs::mkdirat(&level, "a", Mode::RWXU).unwrap();
            let below = openat(&level, "a", DIRECTORY, Mode::empty()).unwrap();
            fchmod(std::mem::replace(&mut level, below), Mode::empty()).unwrap();
        }
        drop(level);
        for path in [&tree, &link.join(""), &tree.join("absent")] {
            remove_tree(path).unwrap();
        }
        assert!(!tree.exists() && !link.exists());
        assert!(outside.join("kept").exists());
    }

    #[test]
    #[ignore = "needs root"]
    fn keeps_a_bind_mount_and_removes_the_rest() {
        const FOLDER: &str = "DEPLOYINATOR_TEST_FOLDER";
        if let Some(dir) = env::var_os(FOLDER) {
            let error = remove_tree(&Path::new(&dir).join("tree")).unwrap_err();
            return assert!(
                error.to_string().ends_with("tree/a/disk stays: it is a mount point"),
                "{error}"
            );
        }
        if !Command::new("unshare").args(["--mount", "true"]).status().is_ok_and(|it| it.success())
        {
            return eprintln!("skipped: it needs root");
        }
        // The test runs again in a mount namespace.
        let dir = tempfile::tempdir().unwrap();
        let script = r#"mkdir -p disk/photo tree/a/disk tree/a/other && mount --bind disk tree/a/disk &&
            exec "$0" --ignored keeps_a_bind_mount"#;
        let mut child = Command::new("unshare");
        child.args(["--mount", "sh", "-c", script]).arg(env::current_exe().unwrap());
        let output = child.current_dir(&dir).env(FOLDER, dir.path()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert!(dir.path().join("disk/photo").exists());
        assert!(!dir.path().join("tree/a/other").exists());
    }
}
