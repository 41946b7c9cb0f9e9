//! An index names a NixOS system for each kind of host.
//!
//! An index is a JSON file in the store. It has no store references, so a host fetches only its own
//! system. Each member records the digest of its closure, so signing the index covers every system.

use std::{collections::BTreeMap, fs, io::Read as _, path::Path};

use model::ReleaseId;
use ports::Fault;
use serde::{Deserialize, Serialize};

use crate::{LOCAL_TIMEOUT, Store, command::Invocation, error::StoreError, path::StorePath};

/// The name of every index's store path.
const NAME: &str = "deployinator-index.json";
const MAX_BYTES: u64 = 4 << 20;

/// The content of an index.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Index {
    /// The members, keyed by the hosts' `system.name`.
    pub systems: BTreeMap<String, Member>,
}

/// One system in an index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The system's store path.
    pub path: String,
    /// The SHA-256 of [`Store::hashes`].
    pub digest: String,
}

impl Index {
    /// Whether this release is an index.
    #[must_use]
    pub fn is_index(release: &ReleaseId) -> bool {
        release.as_str().split_once('-').is_some_and(|(_, name)| name == NAME)
    }

    /// Returns `None` if the path is not an index.
    pub(crate) fn read(path: &StorePath) -> Result<Option<Self>, StoreError> {
        if !Self::is_index(&path.release()) {
            return Ok(None);
        }
        let file = path.to_path();
        // Reject a symlink, because a signature would not cover the file that it points to.
        if !fs::symlink_metadata(&file).map_err(StoreError::io("inspect", &file))?.is_file() {
            return Err(invalid(path, "it is not a regular file"));
        }
        let mut json = Vec::new();
        let read =
            fs::File::open(&file).and_then(|file| file.take(MAX_BYTES).read_to_end(&mut json));
        read.map_err(StoreError::io("read", file))?;
        Self::parse(path, &json).map(Some)
    }

    pub(crate) fn parse(path: &StorePath, json: &[u8]) -> Result<Self, StoreError> {
        let index: Self =
            serde_json::from_slice(json).map_err(|error| invalid(path, &error.to_string()))?;
        let file = path.to_path();
        for (name, member) in &index.systems {
            let member = StorePath::parse(file.parent().unwrap_or(Path::new("/")), &member.path);
            let member = member.map_err(|problem| invalid(path, &format!("{name:?} {problem}")))?;
            if Self::is_index(&member.release()) {
                return Err(invalid(path, &format!("{name:?} is another index")));
            }
        }
        Ok(index)
    }
}

fn invalid(path: &StorePath, why: &str) -> StoreError {
    StoreError::NotASystem {
        path: path.to_string(),
        problem: format!("the index is invalid: {why}"),
    }
}

impl Store {
    /// Reads an index from the local store. Returns `None` for any other release.
    ///
    /// # Errors
    /// The index is missing or invalid.
    pub fn index(&self, release: &ReleaseId) -> Result<Option<Index>, Fault> {
        let index = self.inner.path_of(release).and_then(|path| Index::read(&path));
        index.map_err(|error| error.into_fault(&format!("read {release}")))
    }

    /// Adds an index to the local store, and returns its path.
    ///
    /// # Errors
    /// The file cannot be written or added to the store.
    pub async fn add_index(&self, index: &Index) -> Result<String, Fault> {
        let fault = |error: StoreError| error.into_fault("add the index to the Nix store");
        let file = self.inner.options.cache_dir.join(NAME);
        let json = serde_json::to_vec_pretty(index).map_err(std::io::Error::from);
        json.and_then(|json| fs::write(&file, json))
            .map_err(StoreError::io("write", &file))
            .map_err(fault)?;
        let added = self
            .inner
            .nix
            .output(Invocation::store(LOCAL_TIMEOUT).args(["--add"]).args([file]))
            .await;
        Ok(added.map_err(fault)?.trim().to_owned())
    }
}
