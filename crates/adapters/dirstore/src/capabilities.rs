//! File capabilities, as `setcap` gives them: a program may then listen on port 80 without being root.
//!
//! They are kept where the agent runs as root. They are no content, as an id must not change its meaning: the same files with others are
//! the same release.

use std::path::Path;

use rustix::{fs::XattrFlags, io::Errno};

use crate::{
    content::{Entry, Kind},
    trouble::Trouble,
};

const NAME: &str = "security.capability";
/// Longer than any version of the format.
const MOST_BYTES: usize = 64;

fn of(path: &Path) -> Result<Option<Vec<u8>>, Trouble> {
    let mut value = [0; MOST_BYTES];
    match rustix::fs::lgetxattr(path, NAME, &mut value) {
        Ok(length) => Ok(Some(value[..length].to_vec())),
        Err(Errno::NODATA | Errno::OPNOTSUPP) => Ok(None),
        Err(error) => Err(Trouble::io("read the capabilities of", path)(error.into())),
    }
}

/// Gives one file the capabilities of another. To write to the file or to change its owner would take them away.
pub(crate) fn carry(from: &Path, to: &Path) -> Result<(), Trouble> {
    let Some(value) = of(from)? else { return Ok(()) };
    rustix::fs::lsetxattr(to, NAME, &value, XattrFlags::empty())
        .map_err(|error| Trouble::io("copy file capabilities to", to)(error.into()))
}

/// What is wrong with the capabilities of a release: only root can give them to a copy.
pub(crate) fn check(root: &Path, entries: &[Entry]) -> Result<(), Trouble> {
    if rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let way_out =
        "which only an agent that runs as root can keep; remove them (setcap -r), or run the agent as root";
    none(root, entries, way_out)
}

/// Finds fault with a release that has any. `way_out` says why, and what to do.
pub(crate) fn none(root: &Path, entries: &[Entry], way_out: &str) -> Result<(), Trouble> {
    for entry in entries.iter().filter(|entry| matches!(entry.kind, Kind::File { executable: true, .. })) {
        refuse(&root.join(&entry.path), &entry.path, way_out)?;
    }
    Ok(())
}

/// Fails if `file` has capabilities. `name` is its path in the release.
pub(crate) fn refuse(file: &Path, name: &Path, way_out: &str) -> Result<(), Trouble> {
    match of(file)? {
        Some(_) => Err(Trouble::Unfit(format!("{} has file capabilities, {way_out}", name.display()))),
        None => Ok(()),
    }
}
