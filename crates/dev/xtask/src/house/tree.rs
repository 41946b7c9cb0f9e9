//! The files of the repository, read once.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};

/// The extensions of files whose content is loaded. For other files, only the path is recorded.
const TEXT_EXTENSIONS: [&str; 3] = ["md", "proto", "rs"];

/// The hidden folders to include. The others belong to tools.
const HIDDEN_FOLDERS: [&str; 4] = [".cargo", ".ci", ".config", ".github"];

/// The repository's files, keyed by their paths relative to its root.
#[derive(Debug, Default)]
pub(crate) struct Tree {
    texts: BTreeMap<PathBuf, String>,
    paths: BTreeSet<PathBuf>,
}

impl Tree {
    /// Reads the tree, excluding build output.
    pub(crate) fn read(root: &Path) -> Result<Self> {
        let mut tree = Self::default();
        tree.descend(root, Path::new(""))?;
        Ok(tree)
    }

    fn descend(&mut self, root: &Path, folder: &Path) -> Result<()> {
        let full = root.join(folder);
        self.paths.insert(folder.to_owned());
        for entry in fs::read_dir(&full).with_context(|| format!("list {}", full.display()))? {
            let entry = entry.with_context(|| format!("list {}", full.display()))?;
            let kind =
                entry.file_type().with_context(|| format!("stat {}", entry.path().display()))?;
            let name = entry.file_name();
            let path = folder.join(&name);
            if kind.is_dir() {
                let name = name.to_string_lossy();
                let is_tool_folder = name.starts_with('.') && !HIDDEN_FOLDERS.contains(&&*name);
                // Cargo tags its target directory, whatever that is called.
                let is_build_output =
                    name == "target" || entry.path().join("CACHEDIR.TAG").exists();
                if !is_tool_folder && !is_build_output {
                    self.descend(root, &path)?;
                }
            } else if kind.is_file() {
                let is_text = path
                    .extension()
                    .is_some_and(|ext| TEXT_EXTENSIONS.iter().any(|known| ext == *known));
                if is_text {
                    let text = fs::read_to_string(entry.path());
                    let text = text.with_context(|| format!("read {}", entry.path().display()))?;
                    self.texts.insert(path.clone(), text);
                }
                self.paths.insert(path);
            }
        }
        Ok(())
    }

    /// The content of a file, if it was loaded.
    pub(crate) fn text(&self, path: &Path) -> Option<&str> {
        self.texts.get(path).map(String::as_str)
    }

    /// All loaded files with this extension.
    pub(crate) fn with_extension(&self, extension: &str) -> impl Iterator<Item = (&Path, &str)> {
        self.texts().filter(move |(path, _)| path.extension().is_some_and(|ext| ext == extension))
    }

    /// All loaded files.
    pub(super) fn texts(&self) -> impl Iterator<Item = (&Path, &str)> {
        self.texts.iter().map(|(path, text)| (path.as_path(), text.as_str()))
    }

    /// All files and folders.
    pub(crate) fn paths(&self) -> impl Iterator<Item = &Path> {
        self.paths.iter().map(PathBuf::as_path)
    }

    /// Whether there is such a file or folder.
    pub(crate) fn has(&self, path: &Path) -> bool {
        self.paths.contains(path)
    }

    /// Builds a test tree from these files and their parent folders.
    #[cfg(test)]
    pub(crate) fn from_files(files: &[(&str, &str)]) -> Self {
        let texts: BTreeMap<_, _> =
            files.iter().map(|(path, text)| (path.into(), (*text).to_owned())).collect();
        let paths =
            texts.keys().flat_map(|path: &PathBuf| path.ancestors().map(Path::to_owned)).collect();
        Self { texts, paths }
    }
}
