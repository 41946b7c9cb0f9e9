//! Queries caches for a path and its signatures. The answers improve error messages and refuse a
//! push early; Nix itself verifies staged paths.

use std::time::Duration;

use crate::{
    Inner,
    command::{CommandError, Invocation},
    error::{CacheFailure, StoreError},
    info::{self, Info, Settings},
    path::StorePath,
};

/// Timeout for one query to one cache.
pub(crate) const QUERY_TIMEOUT: Duration = Duration::from_secs(20);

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
            StoreError::NotSigned { path: path_text, signatures, keys: settings.key_names() }
        } else if unreachable.is_empty() {
            StoreError::NotInCache { path: path_text, caches: settings.caches.clone() }
        } else {
            StoreError::Unreachable { path: path_text, unreachable }
        })
    }

    /// Queries one cache, bypassing Nix's narinfo cache.
    async fn query(&self, cache: &str, path: &StorePath) -> Result<Option<Info>, StoreError> {
        let output = self.nix.path_info(QUERY_TIMEOUT, |invocation| {
            let invocation = invocation.args(["--store", cache, path.as_str()]);
            let invocation = invocation
                .option("narinfo-cache-positive-ttl", "0")
                .option("narinfo-cache-negative-ttl", "0");
            let invocation =
                invocation.option("connect-timeout", "5").option("stalled-download-timeout", "10");
            invocation.option("download-attempts", "1")
        });
        let output = output.await;
        let json = match output {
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

pub(crate) fn unreadable(action: &str, why: String) -> StoreError {
    StoreError::nix(action)(CommandError::Unreadable(why))
}

fn is_path_missing(error: &CommandError, path: &StorePath) -> bool {
    error.stderr().iter().any(|line| line.contains(path.as_str()) && line.contains("is not valid"))
}

#[cfg(test)]
mod tests;
