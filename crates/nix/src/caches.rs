//! What the caches are asked directly: whether they have a path, who signed it, and what is in it. Their answers choose words and turn a
//! push down early; what is staged is checked by Nix itself.

use std::{
    fs,
    io::{BufReader, Read as _},
    path::Path,
    sync::atomic::Ordering,
    time::Duration,
};

use serde_json::Value;
use tokio::task::spawn_blocking;

use crate::{
    Inner,
    command::{Ask, Failed},
    info::{self, Info, Settings},
    listing::{self, Place, Programs},
    path::StorePath,
    trouble::{Silent, Trouble},
};

/// Longest wait for one answer of one cache.
const QUESTION: Duration = Duration::from_secs(20);
/// Longest wait for a whole path, from a cache that keeps no listing of it.
const UNPACKING: Duration = Duration::from_secs(45);
/// How much of a listing is read: it has some hundred bytes for each file.
const LISTING_BYTES: u64 = 64 << 20;
/// How many links `bin` may be away.
const LINKS: usize = 5;

/// Where a path can be had.
#[derive(Debug)]
pub(crate) struct Found {
    /// The cache's address.
    cache: String,
}

impl Inner {
    /// What Nix is told to ask and to trust, here.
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

    /// The first cache that has the path, signed by somebody who is trusted.
    ///
    /// # Errors
    /// Why there is none: the class that says most.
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

    /// What one cache says of the path, now: not what it said an hour ago.
    async fn ask(&self, cache: &str, path: &StorePath) -> Result<Option<Info>, Trouble> {
        let answer = self.nix.path_info(QUESTION, |ask| {
            let ask = ask.args(["--store", cache, path.as_str()]);
            let ask = ask.option("narinfo-cache-positive-ttl", "0").option("narinfo-cache-negative-ttl", "0");
            let ask = ask.option("connect-timeout", "5").option("stalled-download-timeout", "10");
            ask.option("download-attempts", "1")
        });
        let answer = answer.await;
        let json = match answer {
            // Newer ones that were asked about one path only end with an error where it is not there.
            Err(Trouble::Nix { source, .. }) if is_not_there(&source, path) => return Ok(None),
            answered => answered?,
        };
        let infos = info::path_infos(&json);
        let mut infos = infos.map_err(|why| unreadable("query a cache", why))?;
        Ok(infos.remove(path.as_str()).flatten())
    }

    /// Whether the path, as this cache has it, brings `bin/migrate`.
    ///
    /// # Errors
    /// It has no `bin/serve`, or it cannot be told.
    pub(crate) async fn migrates_there(&self, found: &Found, path: &StorePath) -> Result<bool, Trouble> {
        let unfit = |problem: String| Trouble::Unfit { path: path.as_str().to_owned(), problem };
        let mut place = Place::bin(path);
        for _ in 0..LINKS {
            let listed = match self.listed(&found.cache, &place).await {
                Some(programs) => programs,
                None => self.unpacked(&found.cache, &place).await?,
            };
            match listed {
                Programs::Here { serve: true, migrate } => return Ok(migrate),
                Programs::Here { serve: false, .. } => {
                    return Err(unfit(format!("there is no executable {place}/serve")));
                }
                Programs::Missing => return Err(unfit(format!("there is no {place}"))),
                Programs::Nowhere => return Err(unfit(format!("{place} is not a directory"))),
                Programs::Elsewhere(target) => {
                    let there = place.follow(&self.options.store_dir, &target);
                    place = there.ok_or_else(|| {
                        unfit(format!("{place} is a link to {target}, which is outside the store"))
                    })?;
                }
            }
        }
        Err(unfit(format!("bin is behind more than {LINKS} symbolic links")))
    }

    /// What the cache's listing of the path says: a small file beside it, which Nix writes and never reads. Nothing where there is none.
    ///
    /// Nix fetches it, with its own passwords, certificates and proxies, and undoes its compression. It can only put it into a store: one of
    /// its own, which is removed again.
    async fn listed(&self, cache: &str, place: &Place) -> Option<Programs> {
        let address = place.listing(cache)?;
        let number = self.listings.fetch_add(1, Ordering::Relaxed);
        let aside = self.options.cache_dir.canonicalize().ok()?.join(format!("listing-{number}"));
        let _ = fs::remove_dir_all(&aside);
        let ask =
            Ask::nix(QUESTION).args(["store", "prefetch-file", "--json", "--name", "listing", &address]);
        let ask = ask.args(["--store"]).args([&aside]).option("gc-reserved-space", "0");
        let ask = ask.option("connect-timeout", "5").option("stalled-download-timeout", "10");
        let fetched = self.nix.answer(ask.option("download-attempts", "1")).await;
        let read = match fetched {
            Ok(said) => {
                let (place, aside) = (place.clone(), aside.clone());
                let read = spawn_blocking(move || read_listing(&said, &aside, &place)).await;
                read.unwrap_or_else(|error| Err(error.to_string()))
            }
            Err(trouble) => Err(ports::fault::Chain(&trouble).to_string()),
        };
        let _ = fs::remove_dir_all(&aside);
        read.inspect_err(|why| tracing::debug!(%place, why, "no listing: the whole path is read")).ok()
    }

    /// The same from the path itself, all of which Nix fetches into memory for that.
    async fn unpacked(&self, cache: &str, place: &Place) -> Result<Programs, Trouble> {
        let place_text = place.to_string();
        let ask = Ask::nix(UNPACKING).args(["store", "ls", "--json", "-R", "--store", cache, &place_text]);
        let ask = ask.option("connect-timeout", "5").option("stalled-download-timeout", "15");
        let json = match self.nix.answer(ask.option("download-attempts", "2")).await {
            Err(Trouble::Nix { source, .. }) if source.says("does not exist") => {
                return Ok(Programs::Missing);
            }
            Err(Trouble::Nix { source, .. }) if place.listing(cache).is_some() => {
                return Err(Trouble::NotListed { place: place_text, cache: cache.to_owned(), source });
            }
            answered => answered?,
        };
        let bin = serde_json::from_str(&json).map_err(|error| error.to_string());
        let programs = bin.and_then(|bin| listing::programs(&bin));
        programs.map_err(|why| unreadable("list the contents of a path", why))
    }
}

/// Reads what `nix store prefetch-file` has put into the store below `aside`.
fn read_listing(said: &str, aside: &Path, place: &Place) -> Result<Programs, String> {
    let said: Value = serde_json::from_str(said).map_err(|error| error.to_string())?;
    let path = said.get("storePath").and_then(Value::as_str).and_then(|path| path.rsplit('/').next());
    let file = aside.join("nix/store").join(path.ok_or("it names no storePath")?);
    let file = fs::File::open(file).map_err(|error| error.to_string())?;
    listing::programs_at(place, BufReader::new(file.take(LISTING_BYTES)))
}

pub(crate) fn unreadable(doing: &str, why: String) -> Trouble {
    Trouble::nix(doing)(Failed::Unreadable(why))
}

fn is_not_there(failed: &Failed, path: &StorePath) -> bool {
    failed.said().iter().any(|line| line.contains(path.as_str()) && line.contains("is not valid"))
}

#[cfg(test)]
mod tests;
