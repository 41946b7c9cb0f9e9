//! Validates the symlinks in a release.
//!
//! - Relative links must stay inside the release. Hosts run a copy in another location, where an
//!   escaping link would resolve differently.
//! - Absolute links may point to host files, as a Python virtual environment does for its
//!   interpreter. The target must exist on each host before staging.
//! - Absolute links must not point into the pushed directory, which may be deleted later.

use std::{
    fs,
    io::ErrorKind,
    path::{Component, Path},
};

use crate::content::{Entry, Kind};

/// Validates the links of the release in `root`.
pub(crate) fn check(root: &Path, entries: &[Entry]) -> Result<(), String> {
    check_with(root, entries, missing)
}

/// Like [`check`], but absolute targets need not exist on this machine.
pub(crate) fn check_for_upload(root: &Path, entries: &[Entry]) -> Result<(), String> {
    check_with(root, entries, |_| None)
}

fn check_with(
    root: &Path,
    entries: &[Entry],
    missing: fn(&Path) -> Option<&'static str>,
) -> Result<(), String> {
    // If the directory has been moved, a later read reports the error.
    let canonical_root = fs::canonicalize(root).unwrap_or_else(|_| root.to_owned());
    for entry in entries {
        let Kind::Link { target } = &entry.kind else { continue };
        let problem = if target.is_absolute() {
            points_into_source(root, &canonical_root, target).or_else(|| missing(target))
        } else {
            escapes_release(&entry.path, target)
        };
        if let Some(why) = problem {
            return Err(format!(
                "{} is a link to {}, {why}",
                entry.path.display(),
                target.display()
            ));
        }
    }
    Ok(())
}

/// Rejects an absolute link into the pushed directory.
fn points_into_source(root: &Path, canonical_root: &Path, target: &Path) -> Option<&'static str> {
    let is_inside = |target: &Path| target.starts_with(root) || target.starts_with(canonical_root);
    let points_inside =
        is_inside(target) || fs::canonicalize(target).is_ok_and(|target| is_inside(&target));
    points_inside
        .then_some("inside the pushed directory; hosts run a copy of it, so make the link relative")
}

/// Rejects an absolute link whose target does not exist.
fn missing(target: &Path) -> Option<&'static str> {
    match fs::metadata(target) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Some("which is not on this host; create it on every host first, or remove the link")
        }
        _ => None,
    }
}

/// Rejects a relative link that could escape the release.
///
/// `..` is allowed only at the start of a target, so it is enough to compare the number of `..`
/// with the link's depth: the link's parent is a real directory, and any relative link on the rest
/// of the path follows the same rule.
fn escapes_release(path: &Path, target: &Path) -> Option<&'static str> {
    let depth = path.components().count() - 1;
    let mut up = 0;
    let mut down = false;
    for component in target.components() {
        match component {
            Component::ParentDir if down => {
                return Some("with `..` after a name; `..` may only be at its start");
            }
            Component::ParentDir => up += 1,
            Component::Normal(_) => down = true,
            Component::CurDir | Component::RootDir | Component::Prefix(_) => (),
        }
    }
    (up > depth).then_some(
        "which points outside the release and would resolve differently in the copy that hosts run; link to an absolute path instead",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link_entry(path: &str, target: &Path) -> Entry {
        Entry { path: path.into(), kind: Kind::Link { target: target.into() }, other_bits: 5 }
    }

    #[test]
    fn relative_links_stay_within_the_release() {
        let root = Path::new("/srv/r1");
        for (path, target) in
            [("a", "b"), ("a", "./b"), ("x/a", "../b"), ("x/y/a", "../../b/c"), ("x/a", "..")]
        {
            assert_eq!(
                check(root, &[link_entry(path, Path::new(target))]),
                Ok(()),
                "{path} to {target}"
            );
        }
        for (path, target, why) in [
            ("a", "..", "points outside"),
            ("a", "../b", "points outside"),
            ("x/a", "../../b", "points outside"),
            ("x/a", "./../../b", "points outside"),
            ("a", "b/..", "`..` after a name"),
            ("a", "b/../../c", "`..` after a name"),
        ] {
            let problem = check(root, &[link_entry(path, Path::new(target))]).expect_err(target);
            assert!(problem.contains(why), "{path} to {target}: {problem}");
            assert!(problem.starts_with(&format!("{path} is a link to {target}")), "{problem}");
        }
    }

    #[test]
    fn absolute_links_need_existing_external_target() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().join("r1");
        fs::create_dir_all(root.join("lib")).unwrap();
        std::os::unix::fs::symlink(&root, folder.path().join("current")).unwrap();
        assert_eq!(check(&root, &[link_entry("uploads", folder.path())]), Ok(()));
        assert_eq!(
            check_for_upload(&root, &[link_entry("uploads", &folder.path().join("gone"))]),
            Ok(())
        );
        assert!(check_for_upload(&root, &[link_entry("a", &root.join("lib"))]).is_err());
        for (target, why) in [
            (folder.path().join("gone"), "is not on this host"),
            (root.join("lib"), "make the link relative"),
            (root.join("not-there-yet"), "make the link relative"),
            (folder.path().join("current/lib"), "make the link relative"),
        ] {
            let problem = check(&root, &[link_entry("a", &target)]).expect_err(why);
            assert!(problem.contains(why), "{}: {problem}", target.display());
        }
    }
}
