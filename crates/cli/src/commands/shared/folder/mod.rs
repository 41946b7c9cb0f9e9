//! A local directory from which `push` or `pack` makes a release: which entries belong to it, and
//! which look like mistakes.

mod exclusions;
pub(crate) mod macos;
pub(crate) mod secrets;
mod shebangs;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    fs::{self, File, Metadata},
    io::Read as _,
    path::{Path, PathBuf},
};

use provision::FleetFile;

use self::exclusions::Exclusions;
pub(crate) use self::exclusions::IGNORE_FILE;
use crate::{failure::Failure, render};

pub(crate) const HOW_TO_EXCLUDE: &str = "to leave files out, use --exclude or .deployinatorignore";
/// Excluding one of these changes how the release is deployed, and a broad pattern can do so by
/// accident.
const ESSENTIAL: [&str; 5] =
    ["bin/serve", "bin/apply", "bin/migrate", "bin/contract", manifest::FILE];
/// Maximum number of paths in a warning.
const MAX_LISTED: usize = 8;
/// The user has to decide on each of these.
pub(crate) const MAX_LISTED_CREDENTIALS: usize = 50;

/// A directory's entries, by their relative paths.
type Entries = BTreeMap<PathBuf, Metadata>;

pub(crate) struct Folder {
    root: PathBuf,
    exclusions: Exclusions,
    /// The included entries, as they were before the release was read.
    entries: Entries,
    /// Whether the user can still leave files out, which is not so for an unpacked archive.
    supports_exclusions: bool,
}

impl Folder {
    /// Lists `root`, without the entries that its ignore file or `patterns` exclude.
    pub(crate) fn open(root: &Path, patterns: &[String]) -> Result<Self, Failure> {
        let folder = Self::list(root, Exclusions::read(root, patterns)?, true);
        patterns.iter().try_for_each(|pattern| folder.check_relative(pattern))?;
        Ok(folder)
    }

    /// Refuses a pattern that excludes nothing because it is relative to the working directory
    /// instead of the release, as after shell completion.
    fn check_relative(&self, pattern: &str) -> Result<(), Failure> {
        let Ok(named) = fs::canonicalize(pattern) else { return Ok(()) };
        let Some(path) =
            named.strip_prefix(&self.root).ok().filter(|path| self.entries.contains_key(*path))
        else {
            return Ok(());
        };
        // The pattern is not a mistake if it names a symlink to the entry, or if a later rule
        // re-includes the entry.
        if Path::new(pattern).is_symlink() || self.exclusions.is_wanted(path, named.is_dir()) {
            return Ok(());
        }
        let text = format!(
            "--exclude {pattern} excludes nothing: patterns are relative to {}",
            self.root.display()
        );
        Err(Failure::usage(text, &format!("use --exclude /{}", path.display())))
    }

    /// Lists an unpacked archive. Its id must not depend on how it is pushed, so nothing is
    /// excluded.
    pub(crate) fn unpacked(root: &Path) -> Self {
        Self::list(root, Exclusions::none(), false)
    }

