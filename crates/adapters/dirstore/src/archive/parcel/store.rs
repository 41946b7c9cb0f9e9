//! Imports parcels into the store, and exports them from it.

use std::io::{Read, Write};

use model::ReleaseId;
use ports::{
    Fault, Parcels, ReleaseStore as _,
    parcels::{ClosurePath, Extent, Imported, Missing},
    store::NotARelease,
};

use super::{base_of, contents::Contents, decode::decode, encode::encode, refusal};
use crate::{
    Archives,
    archive::fetches::{Fetched, Folder},
    blocking,
    summary::Summary,
    trouble::Trouble,
};

#[ports::async_trait]
impl Parcels for Archives {
    async fn is_available(&self, release: &ReleaseId, source: &str) -> bool {
        match self.fetches.finished(source) {
            Some(fetched) => fetched.listing.id() == *release,
            None => self.directories().resolve(source).await.is_ok_and(|found| found.id == *release),
        }
    }

    async fn missing(
        &self,
        _release: &ReleaseId,
        bases: &[ReleaseId],
        closure: &[ClosurePath],
    ) -> Result<Option<Missing>, NotARelease> {
        if !closure.is_empty() {
            return Ok(None);
        }
        let (shelf, bases) = (self.directories().shelf.clone(), bases.to_vec());
        let find = move || {
            let intact =
                bases.iter().find_map(|base| shelf.verify(base).and_then(|_| shelf.listing(base)).ok());
            Ok(intact.as_ref().map(base_of))
        };
        Ok(Some(Missing::Files(blocking("list the files of the last release", find).await?)))
    }

    async fn import(
        &self,
        release: &ReleaseId,
        bases: &[ReleaseId],
        parcel: Box<dyn Read + Send>,
    ) -> Result<Imported, NotARelease> {
        let (shelf, id, bases) = (self.directories().shelf.clone(), release.clone(), bases.to_vec());
        let folder = Folder(shelf.unnamed(self.fetches.number()));
        let unpack = move || {
            let (listing, migrates) = decode(&shelf, &bases, parcel, &folder.0)?;
            if listing.id() != id {
                return Err(Trouble::Unfit("the received files do not match the release id".into()));
            }
            Ok(Fetched {
                summary: Summary::read(&folder.0, migrates, shelf.target),
                folder,
                listing,
                bytes: 0,
            })
        };
        let fetched = blocking("unpack the release", move || Ok(unpack())).await?;
        let fetched = fetched.map_err(|trouble| refusal("unpack", release.as_str(), trouble))?;
        let source = release.upload_source();
        let imported =
            Imported { release: fetched.summary.release(release.clone(), &source), suits_other_hosts: true };
        self.fetches.keep(&source, fetched);
        Ok(imported)
    }

    async fn export(
        &self,
        release: &ReleaseId,
        extent: Extent,
        to: Box<dyn Write + Send>,
    ) -> Result<(), Fault> {
        let (shelf, id, unstaged) =
            (self.directories().shelf.clone(), release.clone(), self.fetches.all_finished());
        let pack = move || {
            let contents = Contents::staged(&shelf, &id).or_else(|trouble| {
                let fetched = unstaged.iter().find(|fetched| fetched.listing.id() == id).ok_or(trouble)?;
                let (root, listing) = (fetched.folder.0.clone(), fetched.listing.clone());
                Ok::<_, Trouble>(Contents { root, listing, originals: None })
            })?;
            let base = match extent {
                Extent::Since(Some(base)) => shelf.listing(&base).ok().as_ref().map(base_of),
                Extent::Since(None) | Extent::Whole => None,
            };
            encode(&contents, base.as_ref(), to, &mut drop).map(drop)
        };
        blocking(&format!("pack {release}"), pack).await
    }
}
