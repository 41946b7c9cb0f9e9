//! Store errors, their fault kinds, and suggested fixes.

use std::{
    io,
    path::{Path, PathBuf},
};

use ports::{Fault, FaultKind, store::Target};

use crate::{command::CommandError, display, info::Settings, path::StorePath};

/// `nix copy` skips the paths that a cache has, so publishing again adds no signature. `nix store
/// sign --store CACHE` would sign whatever the cache holds, while `copy-sigs` copies a signature
/// only if the cache's hash is that of the local build.
const SIGN_IN_CACHE: &str = "on the machine that built the release, run `nix store sign -r -k FILE PATH` with a trusted key, \
    then `nix store copy-sigs -r --refresh --store CACHE -s auto PATH`, and push it again. \
    If no signature is imported, the cache has another build of the unsigned path: delete its .narinfo file there, \
    and run `nix copy --refresh --to CACHE PATH`";

/// Where a host got a store path from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Cache,
    Upload,
}

/// A cache whose query failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CacheFailure {
    pub(crate) cache: String,
    /// Nix's error message.
    pub(crate) why: String,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreError {
    /// The source is not a store path.
    #[error("{0}")]
    NotAPath(String),
    /// The store path is not a valid release.
    #[error("{path} is not a release: {problem}")]
    InvalidRelease { path: String, problem: String },
    /// A path pushed to `@system` is neither a NixOS system nor an index.
    #[error("{path} is not a system release: {problem}")]
    NotASystem { path: String, problem: String },
    /// A service release was pushed as a system, or the reverse.
    #[error("{path} is {}", match .actual {
        Target::Service => "a service's release, not a system: it has bin/serve, and no bin/switch-to-configuration",
        Target::System => "a system release, not a service's: it has no bin/serve",
    })]
    WrongTarget { path: String, actual: Target },
    /// The release's `deployinator.toml` is invalid.
    #[error("{}: {}", manifest::FILE, .0.problem)]
    Manifest(manifest::Error),
    /// The presence of `bin/migrate` differs from what the push recorded.
    #[error(
        "{path} {}, but was pushed as a release {}: the cache reported different contents at the time of the push; push it again",
        if *.migrates { "has a bin/migrate" } else { "has no bin/migrate" },
        if *.migrates { "without one" } else { "with one" }
    )]
    MigrationMismatch { path: String, migrates: bool },
    /// All caches responded, and none has the path.
    #[error(
        "{path} is not in any cache that this host uses ({}): publish it there with its closure; if it is already there, check that this host has access to the cache",
        display::list(caches)
    )]
    NotInCache { path: String, caches: Vec<String> },
    #[error(
        "{path} is not in this host's store, and no cache is configured: set store.substituters, or Nix's own substituters"
    )]
    NoCaches { path: String },
    /// Some caches are unreachable, and the others lack the path.
    #[error("{path} is not in any reachable cache, and {}", describe_failures(unreachable))]
    Unreachable { path: String, unreachable: Vec<CacheFailure> },
    #[error("the download of {path} was interrupted: {why}")]
    DownloadInterrupted { path: String, why: String },
    /// The path has no signature from a trusted key.
    #[error(
        "{path} is not signed by a key that this host trusts: {}; this host trusts {}: sign it with one of those, or add the key to store.trusted_public_keys",
        signed_by(signatures),
        trusted(keys)
    )]
    NotSigned { path: String, origin: Origin, signatures: Vec<String>, keys: Vec<String> },
    /// The cache has no listing, and downloading the whole path failed.
    #[error(
        "inspect {place} in {cache}, which has no listing for it: publish with `write-nar-listing=true` to avoid downloading the whole release"
    )]
    NotListed { place: String, cache: String, source: CommandError },
    /// The daemon has cached an earlier miss.
    #[error(
        "{path} is in a cache now, but the Nix daemon remembers a failed lookup for up to an hour: add the agent's user to trusted-users in the daemon's nix.conf, or set narinfo-cache-negative-ttl = 0 there"
    )]
    CachedMiss { path: String },
    /// The daemon has cached the path's earlier signatures.
    #[error(
        "{path} is signed in its cache now, but the Nix daemon remembers its earlier signatures for up to 30 days: add the agent's user to trusted-users in the daemon's nix.conf, or set narinfo-cache-positive-ttl = 0 there, and restart the daemon"
    )]
    CachedSignatures { path: String },
    /// The daemon ignores cache and key overrides from untrusted users.
    #[error(
        "the Nix daemon ignores store.substituters and store.trusted_public_keys from the agent's user: add that user to trusted-users in the daemon's nix.conf, or configure caches and keys there ({message})"
    )]
    NotATrustedUser { message: String },
    /// The daemon rejects the temporary cache that holds the received paths.
    #[error(
        "the Nix daemon does not accept store paths from the agent's user: in the daemon's nix.conf, add that user to trusted-users, or {cache} to trusted-substituters"
    )]
    MayNotImport { cache: String },
    /// The daemon repairs paths only for trusted users.
    #[error(
        "{path} is damaged, and the Nix daemon does not allow the agent's user to repair it: add that user to trusted-users in the daemon's nix.conf, or run `nix-store --repair-path {path}` as root"
    )]
    MayNotRepair { path: String },
    #[error("{} {problem}: free up space, for example with nix-collect-garbage", path.display())]
    NoSpace { path: PathBuf, problem: String },
    /// A store path was modified or deleted.
    #[error("{path} is damaged: {why}")]
    Damaged { path: String, why: String },
    #[error("{0} is not staged on this host")]
    NotStaged(String),
    #[error(
        "there is no nix-store in {}: install Nix 2.8 or later, or set store.nix_bin to the directory it is in",
        display::list(searched)
    )]
    NixMissing { searched: Vec<String> },
    #[error("{} is Nix {found}; 2.8 or later is required", program.display())]
    NixTooOld { program: PathBuf, found: String },
    /// A Nix command failed, and no more specific cause was found.
    #[error("{action}")]
    Nix { action: String, source: CommandError },
    #[error("{action} {}", path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
}

