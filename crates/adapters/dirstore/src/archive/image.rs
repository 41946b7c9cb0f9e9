//! Turns a container image into a release.

use std::{
    collections::{BTreeSet, HashMap},
    fs, io,
    path::{Path, PathBuf},
};

use model::StageProgress;
use ociimage::{Blob, Files as _, Layout, Platform, Selection};

use super::{fetches::TempFolder, unpack::Unpacked};
use crate::{
    error::StoreError,
    limits::Limits,
    listing::{FileHash, hex},
    release_dir::ReleaseDir,
    tree::{Bounds, PRIVATE, Tree},
};

/// A layer that expands more than this is measured before the rest is written, so that it cannot fill the disk in vain.
const USUAL_RATIO: u64 = 10;

/// The choices for a source that turns out to be an image.
#[derive(Debug, Clone)]
pub struct ImageOptions {
    pub selection: Selection,
    /// Replaces the `deployinator.toml` in the image's working directory.
    pub manifest: Option<Vec<u8>>,
}

impl Default for ImageOptions {
    fn default() -> Self {
        Self { selection: Selection { tag: None, platform: Platform::own() }, manifest: None }
    }
}

/// Replaces the unpacked archive in `root` with its image. `hashes` are those of the archive's files.
pub(super) fn convert_unpacked(
    release_dir: Option<&ReleaseDir>,
    hashes: &HashMap<PathBuf, FileHash>,
    options: &ImageOptions,
    root: &Path,
) -> Result<Unpacked, StoreError> {
    let folder = TempFolder(root.with_added_extension("layout"));
    let moved = fs::rename(root, &folder.0).and_then(|()| fs::canonicalize(&folder.0));
    let moved = moved.map_err(StoreError::io("move aside", root))?;
    let hash_of = |blob: &Blob| hashes.get(blob.path.strip_prefix(&moved).ok()?).copied();
    convert(release_dir, &Layout::open(&moved, &options.selection, true)?, &hash_of, options, root, &mut drop)
}

/// Converts a layout of the user's. Its blobs may be links to other folders, as in Bazel's output.
pub(super) fn convert_local(
    folder: &Path,
    options: &ImageOptions,
    to: &Path,
    progress: &mut dyn FnMut(StageProgress),
) -> Result<Unpacked, StoreError> {
    convert(None, &Layout::open(folder, &options.selection, false)?, &|_| None, options, to, progress)
}

/// `hash_of` knows the blobs that are temporary files, which need not be copied.
fn convert(
    release_dir: Option<&ReleaseDir>,
    Layout { config, layers, revision }: &Layout,
    hash_of: &dyn Fn(&Blob) -> Option<FileHash>,
    options: &ImageOptions,
    to: &Path,
    progress: &mut dyn FnMut(StageProgress),
) -> Result<Unpacked, StoreError> {
    let bounds = ImageBounds(release_dir);
    let mut tree = Tree::new(to, &bounds)?;
    let size = |blob: &Blob| blob.path.metadata().map_or(0, |found| found.len());
    let mut so_far = StageProgress { bytes: layers.iter().map(size).sum(), ..StageProgress::default() };
    let mut added = BTreeSet::new();
    for (layer, blob) in config.layers.iter().zip(layers).filter(|(layer, _)| added.insert(*layer)) {
        add_layer(&mut tree, &bounds, layer, blob, hash_of(blob))?;
        so_far.bytes_done += size(blob);
        progress(so_far);
    }
    tree.file(Path::new(ociimage::CONFIG_FILE), PRIVATE, None, &*config.to_bytes()?)?;
    let files = ociimage::Tree::read(to, config)?;
    let own = config.working_directory.join(manifest::FILE);
    let read_own = || files.read(&own, manifest::MAX_BYTES as u64 + 1).map_err(StoreError::io("read", &own));
    if let Some(manifest) = options.manifest.clone().map_or_else(read_own, |given| Ok(Some(given)))? {
        tree.file(Path::new(manifest::FILE), PRIVATE, None, &*manifest)?;
    }
    manifest::check_image(to, config, &files).map_err(StoreError::InvalidRelease)?;
    Ok(Unpacked { listing: tree.end()?.0, migrates: false, revision: revision.clone() })
}

fn add_layer(
    tree: &mut Tree<'_>,
    bounds: &ImageBounds<'_>,
    layer: &str,
    blob: &Blob,
    known: Option<FileHash>,
) -> Result<(), StoreError> {
    let path = ociimage::layer_path(layer);
    let damaged = |why: &str| StoreError::InvalidRelease(format!("layer {layer:.12} {why}"));
    let stored_bytes = blob.path.metadata().map_or(0, |found| found.len());
    if !blob.is_compressed()? {
        bounds.check(stored_bytes)?;
    }
    let hash = match known {
        Some(hash) if !blob.is_compressed()? => {
            blob.check(&hex(&hash))?;
            tree.layer(&path, &blob.path, hash).map(|()| hash)?
        }
        _ => blob.read(|from| {
            let unchecked_bytes = stored_bytes.saturating_mul(USUAL_RATIO);
            let check = &|| bounds.measure(blob);
            let mut from = Watched { from, has_failed: false, unchecked_bytes, check, refusal: None };
            let written = tree.file(&path, PRIVATE, None, &mut from);
            match from.refusal {
                Some(refusal) => Err(refusal),
                None if from.has_failed => Err(damaged("cannot be decompressed")),
                None => written,
            }
        })??,
    };
    if hex(&hash) == layer {
        Ok(())
    } else {
        Err(damaged("does not match its digest in the image's configuration"))
    }
}

/// Tells a failed read from a failed write, and calls `check` once it has read `unchecked_bytes`.
struct Watched<'a> {
    from: &'a mut dyn io::Read,
    has_failed: bool,
    unchecked_bytes: u64,
    check: &'a dyn Fn() -> Result<(), StoreError>,
    refusal: Option<StoreError>,
}

impl io::Read for Watched<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.unchecked_bytes == 0 {
            self.unchecked_bytes = u64::MAX;
            self.refusal = (self.check)().err();
        }
        if self.refusal.is_some() {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let read = self.from.read(into);
        let count = read.inspect_err(|error| self.has_failed = error.kind() != io::ErrorKind::Interrupted)?;
        self.unchecked_bytes = self.unchecked_bytes.saturating_sub(count as u64);
        Ok(count)
    }
}

/// The release limits, for the uncompressed layers.
struct ImageBounds<'a>(Option<&'a ReleaseDir>);

impl ImageBounds<'_> {
    fn limits(&self) -> Limits {
        self.0.map(|release_dir| release_dir.limits).unwrap_or_default()
    }

    fn check(&self, bytes: u64) -> Result<(), StoreError> {
        self.problem(0, bytes, 0).map_or(Ok(()), |problem| Err(StoreError::InvalidRelease(problem)))
    }

    /// Decompresses a layer without writing it. The caller's own read reports any damage.
    fn measure(&self, blob: &Blob) -> Result<(), StoreError> {
        let limit = self.limits().bytes.saturating_add(1);
        self.check(
            blob.read(|from| io::copy(&mut io::Read::take(from, limit), &mut io::sink()))?.unwrap_or(0),
        )
    }
}

impl Bounds for ImageBounds<'_> {
    fn problem(&self, entries: usize, bytes: u64, _name_bytes: u64) -> Option<String> {
        let problem = self.limits().problem(entries, bytes)?;
        Some(format!("the uncompressed image {problem}"))
    }

    fn release_dir(&self) -> Option<&ReleaseDir> {
        self.0
    }
}
