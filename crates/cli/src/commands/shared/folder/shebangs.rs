//! Finds scripts that would run code from outside their release.
//!
//! A Python venv refers to its interpreter by the absolute path where it was built. On a host, that
//! path is missing or contains another build.

use std::{
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use super::{Entries, head};
use crate::render;

/// Number of bytes to read from each executable.
const HEAD_BYTES: u64 = 1024;
/// Maximum number of scripts to list in the warning.
const MAX_LISTED_SCRIPTS: usize = 5;

/// Describes the scripts that would run code from outside the release. This is not an error,
/// because most are never run.
pub(super) fn warning(root: &Path, entries: &Entries) -> Option<String> {
    let programs = entries
        .iter()
        .filter(|(_, metadata)| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0);
    let mut found: Vec<_> =
        programs.filter_map(|(path, _)| Some((path.clone(), interpreter(root, path)?))).collect();
    // List the scripts that the release's entry points use first.
    let entry_points = ["bin/serve", "bin/migrate", "bin/apply"]
        .map(|name| head(&root.join(name), HEAD_BYTES).unwrap_or_default());
    let is_used = |script: &Path| {
        script.starts_with("bin")
            || entry_points.iter().any(|text| text.contains(&*script.to_string_lossy()))
    };
    found.sort_by_cached_key(|(script, _)| (!is_used(script), script.clone()));
    let (script, interpreter) = found.first()?;
    let names: Vec<String> = found.iter().map(|(script, _)| script.display().to_string()).collect();
    Some(format!(
        "the first line of {} points into the build folder, so it would run code from outside the release. \
         Start such a script through the release's own interpreter: `exec {} {}`",
        render::join_truncated(&names, MAX_LISTED_SCRIPTS),
        interpreter.display(),
        script.display()
    ))
}

/// The script's interpreter, if it is a file of the release that is named by an absolute path.
fn interpreter(root: &Path, script: &Path) -> Option<PathBuf> {
    let head = head(&root.join(script), HEAD_BYTES)?;
    let mut lines = head.strip_prefix("#!")?.lines();
    let first = lines.next()?;
    // pip moves a long path, or one with spaces, to the second line.
    let second = lines.next().and_then(|line| line.strip_prefix("'''exec' ")).unwrap_or_default();
    let words = first.split_whitespace().chain(second.split_whitespace()).chain(second.split('"'));
    let paths = words.map(Path::new).filter(|path| path.is_absolute());
    paths.into_iter().find_map(|path| {
        path_in_release(root, path).or_else(|| relocated_interpreter(root, script, path))
    })
}

/// Resolves symlinks in the parent directory only, because the interpreter is often a symlink out
/// of the release.
fn path_in_release(root: &Path, path: &Path) -> Option<PathBuf> {
    let resolved = path.parent()?.canonicalize().ok()?.join(path.file_name()?);
    Some(resolved.strip_prefix(root).ok()?.to_owned())
}

/// Detects a directory that was copied after the build: `venv/bin/shop` refers to
/// `/build/venv/bin/python3`, and the release has `venv/bin/python3`.
fn relocated_interpreter(root: &Path, script: &Path, path: &Path) -> Option<PathBuf> {
    let sibling = script.with_file_name(path.file_name()?);
    let is_copy = sibling.components().count() > 2
        && path.ends_with(&sibling)
        && path != Path::new("/").join(&sibling);
    (is_copy && root.join(&sibling).symlink_metadata().is_ok()).then_some(sibling)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{super::Folder, *};

    fn warning_for(first_lines: &str) -> Option<String> {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().canonicalize().unwrap();
        fs::create_dir_all(root.join("venv/bin")).unwrap();
        std::os::unix::fs::symlink("/bin/sh", root.join("venv/bin/python3")).unwrap();
        let script = root.join("venv/bin/shop");
        fs::write(&script, first_lines.replace("ROOT", root.to_str().unwrap())).unwrap();
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
        warning(&root, &Folder::unpacked(&root).entries)
    }

    #[test]
    fn shebang_into_build_folder_warns_with_fix() {
        for first_lines in [
            "#!ROOT/venv/bin/python3\n",
            "#! ROOT/venv/bin/python3 -u\r\n",
            "#!/usr/bin/env ROOT/venv/bin/python3\n",
            "#!/bin/sh\n'''exec' \"ROOT/venv/bin/python3\" \"$0\" \"$@\"\n",
            "#!/build/elsewhere/venv/bin/python3\n",
        ] {
            let warning = warning_for(first_lines).unwrap_or_default();
            assert!(
                warning.ends_with("`exec venv/bin/python3 venv/bin/shop`"),
                "{first_lines}: {warning}"
            );
        }
    }

    #[test]
    fn other_scripts_get_no_warning() {
        for first_lines in
            ["#!/usr/bin/python3\n", "#!/usr/bin/env python3\n# ROOT/venv/bin/python3\n", ""]
        {
            assert_eq!(warning_for(first_lines), None, "{first_lines}");
        }
    }
}