fn describe_failures(unreachable: &[CacheFailure]) -> String {
    let descriptions = unreachable
        .iter()
        .map(|unreachable| format!("{} did not answer ({})", unreachable.cache, unreachable.why));
    descriptions.collect::<Vec<_>>().join(", ")
}

fn signed_by(signatures: &[String]) -> String {
    if signatures.is_empty() {
        return "it has no signature".to_owned();
    }
    format!("it is signed by {}", display::list(signatures))
}

fn trusted(keys: &[String]) -> String {
    if keys.is_empty() { "none".to_owned() } else { display::list(keys) }
}

impl StoreError {
    /// Returns a `map_err` closure that adds the operation and the path.
    pub(crate) fn io(
        action: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { action, path, source }
    }

    /// Returns a `map_err` closure that adds the operation.
    pub(crate) fn nix(action: impl Into<String>) -> impl FnOnce(CommandError) -> Self {
        let action = action.into();
        move |source| Self::Nix { action, source }
    }

    pub(crate) fn no_space(path: &Path, problem: String) -> Self {
        Self::NoSpace { path: path.to_owned(), problem }
    }

    /// The path has a signature with the name of a trusted key, which Nix has rejected.
    pub(crate) fn wrong_key(path: &StorePath, origin: Origin, settings: &Settings) -> Self {
        Self::NotSigned {
            path: path.to_string(),
            origin,
            signatures: vec!["a different key with the same name as a trusted key".to_owned()],
            keys: settings.key_names(),
        }
    }

    pub(crate) fn kind(&self) -> FaultKind {
        match self {
            // A retry can succeed once the path is published, space is freed, or the cache
            // recovers.
            Self::NotInCache { .. }
            | Self::Unreachable { .. }
            | Self::DownloadInterrupted { .. }
            | Self::NotListed { .. }
            | Self::CachedMiss { .. }
            | Self::CachedSignatures { .. }
            | Self::NoSpace { .. }
            | Self::Nix { .. } => FaultKind::Transient,
            Self::Io { source, .. } => match source.kind() {
                io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
                    FaultKind::Permanent
                }
                _ => FaultKind::Transient,
            },
            Self::NotAPath(_)
            | Self::InvalidRelease { .. }
            | Self::NotASystem { .. }
            | Self::WrongTarget { .. }
            | Self::Manifest(_)
            | Self::MigrationMismatch { .. }
            | Self::NoCaches { .. }
            | Self::NotSigned { .. }
            | Self::NotATrustedUser { .. }
            | Self::MayNotImport { .. }
            | Self::MayNotRepair { .. }
            | Self::Damaged { .. }
            | Self::NotStaged(_)
            | Self::NixMissing { .. }
            | Self::NixTooOld { .. } => FaultKind::Permanent,
        }
    }

    /// Advice for the user if the push itself is invalid. `None` for host and infrastructure
    /// failures.
    pub(crate) fn push_advice(&self) -> Option<&'static str> {
        match self {
            Self::NotAPath(_) => Some("push a store path, or a link to one such as ./result"),
            Self::InvalidRelease { problem, .. } if problem.contains(manifest::FILE) => {
                Some("correct the file, build, and push again")
            }
            Self::InvalidRelease { .. } => Some(
                "push a store path with an executable bin/serve, or with a deployinator.toml that has version = 1 and a [service.NAME] table",
            ),
            Self::NotASystem { .. } => Some(
                "push a NixOS configuration's system.build.toplevel, or an index from `deployinator system pack NAME=PATH`",
            ),
            Self::WrongTarget { actual: Target::Service, .. } => {
                Some("push it with `deployinator push`")
            }
            Self::WrongTarget { actual: Target::System, .. } => {
                Some("push it with `deployinator system push PATH`")
            }
            Self::Manifest(error) => Some(error.hint),
            Self::NotInCache { .. } => {
                Some("publish it, such as with `nix copy --to CACHE PATH`, and push it again")
            }
            Self::NoCaches { .. } => Some(
                "set store.substituters on the hosts, start their agents again, and push it again",
            ),
            Self::NotSigned { origin: Origin::Cache, .. } => Some(SIGN_IN_CACHE),
            Self::NotSigned { origin: Origin::Upload, .. } => Some(
                "push again with `--nix-key FILE`, where FILE has the secret key of a trusted key",
            ),
            _ => None,
        }
    }

    pub(crate) fn into_fault(self, attempted: &str) -> Fault {
        // A push checks only the release's own path, so an unsigned dependency fails in staging,
        // where a fault has no separate advice.
        if let Self::NotSigned { origin: Origin::Cache, .. } = self {
            let text = format!("{self}. To sign it: {SIGN_IN_CACHE}");
            return Fault::new(self.kind(), attempted, text);
        }
        Fault::new(self.kind(), attempted, self)
    }
}
