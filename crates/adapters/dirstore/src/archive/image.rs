//! Turns a container image into a release.

use std::{
    collections::{BTreeSet, HashMap},
    fs, io,
    path::{Path, PathBuf},
};

use model::StageProgress;
use ociimage::{Blob, Files as _, Layout, Platform, Selection};
use ports::format::hex;

use super::{fetches::TempFolder, unpack::Unpacked};
use crate::{
    error::StoreError,
    limits::Limits,
    listing::FileHash,
    release_dir::ReleaseDir,
    tree::{Bounds, PRIVATE, Tree},
};

/// If a layer expands by more than this ratio, its full size is checked before the rest is written.
/// This keeps an oversized layer from filling the disk.
const USUAL_RATIO: u64 = 10;

/// Options that apply if the source is an image.
#[derive(Debug, Clone)]
pub struct ImageOptions {
    pub selection: Selection,
    /// Replaces the `deployinator.toml` in the image's working directory.
    pub manifest: Option<Vec<u8>>,
}

impl Default for ImageOptions {
    fn default() -> Self {
        Self { selection: Selection { tag: None, platform: Platform::native() }, manifest: None }
    }
}

/// Converts the OCI layout that was unpacked into `root` to an image release in the same place.
/// `hashes` holds the hash of each unpacked file.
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
    convert(
        release_dir,
        &Layout::open(&moved, &options.selection, true)?,
        &hash_of,
        options,
        root,
        &mut drop,
    )
}

/// Converts an OCI layout on the user's machine. Its blobs may be links to other folders, as in
/// Bazel's output.
pub(super) fn convert_local(
    folder: &Path,
    options: &ImageOptions,
    to: &Path,
    progress: &mut dyn FnMut(StageProgress),
) -> Result<Unpacked, StoreError> {
    convert(
        None,
        &Layout::open(folder, &options.selection, false)?,
        &|_| None,
        options,
        to,
        progress,
    )
}

/// Writes the image to the new directory `to` as a release. `hash_of` returns a hash only for blobs
/// that were unpacked into temporary files. If such a blob is uncompressed, it is hard-linked
/// instead of copied.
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
    let size = |blob: &Blob| blob.path.metadata().map_or(0, |metadata| metadata.len());
    let mut totals =
        StageProgress { bytes: layers.iter().map(size).sum(), ..StageProgress::default() };
    let mut added = BTreeSet::new();
    for (layer, blob) in config.layers.iter().zip(layers).filter(|(layer, _)| added.insert(*layer))
    {
        add_layer(&mut tree, &bounds, layer, blob, hash_of(blob))?;
        totals.bytes_done += size(blob);
        progress(totals);
    }
    tree.file(Path::new(ociimage::CONFIG_FILE), PRIVATE, None, &*config.to_bytes()?)?;
    let files = ociimage::Tree::read(to, config)?;
    let manifest_path = config.working_directory.join(manifest::FILE);
    let read_manifest = || {
        files
            .read(&manifest_path, manifest::MAX_BYTES as u64 + 1)
            .map_err(StoreError::io("read", &manifest_path))
    };
    if let Some(manifest) =
        options.manifest.clone().map_or_else(read_manifest, |manifest| Ok(Some(manifest)))?
    {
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
    known_hash: Option<FileHash>,
) -> Result<(), StoreError> {
    let path = ociimage::layer_path(layer);
    let damaged = |why: &str| StoreError::InvalidRelease(format!("layer {layer:.12} {why}"));
    let stored_bytes = blob.path.metadata().map_or(0, |metadata| metadata.len());
    if !blob.is_compressed()? {
        bounds.check(stored_bytes)?;
    }
    let hash = match known_hash {
        Some(hash) if !blob.is_compressed()? => {
            blob.check(&hex(&hash))?;
            tree.layer(&path, &blob.path, hash).map(|()| hash)?
        }
        _ => blob.read(|from| {
            let unchecked_bytes = stored_bytes.saturating_mul(USUAL_RATIO);
            let check = &|| bounds.measure(blob);
            let mut from =
                CheckedReader { from, has_failed: false, unchecked_bytes, check, refusal: None };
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

/// Distinguishes a failed read from a failed write, and calls `check` once it has read
/// `unchecked_bytes`.
struct CheckedReader<'a> {
    from: &'a mut dyn io::Read,
    has_failed: bool,
    unchecked_bytes: u64,
    check: &'a dyn Fn() -> Result<(), StoreError>,
    refusal: Option<StoreError>,
}

impl io::Read for CheckedReader<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.unchecked_bytes == 0 {
            self.unchecked_bytes = u64::MAX;
            self.refusal = (self.check)().err();
        }
        if self.refusal.is_some() {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let read = self.from.read(into);
        let count =
            read.inspect_err(|error| self.has_failed = error.kind() != io::ErrorKind::Interrupted)?;
        self.unchecked_bytes = self.unchecked_bytes.saturating_sub(count as u64);
        Ok(count)
    }
}

/// Applies the release size limits to an image's uncompressed layers.
struct ImageBounds<'a>(Option<&'a ReleaseDir>);

impl ImageBounds<'_> {
    fn limits(&self) -> Limits {
        self.0.map(|release_dir| release_dir.limits).unwrap_or_default()
    }

    fn check(&self, bytes: u64) -> Result<(), StoreError> {
        self.problem(0, bytes, 0).map_or(Ok(()), |problem| Err(StoreError::InvalidRelease(problem)))
    }

    /// Checks a layer's uncompressed size against the limit, without writing it to disk. Ignores
    /// decompression errors, because the caller is reading the same layer and reports them.
    fn measure(&self, blob: &Blob) -> Result<(), StoreError> {
        let limit = self.limits().bytes.saturating_add(1);
        self.check(
            blob.read(|from| io::copy(&mut io::Read::take(from, limit), &mut io::sink()))?
                .unwrap_or(0),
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
