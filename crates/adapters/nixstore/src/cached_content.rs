//! Inspects a release in a cache without adding it to the store. The results are unverified, so staging checks them again.

use std::{fs, io::Read as _, path::Path, sync::atomic::Ordering, time::Duration};

use manifest::Manifest;
use model::Release;
use ports::store::Target;
use serde_json::Value;
use tokio::task::spawn_blocking;

use crate::{
    Index, Inner,
    caches::{QUESTION, unreadable},
    command::Ask,
    content,
    listing::{self, Place, Programs},
    path::StorePath,
    trouble::Trouble,
};

/// Timeout for downloading a whole path from a cache that has no listing for it.
const UNPACKING: Duration = Duration::from_secs(45);
/// Maximum listing size. A listing takes a few hundred bytes per file.
const LISTING_BYTES: u64 = 64 << 20;
/// Maximum length of a symlink chain.
const LINKS: usize = 5;

/// One release in one cache.
struct Cached<'a> {
    store: &'a Inner,
    cache: &'a str,
    path: &'a StorePath,
    /// The listing of `path`.
    listing: String,
}

impl Cached<'_> {
    fn unfit(&self, problem: String) -> Trouble {
        let path = self.path.to_string();
        match self.store.options.target {
            Target::Service => Trouble::Unfit { path, problem },
            Target::System => Trouble::NotASystem { path, problem },
        }
    }

    /// Finds an entry of the release's root, following links.
    async fn find(&self, name: &str) -> Result<(Place, Programs), Trouble> {
        let mut place = Place::new(self.path, name);
        for _ in 0..LINKS {
            let entry = if place.path() == self.path {
                listing::programs_at(&place, &self.listing)
            } else {
                listing::programs_at(&place, &self.store.listing(self.cache, &place).await?)
            };
            let entry = entry.map_err(|why| unreadable("list the contents of a path", why))?;
            let Programs::Elsewhere(target) = entry else { return Ok((place, entry)) };
            place = place.follow(&self.store.options.store_dir, &target).ok_or_else(|| {
                self.unfit(format!("{place} is a link to {target}, which is outside the store"))
            })?;
        }
        Err(self.unfit(format!("{name} is behind more than {LINKS} symbolic links")))
    }

    async fn manifest(&self) -> Result<Manifest, Trouble> {
        let place = match self.find(manifest::FILE).await? {
            (place, Programs::Missing) if place == Place::new(self.path, manifest::FILE) => {
                return Ok(Manifest::default());
            }
            (place, Programs::Nowhere) => place,
            (place, _) => return Err(self.unfit(format!("{place} is not a regular file"))),
        };
        let ask = downloading(["store", "cat", "--store", self.cache, &place.to_string()]);
        manifest::parse(self.store.nix.answer(ask).await?.as_bytes()).map_err(Trouble::Manifest)
    }
}

/// A command for which Nix downloads a whole store path into memory.
fn downloading<const N: usize>(args: [&str; N]) -> Ask {
    let ask = Ask::nix(UNPACKING).args(args).option("download-attempts", "2");
    ask.option("connect-timeout", "5").option("stalled-download-timeout", "15")
}

impl Inner {
    pub(crate) async fn cached_release(&self, cache: &str, path: &StorePath) -> Result<Release, Trouble> {
        let target = self.options.target;
        if Index::is_named(&path.release()) {
            if target == Target::Service {
                return Err(Trouble::OtherTarget { path: path.to_string(), actual: Target::System });
            }
            let json =
                self.nix.answer(downloading(["store", "cat", "--store", cache, path.as_str()])).await?;
            return Index::parse(path, json.as_bytes()).map(|_| content::system(path));
        }
        let listing = self.listing(cache, &Place::new(path, "bin")).await?;
        let cached = Cached { store: self, cache, path, listing };
        let problem = match cached.find("bin").await? {
            (place, Programs::Here { serve, migrate, contract, switch }) => {
                let problem = |program: &str| format!("there is no executable {place}/{program}");
                content::check_target(path, target, serve, switch, problem)?;
                if target == Target::System {
                    return Ok(content::system(path));
                }
                let schema = cached.manifest().await?.release_schema(contract);
                return Ok(Release {
                    id: path.release(),
                    source: path.to_string(),
                    migrates: migrate,
                    schema,
                });
            }
            (place, Programs::Missing) => format!("there is no {place}"),
            (place, _) => format!("{place} is not a directory"),
        };
        Err(cached.unfit(problem))
    }

    /// The listing of the store path that contains `place`.
    async fn listing(&self, cache: &str, place: &Place) -> Result<String, Trouble> {
        if let Some(listing) = self.published_listing(cache, place).await {
            return Ok(listing);
        }
        let ask = downloading(["store", "ls", "--json", "-R", "--store", cache, place.path().as_str()]);
        match self.nix.answer(ask).await {
            Err(Trouble::Nix { source, .. }) if place.listing(cache).is_some() => {
                Err(Trouble::NotListed { place: place.to_string(), cache: cache.to_owned(), source })
            }
            root => Ok(format!("{{\"root\":{}}}", root?)),
        }
    }

    /// Fetches the small file that `write-nar-listing` puts beside a path, if there is one.
    ///
    /// Nix fetches it, with its own passwords, certificates and proxies, and decompresses it. That needs a temporary store.
    async fn published_listing(&self, cache: &str, place: &Place) -> Option<String> {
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
}

/// Reads and validates the file that `nix store prefetch-file` put into `temp_store`.
fn read_listing(said: &str, aside: &Path, place: &Place) -> Result<String, String> {
    let said: Value = serde_json::from_str(said).map_err(|error| error.to_string())?;
    let path = said.get("storePath").and_then(Value::as_str).and_then(|path| path.rsplit('/').next());
    let file = aside.join("nix/store").join(path.ok_or("it names no storePath")?);
    let mut bytes = Vec::new();
    let read = fs::File::open(file).and_then(|file| file.take(LISTING_BYTES).read_to_end(&mut bytes));
    read.map_err(|error| error.to_string())?;
    let text = String::from_utf8_lossy(&bytes).into_owned();
    listing::programs_at(place, &text).map(|_| text)
}
