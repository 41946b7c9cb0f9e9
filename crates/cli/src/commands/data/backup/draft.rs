//! A backup's folder while it is written. It gets its name last, so a failure leaves nothing.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use api::v1::{DataStop, SaveDataRequest};
use provision::backup::{Checksum, DataArchive, Index};
use tokio::io::AsyncWriteExt as _;

use super::parts::{Basis, Part, Source};
use crate::{
    commands::{
        Context,
        data::transfer::{self, Transfer},
        shared::{
            privacy, release_download,
            scratch::{Scratch, blocking},
        },
    },
    failure::Failure,
};

pub(super) struct Draft {
    folder: Scratch,
    saved: BTreeMap<String, Basis>,
    is_quiet: bool,
}

impl Draft {
    pub(super) fn new(parent: &Path, is_quiet: bool) -> Result<Self, Failure> {
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(parent);
        let folder = created.and_then(|()| Scratch::inside(parent)).map_err(unwritable(parent))?;
        privacy::warn_unless_private(folder.path(), parent);
        Ok(Self { folder, saved: BTreeMap::new(), is_quiet })
    }

    pub(super) fn has(&self, part: &Part) -> bool {
        self.saved.get(&part.file) == Some(&part.basis)
    }

    /// Returns the drains during which the part was saved.
    pub(super) async fn save(
        &mut self,
        context: &Context,
        part: &Part,
        live: bool,
    ) -> Result<Vec<DataStop>, Failure> {
        self.saved.remove(&part.file);
        let path = self.folder.path().join(&part.file);
        let failed = unwritable(&path);
        let mut options = tokio::fs::OpenOptions::new();
        let mut file = options
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&path)
            .await
            .map_err(&failed)?;
        let mut count = self.meter("saved");
        let mut write = async |chunk: &[u8]| {
            count(chunk);
            file.write_all(chunk).await.map_err(&failed)
        };

        let mut stops = Vec::new();
        match &part.source {
            Source::Release(service, id) => {
                let mut download = release_download::start(&context.client, service, id).await?;
                let cut = |why| {
                    Failure::unavailable(
                        format!("the download broke off: {why}"),
                        "run the same command again",
                    )
                };
                while let Some(chunk) = download.next().await.map_err(cut)? {
                    write(&chunk).await?;
                }
            }
            Source::Data(location) => {
                let mut save = Transfer::save(
                    context,
                    location,
                    SaveDataRequest { live, copy_first: !live, ..Default::default() },
                )
                .await?;
                while let Some(chunk) = save.next_chunk().await? {
                    write(&chunk).await?;
                }
                stops = save.result.stopped;
            }
        }

        file.flush().await.map_err(&failed)?;
        file.sync_all().await.map_err(&failed)?;
        self.saved.insert(part.file.clone(), part.basis.clone());
        Ok(stops)
    }

    /// Adds the small `files` and the index, and returns the folder's final path.
    pub(super) async fn finish(
        self,
        index: &mut Index,
        parts: &[Part],
        files: &[(&str, Vec<u8>)],
    ) -> Result<PathBuf, Failure> {
        let draft = self.folder.path();
        let path =
            draft.with_file_name(format!("{}-{}", index.fleet, index.taken_at.replace(':', "")));
        let failed = unwritable(&path);
        for entry in fs::read_dir(draft).map_err(&failed)?.flatten() {
            if parts.iter().all(|part| entry.file_name() != *part.file) {
                fs::remove_file(entry.path()).map_err(&failed)?;
            }
        }
        for (name, content) in files {
            atomicfile::replace(&draft.join(name), content, atomicfile::PRIVATE)
                .map_err(&failed)?;
        }

        for name in parts.iter().map(|it| it.file.as_str()).chain(files.iter().map(|it| it.0)) {
            let file = draft.join(name);
            let count = self.meter("checked");
            let checksum = blocking(move || Checksum::of(&file, count)).await.map_err(&failed)?;
            index.files.insert(name.to_owned(), checksum);
        }
        for part in parts {
            let Source::Data(location) = &part.source else { continue };
            let services =
                location.service_names().iter().filter_map(|it| it.parse().ok()).collect();
            index.archives.push(DataArchive { file: part.file.clone(), services });
        }

        index.write(draft).map_err(&failed)?;
        fs::rename(draft, &path).and_then(|()| atomicfile::sync_parent(&path)).map_err(&failed)?;
        Ok(path.clone())
    }

    fn meter(&self, verb: &'static str) -> impl FnMut(&[u8]) + use<> {
        let mut meter = (!self.is_quiet).then(|| transfer::meter(verb, 0));
        move |chunk| meter.iter_mut().for_each(|count| count(chunk))
    }
}

pub(super) fn check_space(parent: &Path, bytes: u64) -> Result<(), Failure> {
    let disk = Path::new(".").join(parent).ancestors().find_map(|it| rustix::fs::statvfs(it).ok());
    let free = disk.map_or(u64::MAX, |it| atomicfile::free_bytes(&it));
    if bytes <= free {
        return Ok(());
    }
    let text = format!(
        "the disk of {} has room for {} of {} MB",
        parent.display(),
        free / 1_000_000,
        bytes / 1_000_000
    );
    Err(Failure::rejected(text, "free some space, or choose another --folder"))
}

fn unwritable(path: &Path) -> impl Fn(io::Error) -> Failure {
    |error| {
        Failure::failed(
            format!("write {}: {error}", path.display()),
            "check its permissions and the free space",
        )
    }
}
