//! Imports parcels into the store, and exports them from it.

use std::io::{Read, Write};

use model::ReleaseId;
use ports::{
    Fault, Parcels, ReleaseStore as _,
    parcels::{ClosurePath, Extent, Imported, Missing},
    store::ResolveSourceError,
};

use super::{base_of, classify_error, contents::Contents, decode::decode, encode::encode};
use crate::{
    Archives,
    archive::fetches::{Fetched, TempFolder},
    blocking,
    error::StoreError,
    summary::Summary,
};

#[ports::async_trait]
impl Parcels for Archives {
    async fn is_available(&self, release: &ReleaseId, source: &str) -> bool {
        match self.fetches.finished(source) {
            Some(fetched) => fetched.listing.id() == *release,
            None => {
                self.directories().resolve(source).await.is_ok_and(|found| found.id == *release)
            }
        }
    }

    async fn missing(
        &self,
        release: &ReleaseId,
        bases: &[ReleaseId],
        closure: &[ClosurePath],
    ) -> Result<Option<Missing>, ResolveSourceError> {
        if !closure.is_empty() {
            return Ok(None);
        }
        let release_dir = self.directories().release_dir.clone();
        let bases = bases.to_vec();
        let is_repeat_push = bases.contains(release);
        let find = move || {
            let intact = bases.iter().find_map(|base| {
                let listing = release_dir.listing(base).ok()?;
                // A base that has all its repair copies need not be verified here: the import
                // hashes every file that it takes from the base, and can read the
                // repair copy instead of a modified file.
                let has_copies = !is_repeat_push
                    && !base.is_image()
                    && release_dir
                        .originals
                        .without_copy(&listing)
                        .is_ok_and(|missing| missing.is_empty());
                (has_copies || release_dir.verify(base).is_ok()).then_some(listing)
            });
            // The import reads the repair copies, which `verify` skips. Hash them only when the
            // same release is pushed again, because that push may be meant to repair
            // it.
            if let Some(listing) = intact.as_ref().filter(|_| is_repeat_push) {
                release_dir.originals.discard_damaged(listing)?;
            }
            Ok(intact.as_ref().map(base_of))
        };
        Ok(Some(Missing::Files(blocking("list the files of the last release", find).await?)))
    }

    async fn modes(&self, release: &ReleaseId) -> Vec<u8> {
        let release_dir = self.directories().release_dir.clone();
        let id = release.clone();
        let staged =
            blocking("list the files of a release", move || release_dir.listing(&id)).await.ok();
        let uploaded = || Some(self.fetches.finished(&release.upload_source())?.listing.clone());
        staged
            .or_else(uploaded)
            .unwrap_or_default()
            .0
            .iter()
            .map(|entry| entry.other_bits)
            .collect()
    }

    async fn import(
        &self,
        release: &ReleaseId,
        bases: &[ReleaseId],
        parcel: Box<dyn Read + Send>,
    ) -> Result<Imported, ResolveSourceError> {
        let release_dir = self.directories().release_dir.clone();
        let id = release.clone();
        let bases = bases.to_vec();
        let folder = TempFolder(release_dir.unpack_dir(self.fetches.number()));
        let unpack = move || {
            let (listing, migrates) = decode(&release_dir, &id, &bases, parcel, &folder.0)?;
            if listing.id() != id {
                return Err(StoreError::InvalidRelease(
                    "the received files do not match the release id".into(),
                ));
            }
            Ok(Fetched {
                summary: Summary::read(&folder.0, migrates, release_dir.target),
                folder,
                listing,
                bytes: 0,
            })
        };
        let fetched = blocking("unpack the release", move || Ok(unpack())).await?;
        let fetched = fetched.map_err(|error| classify_error("unpack", release.as_str(), error))?;
        let source = release.upload_source();
        let imported = Imported {
            release: fetched.summary.release(release.clone(), &source),
            suits_other_hosts: true,
        };
        self.fetches.keep(&source, fetched);
        Ok(imported)
    }

    async fn export(
        &self,
        release: &ReleaseId,
        extent: Extent,
        to: Box<dyn Write + Send>,
    ) -> Result<(), Fault> {
        let release_dir = self.directories().release_dir.clone();
        let id = release.clone();
        let unstaged = self.fetches.all_finished();
        let pack = move || {
            let contents = Contents::staged(&release_dir, &id).or_else(|error| {
                let fetched =
                    unstaged.iter().find(|fetched| fetched.listing.id() == id).ok_or(error)?;
                let root = fetched.folder.0.clone();
                let listing = fetched.listing.clone();
                Ok::<_, StoreError>(Contents { root, listing, originals: None })
            })?;
            let base = match extent {
                Extent::Since(Some(base)) => release_dir.listing(&base).ok().as_ref().map(base_of),
                Extent::Since(None) | Extent::Whole => None,
            };
            encode(&contents, base.as_ref(), to, 0, &mut drop).map(drop)
        };
        blocking(&format!("pack {release}"), pack).await
    }
}
