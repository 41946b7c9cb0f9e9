//! Queries caches for a path and its signatures. The answers improve error messages and refuse a
//! push early; Nix itself verifies staged paths.

use std::time::Duration;

use crate::{
    Inner,
    command::{CommandError, Invocation},
    error::{CacheFailure, Origin, StoreError},
    info::{self, Info, Settings},
    path::StorePath,
};

/// Timeout for one query to one cache.
pub(crate) const QUERY_TIMEOUT: Duration = Duration::from_secs(20);
/// Part of Nix's warning about a path that it will not fetch. The path is in quotes.
const REJECTED_SIGNATURE: &str = "not signed by any of the keys";

/// A cache that has the requested path.
#[derive(Debug)]
pub(crate) struct CacheHit {
    pub(crate) cache: String,
}

impl Inner {
    /// Nix's effective substituters and trusted keys, including the agent's overrides.
    pub(crate) async fn settings(&self) -> Result<Settings, StoreError> {
        let old = self.with_caches(Invocation::nix(QUERY_TIMEOUT).args(["show-config", "--json"]));
        let json = match self.nix.output(old).await {
            Err(StoreError::Nix { .. }) => {
                let new = self
                    .with_caches(Invocation::nix(QUERY_TIMEOUT).args(["config", "show", "--json"]));
                self.nix.output(new).await?
            }
            result => result?,
        };
        Settings::read(&json).map_err(|why| unreadable("read Nix's settings", why))
    }

    /// Finds the first cache that has the path with a trusted signature.
    ///
    /// # Errors
    /// Returns the most specific cause: an untrusted signature, an unreachable cache, or a missing
    /// path.
    pub(crate) async fn find(
        &self,
        path: &StorePath,
        settings: &Settings,
    ) -> Result<CacheHit, StoreError> {
        let path_text = path.as_str().to_owned();
        if settings.caches.is_empty() {
            return Err(StoreError::NoCaches { path: path_text });
        }
        let mut unreachable = Vec::new();
        let mut signatures = Vec::new();
        let mut unsigned = false;
        for cache in &settings.caches {
            match self.query(cache, path).await {
                Ok(Some(info)) if settings.trusts(cache, &info) => {
                    return Ok(CacheHit { cache: cache.clone() });
                }
                Ok(Some(info)) => {
                    unsigned = true;
                    signatures.extend(info.signed_by);
                }
                Ok(None) => (),
                Err(StoreError::Nix { source, .. }) => {
                    unreachable
                        .push(CacheFailure { cache: cache.clone(), why: source.to_string() });
                }
                Err(error) => return Err(error),
            }
        }
        signatures.sort();
        signatures.dedup();
        Err(if unsigned {
            let keys = settings.key_names();
            StoreError::NotSigned { path: path_text, origin: Origin::Cache, signatures, keys }
        } else if unreachable.is_empty() {
            StoreError::NotInCache { path: path_text, caches: settings.caches.clone() }
        } else {
            StoreError::Unreachable { path: path_text, unreachable }
        })
    }

    /// The paths whose signatures Nix rejected during a failed fetch.
    pub(crate) fn rejected_paths(&self, error: &CommandError) -> Vec<StorePath> {
        let lines = error.stderr().iter().filter(|line| line.contains(REJECTED_SIGNATURE));
        let paths = lines.filter_map(|line| {
            line.split('\'').find_map(|text| StorePath::parse(&self.options.store_dir, text).ok())
        });
        paths.collect()
    }

    /// Explains why Nix rejected the signatures of a path in a cache. Returns `None` if another
    /// cache has the path with a valid signature, so that the fetch failed for another reason.
    pub(crate) async fn explain_rejection(
        &self,
        path: &StorePath,
        settings: &Settings,
    ) -> Option<StoreError> {
        if let Err(error) = self.find(path, settings).await {
            return Some(error);
        }
        // `find` compares only the names of keys, so let Nix verify the signatures.
        let mut has_valid_copy = false;
        let mut has_invalid_copy = false;
        for cache in &settings.caches {
            let verify = Invocation::nix(QUERY_TIMEOUT).args([
                "store",
                "verify",
                "--no-contents",
                "--sigs-needed",
                "1",
            ]);
            match self.nix.output(self.with_caches(with_query_options(verify, cache, path))).await {
                Ok(_) => has_valid_copy = true,
                Err(StoreError::Nix { source, .. }) if source.stderr_contains("is untrusted") => {
                    has_invalid_copy = true;
                }
                Err(StoreError::Nix { source, .. }) if is_path_missing(&source, path) => (),
                // This cache may have a valid copy, so the rejection need not be permanent.
                Err(_) => return None,
            }
        }
        match (has_valid_copy, has_invalid_copy) {
            (false, _) => Some(StoreError::wrong_key(path, Origin::Cache, settings)),
            (true, false) => Some(StoreError::CachedSignatures { path: path.to_string() }),
            (true, true) => None,
        }
    }

    async fn query(&self, cache: &str, path: &StorePath) -> Result<Option<Info>, StoreError> {
        let output = self
            .nix
            .path_info(QUERY_TIMEOUT, |invocation| with_query_options(invocation, cache, path));
        let json = match output.await {
            // Newer Nix versions exit with an error if the only requested path is missing.
            Err(StoreError::Nix { source, .. }) if is_path_missing(&source, path) => {
                return Ok(None);
            }
            result => result?,
        };
        let infos = info::path_infos(&json);
        let mut infos = infos.map_err(|why| unreadable("query a cache", why))?;
        Ok(infos.remove(path.as_str()).flatten())
    }
}

/// Makes a command ask one cache about a path, bypassing Nix's narinfo cache.
fn with_query_options(invocation: Invocation, cache: &str, path: &StorePath) -> Invocation {
    invocation
        .args(["--store", cache, path.as_str()])
        .option("narinfo-cache-positive-ttl", "0")
        .option("narinfo-cache-negative-ttl", "0")
        .option("connect-timeout", "5")
        .option("stalled-download-timeout", "10")
        .option("download-attempts", "1")
}

pub(crate) fn unreadable(action: &str, why: String) -> StoreError {
    StoreError::nix(action)(CommandError::Unreadable(why))
}

fn is_path_missing(error: &CommandError, path: &StorePath) -> bool {
    error.stderr().iter().any(|line| line.contains(path.as_str()) && line.contains("is not valid"))
}

#[cfg(test)]
mod tests;
