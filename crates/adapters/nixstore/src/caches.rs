//! Queries caches for a path and its signatures. The answers improve error messages and refuse a push early; Nix itself
//! verifies staged paths.

use std::time::Duration;

use crate::{
    Inner,
    command::{Ask, Failed},
    info::{self, Info, Settings},
    path::StorePath,
    trouble::{Silent, Trouble},
};

/// Timeout for one query to one cache.
pub(crate) const QUESTION: Duration = Duration::from_secs(20);

/// A cache that has the requested path.
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) cache: String,
}

impl Inner {
    /// Nix's effective substituters and trusted keys, including the agent's overrides.
    pub(crate) async fn settings(&self) -> Result<Settings, Trouble> {
        let old = self.with_caches(Ask::nix(QUESTION).args(["show-config", "--json"]));
        let json = match self.nix.answer(old).await {
            Err(Trouble::Nix { .. }) => {
                let new = self.with_caches(Ask::nix(QUESTION).args(["config", "show", "--json"]));
                self.nix.answer(new).await?
            }
            answered => answered?,
        };
        Settings::read(&json).map_err(|why| unreadable("read Nix's settings", why))
    }

    /// Finds the first cache that has the path with a trusted signature.
    ///
    /// # Errors
    /// Returns the most specific cause: an untrusted signature, an unreachable cache, or a missing path.
    pub(crate) async fn find(&self, path: &StorePath, settings: &Settings) -> Result<Found, Trouble> {
        let path_text = path.as_str().to_owned();
        if settings.caches.is_empty() {
            return Err(Trouble::NoCaches { path: path_text });
        }
        let (mut silent, mut signatures, mut unsigned) = (Vec::new(), Vec::new(), false);
        for cache in &settings.caches {
            match self.ask(cache, path).await {
                Ok(Some(info)) if settings.trusts(cache, &info) => return Ok(Found { cache: cache.clone() }),
                Ok(Some(info)) => {
                    unsigned = true;
                    signatures.extend(info.signed_by);
                }
                Ok(None) => (),
                Err(Trouble::Nix { source, .. }) => {
                    silent.push(Silent { cache: cache.clone(), why: source.to_string() });
                }
                Err(trouble) => return Err(trouble),
            }
        }
        signatures.sort();
        signatures.dedup();
        Err(if unsigned {
            Trouble::NotSigned { path: path_text, signatures, keys: settings.key_names() }
        } else if silent.is_empty() {
            Trouble::NotInCache { path: path_text, asked: settings.caches.clone() }
        } else {
            Trouble::Unreachable { path: path_text, silent }
        })
    }

    /// Queries one cache, bypassing Nix's narinfo cache.
    async fn ask(&self, cache: &str, path: &StorePath) -> Result<Option<Info>, Trouble> {
        let answer = self.nix.path_info(QUESTION, |ask| {
            let ask = ask.args(["--store", cache, path.as_str()]);
            let ask = ask.option("narinfo-cache-positive-ttl", "0").option("narinfo-cache-negative-ttl", "0");
            let ask = ask.option("connect-timeout", "5").option("stalled-download-timeout", "10");
            ask.option("download-attempts", "1")
        });
        let answer = answer.await;
        let json = match answer {
            // Newer Nix versions exit with an error if the only requested path is missing.
            Err(Trouble::Nix { source, .. }) if is_not_there(&source, path) => return Ok(None),
            answered => answered?,
        };
        let infos = info::path_infos(&json);
        let mut infos = infos.map_err(|why| unreadable("query a cache", why))?;
        Ok(infos.remove(path.as_str()).flatten())
    }
}

pub(crate) fn unreadable(doing: &str, why: String) -> Trouble {
    Trouble::nix(doing)(Failed::Unreadable(why))
}

fn is_not_there(failed: &Failed, path: &StorePath) -> bool {
    failed.said().iter().any(|line| line.contains(path.as_str()) && line.contains("is not valid"))
}

#[cfg(test)]
mod tests;
