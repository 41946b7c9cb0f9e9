//! Unpacks an untrusted parcel, with the same checks as an archive.

use std::{
    ffi::OsString,
    io::{self, BufReader, Read},
    os::unix::ffi::OsStringExt as _,
    path::{Path, PathBuf},
};

use model::ReleaseId;
use ports::format::format_bytes;

use super::{BASE_FILE, DIRECTORY, FILE, LINK, MAGIC, contents::Contents};
use crate::{
    archive::unpack::{MAX_TOTAL_NAME_BYTES, reject_invalid_name},
    error::StoreError,
    layers::LayerHashes,
    listing::{Listing, ListingEntry},
    release_dir::ReleaseDir,
    sharing::{BATCH_FILES, Donor, Unchanged},
    tree::{Bounds, Tree, relative_path},
};

/// Unpacks into the new folder `to`. Returns the listing, and whether the release has a migration.
pub(super) fn decode(
    release_dir: &ReleaseDir,
    release: &ReleaseId,
    bases: &[ReleaseId],
    parcel: impl Read,
    to: &Path,
) -> Result<(Listing, bool), StoreError> {
    let mut input = Input(BufReader::new(zstd::Decoder::new(parcel).map_err(damaged)?));
    if input.array::<{ MAGIC.len() }>()? != MAGIC {
        return Err(damaged("unknown format"));
    }
    let base = find_base(bases, &input.text()?)?;
    let donor = base.and_then(|base| release_dir.donor(base, release));
    let base = base.map(|base| Contents::staged(release_dir, base)).transpose()?;
    let entries = usize::try_from(u64::from_le_bytes(input.array()?)).unwrap_or(usize::MAX);
    let bytes = u64::from_le_bytes(input.array()?);
    if let Some(problem) = release_dir.limits.problem(entries, bytes) {
        return Err(StoreError::InvalidRelease(problem));
    }
    // Make room for the full size, because it is not yet known how many files can be shared with
    // the base release.
    release_dir.make_room(entries, bytes)?;
    let bounds = HeaderBounds { release_dir, entries, bytes };
    let mut decoder = Decoder {
        input,
        tree: Tree::new(to, &bounds)?,
        base: base.as_ref(),
        base_files: base.iter().flat_map(|base| base.listing.files()).collect(),
        donor,
        unchanged: Vec::new(),
        next_base_file: 0,
        layers: release.is_image().then_some(&release_dir.originals.layers),
    };
    for _ in 0..entries {
        decoder.entry().map_err(reject_invalid_name)?;
    }
    decoder.add_unchanged().map_err(reject_invalid_name)?;
    decoder.tree.end()
}

/// Finds the parcel's base release, which must be in `bases`. Release ids are public, so accepting
/// any base would expose the files of other services.
fn find_base<'a>(
    bases: &'a [ReleaseId],
    base_id: &Path,
) -> Result<Option<&'a ReleaseId>, StoreError> {
    match bases.iter().find(|base| base_id.as_os_str() == base.as_str()) {
        Some(base) => Ok(Some(base)),
        None if base_id.as_os_str().is_empty() => Ok(None),
        None => Err(StoreError::InvalidRelease(format!(
            "it uses files of {base_id:?}, which is not a release of this service"
        ))),
    }
}

fn damaged(why: impl std::fmt::Display) -> StoreError {
    StoreError::InvalidRelease(format!("the received data is damaged: {why}"))
}

struct Input<R>(R);

impl<R: Read> Input<R> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N], StoreError> {
        let mut bytes = [0; N];
        self.0.read_exact(&mut bytes).map(|()| bytes).map_err(damaged)
    }

    fn text(&mut self) -> Result<PathBuf, StoreError> {
        let mut bytes = vec![0; u16::from_le_bytes(self.array()?).into()];
        self.0.read_exact(&mut bytes).map_err(damaged)?;
        Ok(OsString::from_vec(bytes).into())
    }
}

struct Decoder<'a, R> {
    input: Input<R>,
    tree: Tree<'a>,
    base: Option<&'a Contents<'a>>,
    base_files: Vec<&'a ListingEntry>,
    donor: Option<Donor>,
    /// Files that the parcel takes from the base release, queued to be added to the tree in one
    /// batch.
    unchanged: Vec<Unchanged<'a>>,
    next_base_file: i64,
    /// Present if the release is an image.
    layers: Option<&'a LayerHashes>,
}

impl<R: Read> Decoder<'_, R> {
    fn entry(&mut self) -> Result<(), StoreError> {
        let [tag] = self.input.array()?;
        let mode = u16::from_le_bytes(self.input.array()?).into();
        let path = relative_path(&self.input.text()?)?;
        match tag {
            _ if path.as_os_str().is_empty() => Err(damaged("an entry has no name")),
            DIRECTORY => self.tree.folder(&path, mode),
            LINK => self.tree.link(&path, &self.input.text()?),
            FILE => {
                let length = u64::from_le_bytes(self.input.array()?);
                self.tree
                    .file(&path, mode, Some(length), io::Read::take(&mut self.input.0, length))
                    .map(drop)
            }
            BASE_FILE => {
                let position =
                    self.next_base_file.saturating_add(i64::from_le_bytes(self.input.array()?));
                let base_file =
                    usize::try_from(position).ok().and_then(|at| self.base_files.get(at));
                let (base, entry) = self
                    .base
                    .zip(base_file.copied())
                    .ok_or_else(|| damaged("it refers to an unknown file"))?;
                self.next_base_file = position + 1;
                if let Some(layers) = self.layers.filter(|_| base.listing.is_layer(entry)) {
                    let file = base.path(entry);
                    base.check(entry, layers.get(&file)?.unwrap_or_default())?;
                    return self.tree.layer(&path, &file, entry.content);
                }
                self.unchanged.push(Unchanged { path, mode, original: entry });
                if self.unchanged.len() < BATCH_FILES { Ok(()) } else { self.add_unchanged() }
            }
            _ => Err(damaged("unknown type of entry")),
        }
    }

    fn add_unchanged(&mut self) -> Result<(), StoreError> {
        let (Some(base), files) = (self.base, std::mem::take(&mut self.unchanged)) else {
            return Ok(());
        };
        let to_copy = match &self.donor {
            Some(donor) => self.tree.share(donor, &files)?,
            None => files.iter().collect(),
        };
        to_copy.into_iter().try_for_each(|Unchanged { path, mode, original }| {
            base.check(original, self.tree.file(path, *mode, None, base.open(original)?.0)?)
        })
    }
}

/// Limits a parcel to the size in its header, which was checked against the limits and the disk
/// space.
struct HeaderBounds<'a> {
    release_dir: &'a ReleaseDir,
    entries: usize,
    bytes: u64,
}

impl Bounds for HeaderBounds<'_> {
    fn problem(&self, entries: usize, bytes: u64, name_bytes: u64) -> Option<String> {
        if name_bytes > MAX_TOTAL_NAME_BYTES {
            return Some(format!(
                "its file names add up to more than {}",
                format_bytes(MAX_TOTAL_NAME_BYTES)
            ));
        }
        (self.entries < entries || self.bytes < bytes)
            .then(|| "it is larger than announced".to_owned())
    }

    fn release_dir(&self) -> Option<&ReleaseDir> {
        Some(self.release_dir)
    }
}
