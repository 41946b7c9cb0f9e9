//! Inspects a release in a cache without adding it to the store. The results are unverified, so
//! staging checks them again.

use std::{
    fs,
    io::Read as _,
    path::Path,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use manifest::Manifest;
use model::{ContractDigest, Release};
use ports::store::Target;
use serde_json::Value;
use tokio::task::spawn_blocking;

use crate::{
    Index, Inner,
    caches::{QUERY_TIMEOUT, unreadable},
    command::Invocation,
    content,
    error::StoreError,
    listing::{self, Location, Node, Span},
    path::StorePath,
};

/// Timeout for downloading a whole path from a cache that has no listing for it.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(45);
/// Maximum listing size. A listing takes a few hundred bytes per file.
const MAX_LISTING_BYTES: u64 = 64 << 20;
/// Maximum length of a symlink chain.
const MAX_LINKS: usize = 5;

/// One release in one cache.
struct CachedRelease<'a> {
    store: &'a Inner,
    cache: &'a str,
    path: &'a StorePath,
    /// The listing of `path`.
    listing: String,
}

impl CachedRelease<'_> {
    fn invalid(&self, problem: String) -> StoreError {
        let path = self.path.to_string();
        match self.store.options.target {
            Target::Service => StoreError::InvalidRelease { path, problem },
            Target::System => StoreError::NotASystem { path, problem },
        }
    }

    /// Finds an entry of the release's root, following links.
    async fn find(&self, name: &str) -> Result<(Location, Node), StoreError> {
        self.follow(Location::new(self.path, name), name).await
    }

    async fn follow(
        &self,
        mut location: Location,
        name: &str,
    ) -> Result<(Location, Node), StoreError> {
        for _ in 0..MAX_LINKS {
            let entry = if location.path() == self.path {
                listing::node_at(&location, &self.listing)
            } else {
                listing::node_at(&location, &self.store.listing(self.cache, &location).await?)
            };
            let entry = entry.map_err(|why| unreadable("list the contents of a path", why))?;
            let Node::Symlink(target) = entry else { return Ok((location, entry)) };
            location =
                location.follow(&self.store.options.store_dir, &target).ok_or_else(|| {
                    self.invalid(format!(
                        "{location} is a link to {target}, which is outside the store"
                    ))
                })?;
        }
        Err(self.invalid(format!("{name} is behind more than {MAX_LINKS} symbolic links")))
    }

    /// Hashes `bin/contract`. Errors give an unknown digest instead of failing, because it is only
    /// used for a warning.
    async fn contract_digest(&self, bin: &Location) -> ContractDigest {
        let Ok((location, Node::File(span))) =
            self.follow(bin.join("contract"), "bin/contract").await
        else {
            return ContractDigest(None);
        };
        manifest::contract_digest(&self.read(&location, span).await.unwrap_or_default())
    }

    async fn manifest(&self) -> Result<Manifest, StoreError> {
        let (location, span) = match self.find(manifest::FILE).await? {
            (location, Node::Missing) if location == Location::new(self.path, manifest::FILE) => {
                return Ok(Manifest::default());
            }
            (location, Node::File(span)) => (location, span),
            (location, _) => return Err(self.invalid(format!("{location} is not a regular file"))),
        };
        manifest::parse(self.read(&location, span).await?.as_bytes()).map_err(StoreError::Manifest)
    }

    /// Reads a file. If its place is known, the download ends there: a NAR is sorted by name, so
    /// most of a release usually follows the manifest.
    async fn read(&self, file: &Location, span: Option<Span>) -> Result<String, StoreError> {
        let nix = &self.store.nix;
        let dump =
            download_command(["store", "dump-path", "--store", self.cache, file.path().as_str()]);
        if let Some(span) = span
            && let Some(text) = nix.file_in_nar(dump, span).await?
        {
            return Ok(text);
        }
        nix.output(download_command(["store", "cat", "--store", self.cache, &file.to_string()]))
            .await
    }
}

/// A command for which Nix may download a whole store path into memory.
fn download_command<const N: usize>(args: [&str; N]) -> Invocation {
    let invocation = Invocation::nix(DOWNLOAD_TIMEOUT).args(args).option("download-attempts", "2");
    invocation.option("connect-timeout", "5").option("stalled-download-timeout", "15")
}

