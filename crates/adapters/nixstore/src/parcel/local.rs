//! A closure in the client's Nix store.

use std::{collections::BTreeSet, io::Write, path::Path};

use model::ReleaseId;
use ports::{Fault, parcels::ClosurePath, store::Progress};

use super::format::PathInfo;
use crate::{
    Index, Options, READ_CLOSURE_TIMEOUT,
    command::{Invocation, Nix},
    error::StoreError,
    path::StorePath,
};

/// A store path to upload, with its dependencies.
pub struct LocalClosure {
    nix: Nix,
    root: StorePath,
    paths: Vec<PathInfo>,
}

impl LocalClosure {
    /// Reads the closure of `path`, first signing it if a secret `key` file is given. Nix may write
    /// below `scratch`.
    ///
    /// # Errors
    /// Nix is not installed, the path is not in its store, or the key is unusable.
    pub async fn open(path: &str, key: Option<&Path>, scratch: &Path) -> Result<Self, Fault> {
        let store_dir = Path::new(path).parent().unwrap_or(Path::new("/")).to_owned();
        let fault = |verb: &'static str| {
            move |error: StoreError| error.into_fault(&format!("{verb} {path}"))
        };
        let root = StorePath::parse(&store_dir, path)
            .map_err(StoreError::NotAPath)
            .map_err(fault("read"))?;
        let nix = Nix::new(Options { store_dir, ..Options::in_folder(scratch) });
        if let Some(key) = key {
            let sign = Invocation::nix(READ_CLOSURE_TIMEOUT).args([
                "store",
                "sign",
                "--offline",
                "--recursive",
                path,
                "--key-file",
            ]);
            nix.output(sign.args([key])).await.map_err(fault("sign"))?;
        }
        let paths = nix.closure_info(&root).await.map_err(fault("read"))?;
        Ok(Self { nix, root, paths })
    }

    #[must_use]
    pub fn id(&self) -> ReleaseId {
        self.root.release()
    }

    /// The content of the path, if it is an index.
    ///
    /// # Errors
    /// The index is invalid.
    pub fn index(&self) -> Result<Option<Index>, Fault> {
        Index::read(&self.root).map_err(|error| error.into_fault("read the index"))
    }

    /// All paths of the closure.
    #[must_use]
    pub fn paths(&self) -> Vec<ClosurePath> {
        self.paths.iter().map(PathInfo::summary).collect()
    }

    /// Writes a parcel with the closure's paths that are in `missing`.
    ///
    /// # Errors
    /// A path cannot be read, or the parcel cannot be written.
    pub async fn write_parcel(
        &self,
        missing: &[String],
        to: Box<dyn Write + Send>,
        progress: Progress,
    ) -> Result<(), Fault> {
        let missing: BTreeSet<&String> = missing.iter().collect();
        let paths =
            self.paths.iter().filter(|info| missing.contains(&info.path)).cloned().collect();
        let written = self.nix.write_parcel(paths, to, progress).await;
        written.map_err(|error| error.into_fault(&format!("upload {}", self.root)))
    }
}
