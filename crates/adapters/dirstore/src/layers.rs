//! Shares the layers of images between releases, as hard links to one file among the [originals](crate::originals).
//!
//! No service can write to a layer, and none runs from it. So a layer has no repair copy, and is hashed only once while
//! its file stays the same.

use std::{
    collections::HashMap,
    fs::{self, Metadata},
    os::unix::fs::MetadataExt as _,
    path::Path,
    sync::{Mutex, MutexGuard, PoisonError},
};

use crate::{
    error::StoreError,
    listing::{EntryTag, FileHash, Listing, ListingEntry, hex},
    originals::Originals,
    read, repair, write,
};

/// More hashes than any store has layers.
const MAX_HASHES: usize = 4096;

/// A file's device, inode, size and modification time.
type Version = (u64, u64, u64, i64, i64);

#[derive(Debug, Default)]
pub(crate) struct LayerHashes(Mutex<HashMap<Version, FileHash>>);

impl LayerHashes {
    /// Like [`read::content`].
    pub(crate) fn of(&self, path: &Path) -> Result<Option<FileHash>, StoreError> {
        let Ok(found) = path.symlink_metadata() else { return Ok(None) };
        if let Some(hash) = self.lock().get(&version(&found)) {
            return Ok(Some(*hash));
        }
        Ok(read::content(path)?.inspect(|hash| self.insert(&found, *hash)))
    }

    /// Records the hashes of a release that was just written to `root`.
    pub(crate) fn record(&self, root: &Path, listing: &Listing) {
        for layer in layers(listing) {
            root.join(&layer.path)
                .symlink_metadata()
                .iter()
                .for_each(|found| self.insert(found, layer.content));
        }
    }

    /// Call this when a damaged file was found, which may have kept its size and time.
    pub(crate) fn clear(&self) {
        self.lock().clear();
    }

    fn insert(&self, found: &Metadata, hash: FileHash) {
        let mut hashes = self.lock();
        if MAX_HASHES <= hashes.len() {
            hashes.clear();
        }
        hashes.insert(version(found), hash);
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Version, FileHash>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn version(found: &Metadata) -> Version {
    (found.dev(), found.ino(), found.len(), found.mtime(), found.mtime_nsec())
}

fn layers(listing: &Listing) -> impl Iterator<Item = &ListingEntry> {
    listing.0.iter().filter(|listed| listing.is_layer(listed))
}

/// Checks that an image has its layers and nothing else. Hosts keep unpacked layers by name, so a wrong name would change
/// other releases.
pub(crate) fn check(root: &Path, listing: &Listing) -> Result<(), StoreError> {
    if !listing.is_image() {
        return Ok(());
    }
    let is_expected = |listed: &ListingEntry| match listed.mark {
        EntryTag::Directory => listed.path == Path::new(ociimage::LAYERS_DIR),
        EntryTag::File if listing.is_layer(listed) => {
            listed.path == ociimage::layer_path(&hex(&listed.content)) && listed.is_private()
        }
        EntryTag::File => {
            [ociimage::CONFIG_FILE, manifest::FILE].iter().any(|it| listed.path == Path::new(it))
        }
        EntryTag::Program | EntryTag::Link => false,
    };
    let has = |layer: &String| layers(listing).any(|listed| listed.path.ends_with(layer));
    if listing.0.iter().all(is_expected) && ociimage::Config::read(root)?.layers.iter().all(has) {
        return Ok(());
    }
    let problem = format!("it has a {}, but its files are not those of an image", ociimage::CONFIG_FILE);
    Err(StoreError::InvalidRelease(problem))
}

/// Makes each layer of the release in `root` the same file as its original.
pub(crate) fn share(originals: &Originals, root: &Path, listing: &Listing) -> Result<(), StoreError> {
    for layer in layers(listing) {
        let (own, shared) = (root.join(&layer.path), originals.file(&layer.content));
        let is_intact = |path: &Path| Ok::<_, StoreError>(originals.layers.of(path)? == Some(layer.content));
        let inode = |path: &Path| path.symlink_metadata().ok().map(|found| (found.ino(), found.mode()));
        if inode(&own) == inode(&shared) {
            continue;
        }
        // The original of a directory release's file may be readable by other accounts.
        if inode(&shared).is_some_and(|(_, mode)| mode & 0o077 == 0) && is_intact(&shared)? {
            let folder = own.parent().unwrap_or(root);
            repair::while_writable(folder, || link_over(&shared, &own, &originals.temp_path()))?;
        } else if is_intact(&own)? {
            link_over(&own, &shared, &originals.temp_path())?;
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