impl Inner {
    pub(crate) async fn cached_release(
        &self,
        cache: &str,
        path: &StorePath,
    ) -> Result<Release, StoreError> {
        let target = self.options.target;
        if Index::is_index(&path.release()) {
            if target == Target::Service {
                return Err(StoreError::WrongTarget {
                    path: path.to_string(),
                    actual: Target::System,
                });
            }
            let json = self
                .nix
                .output(download_command(["store", "cat", "--store", cache, path.as_str()]))
                .await?;
            return Index::parse(path, json.as_bytes()).map(|_| content::system(path));
        }
        let listing = self.listing(cache, &Location::new(path, "bin")).await?;
        let cached = CachedRelease { store: self, cache, path, listing };
        let (bin, node) = cached.find("bin").await?;
        let (serve, migrate, contract, switch) = match node {
            Node::Directory { serve, migrate, contract, switch } => {
                (serve, migrate, contract, switch)
            }
            _ => Default::default(),
        };
        let is_service = target == Target::Service && (serve || !switch);
        let manifest = if is_service { cached.manifest().await? } else { Manifest::default() };
        let definition = manifest
            .application()
            .map_err(StoreError::Manifest)?
            .map(|it| Arc::new(it.record.clone()));
        let problem = |program: &str| match node {
            Node::Directory { .. } => format!("there is no executable {bin}/{program}"),
            Node::Missing => format!("there is no {bin}"),
            _ => format!("{bin} is not a directory"),
        };
        content::check_target(path, target, serve || definition.is_some(), switch, problem)?;
        if target == Target::System {
            return Ok(content::system(path));
        }
        let contract = if contract && manifest.schema.is_some() {
            Some(cached.contract_digest(&bin).await)
        } else {
            None
        };
        Ok(Release {
            id: path.release(),
            source: path.to_string(),
            migrates: migrate || definition.as_ref().is_some_and(|it| it.migrates()),
            schema: manifest.release_schema(contract),
            definition,
            secrets: None,
        })
    }

    /// The listing of the store path that contains `location`.
    async fn listing(&self, cache: &str, location: &Location) -> Result<String, StoreError> {
        if let Some(listing) = self.published_listing(cache, location).await {
            return Ok(listing);
        }
        let invocation = download_command([
            "store",
            "ls",
            "--json",
            "-R",
            "--store",
            cache,
            location.path().as_str(),
        ]);
        match self.nix.output(invocation).await {
            Err(StoreError::Nix { source, .. }) if location.listing_url(cache).is_some() => {
                Err(StoreError::NotListed {
                    place: location.to_string(),
                    cache: cache.to_owned(),
                    source,
                })
            }
            root => Ok(format!("{{\"root\":{}}}", root?)),
        }
    }

    /// Fetches the listing that `write-nar-listing` publishes for a store path, if the cache has
    /// one.
    ///
    /// Nix downloads and decompresses the file, so that its credentials, certificates and proxies
    /// apply. Nix needs a temporary store for the download.
    async fn published_listing(&self, cache: &str, place: &Location) -> Option<String> {
        let address = place.listing_url(cache)?;
        let number = self.listings.fetch_add(1, Ordering::Relaxed);
        let temp_store =
            self.options.cache_dir.canonicalize().ok()?.join(format!("listing-{number}"));
        let _ = atomicfile::remove_tree(&temp_store);
        let invocation = Invocation::nix(QUERY_TIMEOUT).args([
            "store",
            "prefetch-file",
            "--json",
            "--name",
            "listing",
            &address,
        ]);
        let invocation =
            invocation.args(["--store"]).args([&temp_store]).option("gc-reserved-space", "0");
        let invocation =
            invocation.option("connect-timeout", "5").option("stalled-download-timeout", "10");
        let fetched = self.nix.output(invocation.option("download-attempts", "1")).await;
        let read = match fetched {
            Ok(output) => {
                let place = place.clone();
                let temp_store = temp_store.clone();
                let read = spawn_blocking(move || read_listing(&output, &temp_store, &place)).await;
                read.unwrap_or_else(|error| Err(error.to_string()))
            }
            Err(failure) => Err(ports::fault::Chain(&failure).to_string()),
        };
        let _ = atomicfile::remove_tree(&temp_store);
        read.inspect_err(|why| tracing::debug!(%place, why, "no listing: the whole path is read"))
            .ok()
    }
}

/// Reads and validates the file that `nix store prefetch-file` put into `temp_store`.
fn read_listing(output: &str, temp_store: &Path, location: &Location) -> Result<String, String> {
    let output: Value = serde_json::from_str(output).map_err(|error| error.to_string())?;
    let path =
        output.get("storePath").and_then(Value::as_str).and_then(|path| path.rsplit('/').next());
    let file = temp_store.join("nix/store").join(path.ok_or("it names no storePath")?);
    let mut bytes = Vec::new();
    let read =
        fs::File::open(file).and_then(|file| file.take(MAX_LISTING_BYTES).read_to_end(&mut bytes));
    read.map_err(|error| error.to_string())?;
    let text = String::from_utf8_lossy(&bytes).into_owned();
    listing::node_at(location, &text).map(|_| text)
}