    fn list(root: &Path, exclusions: Exclusions, supports_exclusions: bool) -> Self {
        Self {
            root: root.to_owned(),
            entries: walk(root, &exclusions),
            exclusions,
            supports_exclusions,
        }
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// The included files and links, by their relative paths.
    pub(crate) fn files(&self) -> impl Iterator<Item = (&PathBuf, &Metadata)> {
        self.entries.iter().filter(|(_, metadata)| !metadata.is_dir())
    }

    /// Whether there are exclusions. Even if they match nothing here, they may match in the hosts'
    /// copy of the directory.
    pub(crate) fn has_rules(&self) -> bool {
        !self.exclusions.is_empty()
    }

    /// The [`dirstore::Filter`] of the release.
    pub(crate) fn includes(&self, path: &Path, metadata: &Metadata) -> bool {
        self.exclusions.includes(path, metadata.is_dir())
    }

    /// Refuses a command that was built for macOS. `action` begins the message, as in "push
    /// ./dist".
    pub(crate) fn check_commands(&self, action: &str) -> Result<(), Failure> {
        // On macOS, the temporary directory is behind a link.
        let Ok(root) = self.root.canonicalize() else { return Ok(()) };
        let is_shipped = |file: &Path| {
            file.strip_prefix(&root).is_ok_and(|path| self.entries.contains_key(path))
        };
        macos::check_commands(action, &root, None, is_shipped)
    }

    /// Describes the likely mistakes. `cluster` is the name of the cluster that gets the release,
    /// if known.
    pub(crate) fn warnings(&self, cluster: Option<&str>) -> Vec<String> {
        let files = [
            self.exclusions.warning.clone(),
            self.excluded_essentials(),
            self.unread_ignore_files(),
            self.secrets(),
            self.hidden_by_writable_folders(),
            shebangs::warning(&self.root, &self.entries),
            macos::libraries_warning(&self.root, &self.entries),
            self.macos_metadata(),
        ];
        files
            .into_iter()
            .flatten()
            .chain(manifest::likely_mistakes(&self.root, None, cluster))
            .collect()
    }

    fn excluded_essentials(&self) -> Option<String> {
        let is_excluded =
            |path: &&Path| !self.entries.contains_key(*path) && self.root.join(path).exists();
        let paths = join_paths(ESSENTIAL.iter().map(Path::new).filter(is_excluded))?;
        Some(format!(
            "{IGNORE_FILE} or --exclude leaves out {paths}, which Deployinator itself uses"
        ))
    }

    /// Finds ignore files that have no effect, because they are in a subdirectory or misnamed.
    fn unread_ignore_files(&self) -> Option<String> {
        let is_unread = |path: &&Path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
            self.supports_exclusions
                && name.contains("deployinator")
                && name.contains("ignore")
                && *path != IGNORE_FILE
        };
        let paths = join_paths(self.entries.keys().map(PathBuf::as_path).filter(is_unread))?;
        Some(format!(
            "only {IGNORE_FILE} in the release's root is read; move the rules of {paths} there"
        ))
    }

    /// The entries that usually contain credentials, unless a rule names them as wanted.
    pub(crate) fn credentials(&self) -> impl Iterator<Item = &Path> {
        let toml_files =
            self.entries.keys().filter(|path| path.extension().is_some_and(|it| it == "toml"));
        let attachments: Vec<_> = toml_files
            .flat_map(|path| FleetFile::private_attachments(&self.root.join(path)))
            .collect();
        let secrets = self.entries.iter().filter(move |(path, metadata)| {
            (secrets::is_secret(&self.root, path, metadata)
                || attachments.contains(&self.root.join(path)))
                && !self.exclusions.is_wanted(path, metadata.is_dir())
        });
        secrets.map(|(path, _)| path.as_path())
    }

    /// The topmost entries that the rules leave out.
    pub(crate) fn excluded(&self) -> Vec<PathBuf> {
        let is_included = |path: &Path| path == "" || self.entries.contains_key(path);
        let all = walk(&self.root, &Exclusions::none()).into_keys();
        all.filter(|path| !is_included(path) && path.parent().is_some_and(is_included)).collect()
    }

    fn secrets(&self) -> Option<String> {
        let paths = list_paths(self.credentials(), MAX_LISTED_CREDENTIALS)?;
        let advice = match self.supports_exclusions {
            true => format!(
                "To leave one out, add its path to {}, or pass --exclude with that path. To keep it without this warning, add !PATH",
                self.root.join(IGNORE_FILE).display()
            ),
            false => "To leave them out, build the archive without them".to_owned(),
        };
        Some(format!(
            "these may contain credentials, and every host of the service gets a copy: {paths}. {advice}"
        ))
    }

