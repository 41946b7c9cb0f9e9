//! Writes an image's files with the service's ids, and removes those that no release needs.
//!
//! Every path comes from an [`ociimage::Tree`], whose parents are all directories. So no link is
//! ever followed.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs::{self, DirBuilder, File},
    io::{self, Read as _, Seek as _, SeekFrom},
    os::{fd::AsFd, unix::fs::DirBuilderExt as _},
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use atomicfile::remove_tree;
use model::{ReleaseId, ServiceName};
use ociimage::{Config, Content, Kind, MAX_ID, Metadata, Tree};
use ports::{Fault, FaultKind};
use rustix::fs::{self as at, AtFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid};

use super::{IMAGES, Images, LAYERS, RELEASES, ROOTS, staged};

/// The temporary folder for files that are being written or removed. No service's name starts with
/// a dot.
const DRAFT: &str = ".draft";
/// The owner of a file whose own id is out of range.
const NOBODY: u32 = 65_534;
const ROOT: Metadata = Metadata { mode: 0o755, uid: 0, gid: 0, mtime_secs: 0 };

/// Serializes all changes, so that garbage collection never sees an incomplete release.
static LOCK: Mutex<()> = Mutex::new(());

impl Images {
    /// Unpacks a verified release, unless it is already unpacked. `pushed` lists all services that
    /// get the release on this host. Does blocking I/O.
    pub(crate) fn unpack(
        &self,
        release: &ReleaseId,
        pushed: &[ServiceName],
        store: &dirstore::Store,
    ) -> Result<(), Fault> {
        let _guard = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        if self.root(release).exists() {
            return Ok(());
        }
        let attempted = || format!("unpack {release}");
        if !rustix::process::geteuid().is_root() {
            return Err(Fault::new(
                FaultKind::Permanent,
                attempted(),
                "images need an agent that runs as root",
            ));
        }
        let source = staged(&self.state, release.as_str());
        let read =
            Config::read(&source).and_then(|config| Ok((Tree::read(&source, &config)?, config)));
        let (tree, config) =
            read.map_err(|error| Fault::new(FaultKind::Permanent, attempted(), error))?;
        // The client has checked this, unless the release was made by hand.
        let checked = manifest::check_image(&source, &config, &tree);
        checked.map_err(|why| Fault::new(FaultKind::Permanent, attempted(), why))?;
        let first_id = self
            .choose_ids(release, pushed)
            .map_err(|error| Fault::new(FaultKind::Transient, attempted(), error))?;
        let layers = config.layers.iter().enumerate().map(|(index, layer)| (layer.as_str(), index));
        let missing: BTreeMap<_, _> =
            layers.filter(|(layer, _)| !self.layer(layer, first_id).exists()).collect();
        let files = || missing.values().flat_map(|index| tree.files_of(*index));
        let folders = tree.entries().filter(|(_, entry)| entry.kind == Kind::Directory).count();
        store.make_room(
            files().count() + folders,
            files().map(|(content, _)| content.bytes).sum(),
        )?;
        let draft = self.state.join(IMAGES).join(DRAFT);
        let written = self.write(release, first_id, (&tree, &config), &missing, &draft);
        // A failure to clean up is retried before the next write.
        let _ = remove_tree(&draft);
        written.map_err(|error| Fault::new(FaultKind::Transient, attempted(), error))
    }

    /// The folder of a layer. If `first_id` belongs to another service's range, the folder's name
    /// ends in `.FIRST_ID`.
    fn layer(&self, layer: &str, first_id: u32) -> PathBuf {
        let path = self.dir().join(LAYERS).join(layer);
        if self.ids().is_some_and(|own| own.start == first_id) {
            path
        } else {
            path.with_extension(first_id.to_string())
        }
    }

    /// Writes the `missing` layers and the root into `draft`, flushes them, and moves them into
    /// place.
    fn write(
        &self,
        release: &ReleaseId,
        first_id: u32,
        (tree, config): (&Tree, &Config),
        missing: &BTreeMap<&str, usize>,
        draft: &Path,
    ) -> io::Result<()> {
        remove_tree(draft)?;
        // Only root may enter, so the setuid programs of an image are out of reach.
        for folder in [draft, &self.dir().join(LAYERS), &self.dir().join(RELEASES)] {
            DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        }
        let writer = Writer { first_id };
        for (layer, index) in missing {
            let archive = File::open(
                staged(&self.state, release.as_str()).join(ociimage::layer_path(layer)),
            )?;
            writer.layer(archive, tree.files_of(*index), &draft.join(layer))?;
        }
        let open = |layer: &String| match missing.contains_key(layer.as_str()) {
            true => File::open(draft.join(layer)),
            false => File::open(self.layer(layer, first_id)),
        };
        let layers = config.layers.iter().map(open).collect::<io::Result<Vec<_>>>()?;
        writer.root(tree, &layers, &draft.join(release.as_str()))?;
        at::syncfs(File::open(draft)?)?;
        missing
            .keys()
            .try_for_each(|layer| fs::rename(draft.join(layer), self.layer(layer, first_id)))?;
        fs::rename(draft.join(release.as_str()), self.root(release))?;
        atomicfile::sync_parent(&self.root(release))
    }
}

struct Writer {
    first_id: u32,
}

