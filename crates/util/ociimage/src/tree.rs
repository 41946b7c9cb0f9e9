//! Merges an image's layers into one file system, in memory.
//!
//! Guarantees: every parent of an entry is a directory entry, and no path has `..`. So a program
//! that creates the entries in order never follows a link.

use std::{
    collections::{BTreeMap, HashSet},
    ffi::OsStr,
    fs::File,
    io::{self, Read, Seek},
    ops::Bound,
    os::unix::{ffi::OsStrExt as _, fs::FileExt as _},
    path::{Path, PathBuf},
};

use crate::{
    Config, Content, Entry, EntryKind, Error, Files, Kind, Metadata, invalid,
    layer::{self, Change, MAX_PATH_BYTES},
    layer_path, short,
};

/// The limit for the entries of all layers together.
const MAX_ENTRIES: usize = 500_000;
/// The limit for their paths and link targets, which are held in memory.
const MAX_TOTAL_NAME_BYTES: usize = 96 << 20;
const MAX_NAME_BYTES: usize = 255;
const MAX_DEPTH: usize = 256;
const WHITEOUT: &[u8] = b".wh.";
const OPAQUE: &[u8] = b".wh..wh..opq";
/// The prefix of AUFS's own files, which old layers contain.
const RESERVED: &[u8] = b".wh..wh.";
const IMPLIED_DIRECTORY: Entry = Entry {
    kind: Kind::Directory,
    metadata: Metadata { mode: 0o755, uid: 0, gid: 0, mtime_secs: 0 },
};

/// The file system of an image.
#[derive(Debug, Default)]
pub struct Tree {
    /// By relative path, with the last layer that changed the entry or one below it.
    entries: BTreeMap<Vec<u8>, (Entry, usize)>,
    /// The regular files of each layer, including those that a later layer hides.
    files: Vec<Vec<(Content, Metadata)>>,
    layer_files: Vec<PathBuf>,
    /// The parent of the previous entry, as named and as resolved.
    last_parent: Option<(PathBuf, PathBuf)>,
    /// The folders that whiteouts of the current layer have cleared. Another scan would find
    /// nothing to remove.
    cleared: HashSet<PathBuf>,
    whiteouts: usize,
    count: usize,
    name_bytes: usize,
}

impl Tree {
    /// Reads the layers of the release in `root`.
    pub fn read(root: &Path, config: &Config) -> Result<Self, Error> {
        let mut tree = Self::default();
        for layer in &config.layers {
            let path = root.join(layer_path(layer));
            let file = File::open(&path).map_err(Error::io(&path))?;
            tree.add_layer(file)
                .or_else(|problem| invalid(format!("layer {}: {problem}", short(layer))))?;
            tree.layer_files.push(path);
        }
        Ok(tree)
    }

    /// All entries except the root. A directory precedes its contents.
    pub fn entries(&self) -> impl DoubleEndedIterator<Item = (&Path, &Entry)> {
        self.entries.iter().map(|(path, (entry, _))| (Path::new(OsStr::from_bytes(path)), entry))
    }

    /// The regular files of a layer, including those that a later layer hides.
    #[must_use]
    pub fn files_of(&self, layer: usize) -> &[(Content, Metadata)] {
        &self.files[layer]
    }

    pub(crate) fn add_layer(&mut self, reader: impl Read + Seek) -> Result<(), String> {
        let layer = self.files.len();
        self.files.push(Vec::new());
        self.last_parent = None;
        self.cleared.clear();
        layer::read(layer, reader, |path, change| self.apply(layer, path, change))
    }

    fn apply(&mut self, layer: usize, path: &Path, change: Change) -> Result<(), String> {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
        let hidden = name.as_bytes().strip_prefix(WHITEOUT);
        if name.as_bytes() != OPAQUE
            && path.iter().any(|part| part.as_bytes().starts_with(RESERVED))
        {
            return Ok(());
        }
        if let Some(hidden) = hidden {
            if matches!(hidden, b"" | b"." | b"..") {
                return Err(format!("the whiteout {path:?} names no file"));
            }
            let parent =
                self.resolve(parent).ok_or_else(|| format!("{path:?} is below a loop of links"))?;
            self.whiteouts += 1;
            if self.whiteouts > MAX_ENTRIES {
                return Err(format!("the image has more than {MAX_ENTRIES} whiteouts"));
            }
            match name.as_bytes() {
                OPAQUE => self.clear(&parent, layer),
                _ => self.remove(&parent.join(OsStr::from_bytes(hidden)), layer),
            }
            self.last_parent = None;
            return Ok(());
        }
        let entry = match change {
            Change::Add(entry) => {
                if let Kind::File(content) = entry.kind {
                    self.files[layer].push((content, entry.metadata));
                }
                entry
            }
            Change::HardLink(target) => self.link_target(&target).ok_or_else(|| {
                format!("{path:?} is a hard link to {target:?}, which is not an earlier file")
            })?,
        };
        let parent =
            self.create_parents(layer, parent).map_err(|problem| format!("{path:?} {problem}"))?;
        self.insert(layer, &parent.join(name), entry)
    }

