//! The entries of a release, and the rules for its layout. No I/O.

use std::{
    cmp::Ordering,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use ports::store::Target;

/// One file, directory or link below the release's root.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    /// Relative to the release's root.
    pub(crate) path: PathBuf,
    pub(crate) kind: Kind,
    /// The permission bits for other users (the last octal digit of the mode).
    pub(crate) other_bits: u8,
}

impl Entry {
    /// The owner's permission bits after staging. They never include write.
    pub(crate) fn owner_bits(kind: &Kind) -> u8 {
        match kind {
            Kind::File { executable: false, .. } => 4,
            Kind::File { executable: true, .. } | Kind::Directory | Kind::Link { .. } => 5,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Kind {
    Directory,
    File { executable: bool, bytes: u64 },
    Link { target: PathBuf },
}

/// The order for hashing and copying: bytewise by path, so a directory precedes its contents.
pub(crate) fn order(one: &Path, other: &Path) -> Ordering {
    one.as_os_str().as_bytes().cmp(other.as_os_str().as_bytes())
}

pub(crate) fn sort(entries: &mut [Entry]) {
    entries.sort_unstable_by(|one, other| order(&one.path, &other.path));
}

/// The total size of all files.
pub(crate) fn bytes(entries: &[Entry]) -> u64 {
    entries.iter().fold(0, |sum, entry| match entry.kind {
        Kind::File { bytes, .. } => sum.saturating_add(bytes),
        Kind::Directory | Kind::Link { .. } => sum,
    })
}

/// Validates the entry points, and returns whether the release has `bin/migrate`. The
/// `defines_services` callback reports whether the release's manifest defines services, in which
/// case `bin/serve` is optional.
pub(crate) fn check_entry_points(
    entries: &[Entry],
    target: Target,
    defines_services: impl FnOnce() -> Result<bool, String>,
) -> Result<bool, String> {
    let has = |path: &str| entries.iter().any(|entry| entry.path == Path::new(path));
    if has_program(entries, entry_point(target))?
        || (target == Target::Service
            && (has(manifest::FILE) || has(ociimage::CONFIG_FILE))
            && defines_services()?)
    {
        return Ok(target == Target::Service && has_program(entries, "bin/migrate")?);
    }
    let problem = match target {
        Target::Service if has("bin/apply") => {
            "has no bin/serve, but bin/apply: it is a system release, for `deployinator system push PATH`"
        }
        Target::Service if has("oci-layout") => {
            "is an OCI layout, which cannot be packed, or read in place; push it from a machine that has it, or put it in a bucket as a .tar"
        }
        Target::Service
            if [".dockerenv", "etc/passwd", "etc/os-release", "bin/sh"].into_iter().any(has) =>
        {
            "looks like a root file system, as from `docker export`; push the output of `docker save` instead"
        }
        Target::Service => {
            "has no bin/serve; a release is a directory with an executable file bin/serve, or with a deployinator.toml from `deployinator init`"
        }
        Target::System if has("bin/serve") => {
            "has no bin/apply, but bin/serve: it is a service's release, for `deployinator push`"
        }
        Target::System => {
            "has no bin/apply; a script release is a directory with an executable file bin/apply"
        }
    };
    Err(problem.into())
}

/// The program that a release must have, unless it defines its services.
pub(crate) fn entry_point(target: Target) -> &'static str {
    match target {
        Target::Service => "bin/serve",
        Target::System => "bin/apply",
    }
}

/// Whether `path` exists. Fails if it exists but is not an executable file.
fn has_program(entries: &[Entry], path: &str) -> Result<bool, String> {
    let Some(entry) = entries.iter().find(|entry| entry.path == Path::new(path)) else {
        return Ok(false);
    };
    match entry.kind {
        Kind::File { executable: true, .. } => Ok(true),
        Kind::File { executable: false, .. } => {
            Err(format!("{path} is not executable; chmod +x it"))
        }
        Kind::Directory => Err(format!("{path} is a directory; it must be an executable file")),
        Kind::Link { .. } => {
            Err(format!("{path} is a symbolic link; it must be an executable file"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(path: &str, kind: Kind) -> Entry {
        Entry { path: path.into(), kind, other_bits: 5 }
    }

    fn file(path: &str, executable: bool) -> Entry {
        entry(path, Kind::File { executable, bytes: 1 })
    }

    fn link(path: &str, target: &str) -> Entry {
        entry(path, Kind::Link { target: target.into() })
    }

    fn migrates_with(extra: Entry) -> Result<bool, String> {
        check_entry_points(&[file("bin/serve", true), extra], Target::Service, || Ok(false))
    }

    #[test]
    fn release_requires_executable_bin_serve() {
        for (entries, problem) in [
            (vec![], "has no bin/serve"),
            (vec![file("etc/passwd", false)], "looks like a root file system"),
            (vec![file("serve", true)], "has no bin/serve"),
            (vec![file("bin/serve", false)], "bin/serve is not executable"),
            (vec![entry("bin/serve", Kind::Directory)], "bin/serve is a directory"),
            (vec![link("bin/serve", "run")], "bin/serve is a symbolic link"),
            (vec![link("bin", "sbin"), file("sbin/serve", true)], "has no bin/serve"),
        ] {
            let error =
                check_entry_points(&entries, Target::Service, || Ok(false)).expect_err(problem);
            assert!(error.starts_with(problem), "{error}, expected {problem}");
        }
    }

    #[test]
    fn bin_migrate_may_be_missing_but_not_broken() {
        assert_eq!(migrates_with(file("bin/other", false)), Ok(false));
        assert_eq!(migrates_with(file("bin/migrate", true)), Ok(true));
        assert!(
            migrates_with(file("bin/migrate", false))
                .unwrap_err()
                .starts_with("bin/migrate is not executable")
        );
        assert!(
            migrates_with(link("bin/migrate", "serve"))
                .unwrap_err()
                .starts_with("bin/migrate is a symbolic link")
        );
    }

    #[test]
    fn directory_sorts_before_its_entries() {
        let mut entries = ["a/b", "a", "a-b", "a.b"].map(|path| file(path, false));
        sort(&mut entries);
        assert_eq!(entries.map(|entry| entry.path), ["a", "a-b", "a.b", "a/b"].map(PathBuf::from));
    }
}