impl Writer {
    fn layer(&self, mut archive: File, files: &[(Content, Metadata)], to: &Path) -> io::Result<()> {
        fs::create_dir(to)?;
        let folder = File::open(to)?;
        for (content, metadata) in files {
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let mut file =
                File::from(at::openat(&folder, content.offset.to_string(), flags, Mode::RUSR)?);
            archive.seek(SeekFrom::Start(content.offset))?;
            if io::copy(&mut (&archive).take(content.bytes), &mut file)? != content.bytes {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let (uid, gid) = self.owner(metadata);
            // A change of owner clears the setuid bits, so it comes first.
            at::fchown(&file, uid, gid)?;
            at::fchmod(&file, Mode::from_raw_mode(metadata.mode))?;
            at::futimens(&file, &times(metadata))?;
        }
        Ok(())
    }

    fn root(&self, tree: &Tree, layers: &[File], to: &Path) -> io::Result<()> {
        fs::create_dir(to)?;
        let root = File::open(to)?;
        for (path, entry) in tree.entries() {
            let created = match &entry.kind {
                Kind::Directory => at::mkdirat(&root, path, Mode::RWXU),
                Kind::File(Content { layer, offset, .. }) => {
                    at::linkat(&layers[*layer], offset.to_string(), &root, path, AtFlags::empty())
                }
                Kind::Link(target) => at::symlinkat(target, &root, path),
                Kind::Fifo => at::mknodat(&root, path, FileType::Fifo, Mode::RUSR, 0),
                // A container gets its own `/dev`.
                Kind::Device => Ok(()),
            };
            created.map_err(|errno| io::Error::other(format!("create {path:?}: {errno}")))?;
        }
        // Set the metadata last, because creating an entry changes the modification time of its
        // directory.
        for (path, entry) in
            tree.entries().filter(|(_, it)| !matches!(it.kind, Kind::File(_) | Kind::Device))
        {
            self.set_metadata(&root, path, &entry.metadata, matches!(entry.kind, Kind::Link(_)))?;
        }
        self.set_metadata(&root, Path::new("."), &ROOT, false)
    }

    fn set_metadata(
        &self,
        root: impl AsFd,
        path: &Path,
        metadata: &Metadata,
        is_link: bool,
    ) -> io::Result<()> {
        let (uid, gid) = self.owner(metadata);
        at::chownat(&root, path, uid, gid, AtFlags::SYMLINK_NOFOLLOW)?;
        if !is_link {
            at::chmodat(&root, path, Mode::from_raw_mode(metadata.mode), AtFlags::empty())?;
        }
        Ok(at::utimensat(&root, path, &times(metadata), AtFlags::SYMLINK_NOFOLLOW)?)
    }

    fn owner(&self, metadata: &Metadata) -> (Option<Uid>, Option<Gid>) {
        let map = |id: u64| {
            self.first_id + u32::try_from(id).ok().filter(|id| *id <= MAX_ID).unwrap_or(NOBODY)
        };
        (Some(Uid::from_raw(map(metadata.uid))), Some(Gid::from_raw(map(metadata.gid))))
    }
}

fn times(metadata: &Metadata) -> Timestamps {
    let time =
        Timespec { tv_sec: i64::try_from(metadata.mtime_secs).unwrap_or_default(), tv_nsec: 0 };
    Timestamps { last_access: time, last_modification: time }
}

/// Removes the unpacked releases that are no longer in the store, and then their layers. Covers all
/// services, including removed ones. Does blocking I/O.
pub(crate) fn collect(state: &Path, keep: &BTreeSet<ReleaseId>) -> io::Result<()> {
    let _guard = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let draft = state.join(IMAGES).join(DRAFT);
    remove_tree(&draft)?;
    for service in names(&state.join(IMAGES))? {
        let dir = state.join(IMAGES).join(service);
        let mut needed = BTreeSet::new();
        for release in names(&dir.join(RELEASES))? {
            match staged(state, &release) {
                source if !source.try_exists()? && keep.iter().all(|id| release != id.as_str()) => {
                    discard(&dir.join(RELEASES).join(release), &draft)?;
                }
                // If the config is unreadable, its layers are removed. That is safe: the release
                // has hard links.
                source => needed.extend(
                    Config::read(&source)
                        .unwrap_or_default()
                        .layers
                        .into_iter()
                        .map(OsString::from),
                ),
            }
        }
        let mut unused = names(&dir.join(LAYERS))?
            .into_iter()
            .filter(|layer| !needed.contains(Path::new(layer).file_stem().unwrap_or_default()));
        unused.try_for_each(|layer| discard(&dir.join(LAYERS).join(layer), &draft))?;
    }
    Ok(())
}

impl Images {
    /// Deletes the unpacked files. The ids stay reserved, because they may still own other files of
    /// the service.
    pub(crate) fn remove(&self) -> io::Result<()> {
        let _guard = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let draft = self.state.join(IMAGES).join(DRAFT);
        remove_tree(&draft)?;
        let folders = [RELEASES, LAYERS, ROOTS].map(|name| self.dir().join(name));
        folders
            .iter()
            .filter(|folder| folder.exists())
            .try_for_each(|folder| discard(folder, &draft))
    }
}

/// Renames the folder first, because a partly removed one must not look complete.
fn discard(folder: &Path, draft: &Path) -> io::Result<()> {
    fs::rename(folder, draft)?;
    atomicfile::sync_parent(folder)?;
    remove_tree(draft)
}

fn names(folder: &Path) -> io::Result<Vec<OsString>> {
    match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.file_name())).collect(),
    }
}