    fn link_target(&self, target: &Path) -> Option<Entry> {
        let entry = self.get(&self.resolve(target.parent()?)?.join(target.file_name()?))?;
        (entry.kind != Kind::Directory).then(|| entry.clone())
    }

    /// Returns the resolved `parent`.
    fn create_parents(&mut self, layer: usize, parent: &Path) -> Result<PathBuf, String> {
        if let Some((_, resolved)) =
            self.last_parent.as_ref().filter(|(unresolved, _)| unresolved == parent)
        {
            return Ok(resolved.clone());
        }
        let resolved = self.resolve(parent).ok_or("is below a loop of links")?;
        let mut path = PathBuf::new();
        for part in &resolved {
            path.push(part);
            match self.entries.get_mut(key(&path)) {
                Some((Entry { kind: Kind::Directory, .. }, last_layer)) => *last_layer = layer,
                Some(_) => return Err(format!("is below {path:?}, which is not a directory")),
                None => self.insert(layer, &path, IMPLIED_DIRECTORY)?,
            }
        }
        self.last_parent = Some((parent.to_owned(), resolved.clone()));
        Ok(resolved)
    }

    fn insert(&mut self, layer: usize, path: &Path, entry: Entry) -> Result<(), String> {
        if key(path).len() > MAX_PATH_BYTES
            || path.iter().count() > MAX_DEPTH
            || path.file_name().unwrap_or_default().len() > MAX_NAME_BYTES
        {
            return Err(format!("a path is too long, or more than {MAX_DEPTH} levels deep"));
        }
        let target = if let Kind::Link(target) = &entry.kind { key(target).len() } else { 0 };
        self.name_bytes += key(path).len() + target;
        self.count += 1;
        if self.count > MAX_ENTRIES || self.name_bytes > MAX_TOTAL_NAME_BYTES {
            return Err(format!(
                "the image has more than {MAX_ENTRIES} files and directories, or {} MiB of names",
                MAX_TOTAL_NAME_BYTES >> 20
            ));
        }
        let is_directory = entry.kind == Kind::Directory;
        let replaced = self.entries.insert(key(path).to_owned(), (entry, layer));
        if replaced.is_some_and(|(old, _)| old.kind == Kind::Directory) && !is_directory {
            self.remove_below(path, usize::MAX);
        }
        Ok(())
    }

    /// Removes an entry and its contents. A whiteout hides only what the layers before `layer` have
    /// added.
    fn remove(&mut self, path: &Path, layer: usize) {
        self.clear(path, layer);
        if self.entries.get(key(path)).is_some_and(|(_, last_layer)| *last_layer < layer) {
            self.entries.remove(key(path));
        }
    }

    fn clear(&mut self, folder: &Path, layer: usize) {
        if matches!(self.entry(folder), Some(EntryKind::Directory))
            && self.cleared.insert(folder.to_owned())
        {
            self.remove_below(folder, layer);
        }
    }

    fn remove_below(&mut self, folder: &Path, layer: usize) {
        // `0` is the byte after `/`, so the range from `NAME/` to `NAME0` holds exactly the paths
        // below the folder.
        let below = match key(folder) {
            b"" => (Bound::Unbounded, Bound::Unbounded),
            name => {
                (Bound::Included([name, b"/"].concat()), Bound::Excluded([name, b"0"].concat()))
            }
        };
        self.entries.extract_if(below, |_, (_, last_layer)| *last_layer < layer).for_each(drop);
    }

    fn get(&self, resolved: &Path) -> Option<&Entry> {
        self.entries.get(key(resolved)).map(|(entry, _)| entry)
    }
}

fn key(path: &Path) -> &[u8] {
    path.as_os_str().as_bytes()
}

impl Files for Tree {
    fn entry(&self, resolved: &Path) -> Option<EntryKind> {
        let entry = if key(resolved).is_empty() { &IMPLIED_DIRECTORY } else { self.get(resolved)? };
        Some(match &entry.kind {
            Kind::Directory => EntryKind::Directory,
            Kind::File(_) => EntryKind::File { is_executable: entry.metadata.mode & 0o111 != 0 },
            Kind::Link(target) => EntryKind::Link(target.clone()),
            Kind::Fifo | Kind::Device => EntryKind::Other,
        })
    }

    fn content(&self, resolved: &Path, limit: u64) -> io::Result<Vec<u8>> {
        let Some(Entry { kind: Kind::File(content), .. }) = self.get(resolved) else {
            return Err(io::ErrorKind::NotFound.into());
        };
        let mut bytes =
            vec![0; usize::try_from(content.bytes.min(limit)).map_err(io::Error::other)?];
        File::open(&self.layer_files[content.layer])?.read_exact_at(&mut bytes, content.offset)?;
        Ok(bytes)
    }
}
