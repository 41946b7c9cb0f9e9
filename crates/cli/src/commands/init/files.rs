//! Reads a project's text files.

use std::path::Path;

pub(super) fn read(root: &Path, file: &str) -> Option<String> {
    ports::text::read_file(&root.join(file), ports::text::LIMIT_BYTES).ok()
}

/// A file without its comment lines.
pub(super) fn read_code(root: &Path, file: &str) -> Option<String> {
    let text = read(root, file)?;
    Some(
        text.lines()
            .filter(|line| !line.trim_start().starts_with('#'))
            .collect::<Vec<_>>()
            .join("\n"),
    )
}

pub(super) fn mentions(root: &Path, file: &str, word: &str) -> bool {
    read_code(root, file).is_some_and(|text| text.contains(word))
}

pub(super) fn has_any(root: &Path, paths: &[&str]) -> bool {
    paths.iter().any(|path| root.join(path).exists())
}
