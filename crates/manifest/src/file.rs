//! Reads the manifest without following symlinks out of the release.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::MetadataExt as _,
    path::Path,
    sync::{Mutex, PoisonError},
};

use rustix::fs::{Mode, OFlags};

use crate::{Error, FILE, MAX_BYTES, Manifest, contract_digest, parse};

const MANIFESTS_CACHED: usize = 4;
const CONTRACT: &str = "bin/contract";
const REGULAR_FILE_HINT: &str = "replace it with a regular file, and push again";

/// Reads the manifest of the release in `root`. A symlinked manifest must resolve within
/// `nix_store` if given, and otherwise within the release.
///
/// # Errors
/// The file exists, and is unreadable or invalid.
pub fn read(root: &Path, nix_store: Option<&Path>) -> Result<Manifest, Error> {
    read_file(root, FILE, nix_store)?.map_or_else(|| Ok(Manifest::default()), parse_cached)
}

/// Each service of a release reads the whole manifest in every check. The key is the content, so a
/// changed file is never missed.
fn parse_cached(bytes: Vec<u8>) -> Result<Manifest, Error> {
    static RECENT: Mutex<Vec<(Vec<u8>, Manifest)>> = Mutex::new(Vec::new());
    let recent = || RECENT.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((_, manifest)) = recent().iter().find(|(known, _)| *known == bytes) {
        return Ok(manifest.clone());
    }

    let manifest = parse(&bytes)?;
    let mut recent = recent();
    recent.insert(0, (bytes, manifest.clone()));
    recent.truncate(MANIFESTS_CACHED);
    Ok(manifest)
}

/// Reads at most one byte more than [`MAX_BYTES`]. Returns `None` if the file does not exist.
pub(crate) fn read_file(
    root: &Path,
    name: &str,
    nix_store: Option<&Path>,
) -> Result<Option<Vec<u8>>, Error> {
    let unreadable = |error: io::Error| {
        Error::new(format!("cannot be read: {error}"), "make it readable, and push again")
    };
    // Use one message for broken and escaping links, so that the error does not reveal which files
    // exist.
    let outside =
        || Error::new("is a link that is broken or leaves the release", REGULAR_FILE_HINT);
    let path = root.join(name);
    match fs::symlink_metadata(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        result => result.map_err(unreadable)?,
    };
    let allowed = fs::canonicalize(nix_store.unwrap_or(root)).map_err(unreadable)?;
    let target = fs::canonicalize(path).map_err(|_| outside())?;
    let flags =
        OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    // Open one path component at a time, because the directory's owner could replace a parent with
    // a symlink.
    let mut opened = rustix::fs::open(&allowed, flags, Mode::empty());
    for name in target.strip_prefix(&allowed).map_err(|_| outside())? {
        opened = opened.and_then(|parent| rustix::fs::openat(parent, name, flags, Mode::empty()));
    }
    let file = File::from(opened.map_err(|error| unreadable(error.into()))?);
    if !file.metadata().map_err(unreadable)?.is_file() {
        return Err(Error::new("is not a regular file", REGULAR_FILE_HINT));
    }
    let mut bytes = Vec::new();
    file.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    Ok(Some(bytes))
}

/// Reads [`model::Release::schema`] from the release in `root`.
///
/// # Errors
/// The manifest is unusable, or it has `[schema]` and `bin/contract` cannot be run.
pub fn schema_of(root: &Path, nix_store: Option<&Path>) -> Result<Option<model::Schema>, Error> {
    let manifest = read(root, nix_store)?;
    let path = root.join(CONTRACT);
    // Like `bin/migrate`, `bin/contract` may be a symlink only in a Nix release.
    let contract =
        if nix_store.is_some() { fs::metadata(path) } else { fs::symlink_metadata(path) }.ok();
    let is_broken = contract.as_ref().is_some_and(|it| !it.is_file() || it.mode() & 0o111 == 0);
    if manifest.schema.is_some() && is_broken && manifest.contract_command().is_none() {
        let problem = "has [schema], but bin/contract is not an executable file";
        return Err(Error::new(problem, "chmod +x it or remove it, and push again"));
    }
    let script =
        contract.map(|_| read_file(root, CONTRACT, nix_store).ok().flatten().unwrap_or_default());
    Ok(manifest
        .release_schema(script.map(|bytes| contract_digest(&String::from_utf8_lossy(&bytes)))))
}
