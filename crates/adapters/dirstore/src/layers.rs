//! Shares the layers of images between releases, as hard links to one file among the
//! [originals](crate::originals).
//!
//! Services run from an unpacked copy of the image, and cannot write to the layer files. A layer
//! therefore needs no separate repair copy, and its hash is cached for as long as the file's
//! metadata is unchanged.

use std::{
    collections::HashMap,
    fs::{self, Metadata},
    os::unix::fs::MetadataExt as _,
    path::Path,
    sync::{Mutex, MutexGuard, PoisonError},
};

use ports::format::hex;

use crate::{
    error::StoreError,
    listing::{EntryTag, FileHash, Listing, ListingEntry},
    originals::Originals,
    read, repair, write,
};

/// The cache's capacity, which exceeds the number of layers in any store.
const MAX_HASHES: usize = 4096;

/// A file's device, inode, size and modification time.
type Version = (u64, u64, u64, i64, i64);

#[derive(Debug, Default)]
pub(crate) struct LayerHashes(Mutex<HashMap<Version, FileHash>>);

impl LayerHashes {
    /// Like [`read::content`], but caches the hash.
    pub(crate) fn get(&self, path: &Path) -> Result<Option<FileHash>, StoreError> {
        let Ok(metadata) = path.symlink_metadata() else { return Ok(None) };
        if let Some(hash) = self.lock().get(&version(&metadata)) {
            return Ok(Some(*hash));
        }
        Ok(read::content(path)?.inspect(|hash| self.insert(&metadata, *hash)))
    }

    /// Records the hashes of a release that was just written to `root`.
    pub(crate) fn record(&self, root: &Path, listing: &Listing) {
        for layer in layers(listing) {
            root.join(&layer.path)
                .symlink_metadata()
                .iter()
                .for_each(|metadata| self.insert(metadata, layer.content));
        }
    }

    /// Clears the cache. Call this after finding a damaged file, because damage need not change the
    /// size or the mtime.
    pub(crate) fn clear(&self) {
        self.lock().clear();
    }

    fn insert(&self, metadata: &Metadata, hash: FileHash) {
        let mut hashes = self.lock();
        if hashes.len() >= MAX_HASHES {
            hashes.clear();
        }
        hashes.insert(version(metadata), hash);
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Version, FileHash>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn version(metadata: &Metadata) -> Version {
    (metadata.dev(), metadata.ino(), metadata.len(), metadata.mtime(), metadata.mtime_nsec())
}

fn layers(listing: &Listing) -> impl Iterator<Item = &ListingEntry> {
    listing.0.iter().filter(|entry| listing.is_layer(entry))
}

/// Checks that an image release contains all its layers, each named by its hash, and no unexpected
/// files. Hosts cache unpacked layers by name, so a misnamed layer would corrupt other releases
/// that use that name.
pub(crate) fn check(root: &Path, listing: &Listing) -> Result<(), StoreError> {
    if !listing.is_image() {
        return Ok(());
    }
    let is_expected = |entry: &ListingEntry| match entry.tag {
        EntryTag::Directory => entry.path == Path::new(ociimage::LAYERS_DIR),
        EntryTag::File if listing.is_layer(entry) => {
            entry.path == ociimage::layer_path(&hex(&entry.content)) && entry.is_private()
        }
        EntryTag::File => {
            [ociimage::CONFIG_FILE, manifest::FILE].iter().any(|it| entry.path == Path::new(it))
        }
        EntryTag::Program | EntryTag::Link => false,
    };
    let has = |layer: &String| layers(listing).any(|entry| entry.path.ends_with(layer));
    if listing.0.iter().all(is_expected) && ociimage::Config::read(root)?.layers.iter().all(has) {
        return Ok(());
    }
    let problem =
        format!("it has a {}, but its files are not those of an image", ociimage::CONFIG_FILE);
    Err(StoreError::InvalidRelease(problem))
}

/// Deduplicates the layers of the release in `root`, by hard-linking each with the file of the same
/// hash in `originals`.
pub(crate) fn share(
    originals: &Originals,
    root: &Path,
    listing: &Listing,
) -> Result<(), StoreError> {
    for layer in layers(listing) {
        let staged = root.join(&layer.path);
        let shared = originals.file(&layer.content);
        let is_intact =
            |path: &Path| Ok::<_, StoreError>(originals.layers.get(path)? == Some(layer.content));
        let inode = |path: &Path| {
            path.symlink_metadata().ok().map(|metadata| (metadata.ino(), metadata.mode()))
        };
        if inode(&staged) == inode(&shared) {
            continue;
        }
        // Layers must be private. A file with this hash may instead be the repair copy of a
        // directory release's file, which other accounts may be able to read, so check its
        // mode before linking to it.
        if inode(&shared).is_some_and(|(_, mode)| mode & 0o077 == 0) && is_intact(&shared)? {
            let folder = staged.parent().unwrap_or(root);
            repair::while_writable(folder, || link_over(&shared, &staged, &originals.temp_path()))?;
        } else if is_intact(&staged)? {
            link_over(&staged, &shared, &originals.temp_path())?;
        }
    }
    Ok(())
}

fn link_over(file: &Path, path: &Path, temp_path: &Path) -> Result<(), StoreError> {
    write::remove(temp_path)?;
    fs::hard_link(file, temp_path)
        .and_then(|()| fs::rename(temp_path, path))
        .map_err(StoreError::io("link", path))
}