    fn macos_metadata(&self) -> Option<String> {
        let added = self.entries.iter().filter(|(path, metadata)| {
            metadata.is_file()
                && macos::is_metadata(&self.root, path)
                && !self.exclusions.is_wanted(path, false)
        });
        let paths = join_paths(added.map(|(path, _)| path.as_path()))?;
        let advice = match self.supports_exclusions {
            true => format!("add the lines .DS_Store and ._* to {IGNORE_FILE}"),
            false => {
                "build the archive with `COPYFILE_DISABLE=1 tar --exclude .DS_Store`".to_owned()
            }
        };
        Some(format!(
            "macOS has added these files to the release: {paths}. To leave them out, {advice}"
        ))
    }

    /// Warns of files that a writable or persistent folder will hide from the service. Ignores
    /// dotfiles, which are placeholders such as `.keep`.
    fn hidden_by_writable_folders(&self) -> Option<String> {
        let manifest = manifest::read(&self.root, None).ok()?;
        let services = &manifest.application().ok()??.services;
        let folders: Vec<&PathBuf> =
            services.iter().flat_map(|it| it.writable.iter().chain(&it.persistent)).collect();
        let is_hidden = |(path, metadata): &(&PathBuf, &Metadata)| {
            !metadata.is_dir()
                && !path.file_name().unwrap_or_default().as_encoded_bytes().starts_with(b".")
                && folders.iter().any(|folder| path.starts_with(folder))
        };
        let paths =
            join_paths(self.entries.iter().filter(is_hidden).map(|(path, _)| path.as_path()))?;
        Some(format!(
            "writable and persistent folders start empty, so the service does not get {paths}. Move such files, or add them to {IGNORE_FILE}"
        ))
    }

    /// Describes the entries that were added or modified since the directory was opened.
    pub(crate) fn changes(&self) -> Option<String> {
        let version = |metadata: &Metadata| {
            (!metadata.is_dir()).then(|| (metadata.len(), metadata.modified().ok()))
        };
        let current = walk(&self.root, &self.exclusions);
        let changed = current.iter().filter(|(path, metadata)| {
            self.entries.get(*path).map(version) != Some(version(metadata))
        });
        let paths = join_paths(changed.map(|(path, _)| path.as_path()))?;
        Some(format!(
            "files appeared or changed while the release was read, so it may lack them: {paths}. If a build is running, \
             wait for it and try again; otherwise add them to {IGNORE_FILE}"
        ))
    }
}

/// Returns the included entries. Skips unreadable ones, which packing reports.
fn walk(root: &Path, exclusions: &Exclusions) -> Entries {
    let mut entries = Entries::new();
    let mut folders = vec![PathBuf::new()];
    // Stop at the entry limit: packing refuses a larger tree anyway, and the user may have named
    // `/` by mistake.
    while let Some(folder) =
        folders.pop().filter(|_| entries.len() <= dirstore::Limits::default().entries)
    {
        for entry in fs::read_dir(root.join(&folder)).into_iter().flatten().flatten() {
            let (path, Ok(metadata)) = (folder.join(entry.file_name()), entry.metadata()) else {
                continue;
            };
            if !exclusions.includes(&path, metadata.is_dir()) {
                continue;
            }
            if metadata.is_dir() {
                folders.push(path.clone());
            }
            entries.insert(path, metadata);
        }
    }
    entries
}

/// Joins the first few paths. `None` if there are none.
pub(crate) fn join_paths<'p>(paths: impl IntoIterator<Item = &'p Path>) -> Option<String> {
    list_paths(paths, MAX_LISTED)
}

pub(crate) fn list_paths<'p>(
    paths: impl IntoIterator<Item = &'p Path>,
    limit: usize,
) -> Option<String> {
    // A file's name must not forge a line of output.
    let name = |path: &Path| model::output::sanitize(&path.to_string_lossy()).to_string();
    let names: Vec<String> = paths.into_iter().map(name).collect();
    (!names.is_empty()).then(|| render::join_truncated(&names, limit))
}

/// Reads the start of a file as text.
fn head(file: &Path, limit: u64) -> Option<String> {
    let mut bytes = Vec::new();
    File::open(file).ok()?.take(limit).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}
