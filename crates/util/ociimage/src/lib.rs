//! Reads container images: the layouts of OCI and `docker save`, an image's configuration, and its
//! layers.
//!
//! As a release, an image is a directory with [`CONFIG_FILE`], each uncompressed layer in
//! [`LAYERS_DIR`] under its hash, and perhaps a manifest. Nothing in it depends on where the image
//! came from, so an image has one release id.
//!
//! Layers are merged in memory ([`Tree`]), where no name or link can reach the host's files.
//!
//! Out of scope: registries, building images, and writing files.

mod config;
#[cfg(any(test, feature = "fake"))]
pub mod fake;
mod files;
mod layer;
mod layout;
mod platform;
#[cfg(test)]
mod tests;
mod tree;
mod user;

use std::{
    io,
    path::{Path, PathBuf},
};

pub use self::{
    config::{Config, DEFAULT_PATH},
    files::{Directory, EntryKind, Files},
    layer::{Content, Entry, Kind, Metadata},
    layout::{Blob, Layout, Selection, is_layout},
    platform::Platform,
    tree::Tree,
    user::{MAX_ID, User},
};

/// The file in a release that makes it an image.
pub const CONFIG_FILE: &str = "deployinator-image.json";
/// The folder in a release that has the layers.
pub const LAYERS_DIR: &str = "layers";

/// Whether the release in `root` is an image.
#[must_use]
pub fn is_release(root: &Path) -> bool {
    root.join(CONFIG_FILE).symlink_metadata().is_ok() && !is_directory_release(root)
}

/// Whether `root` is an ordinary directory release, which may contain an image among its files.
fn is_directory_release(root: &Path) -> bool {
    ["bin/serve", "bin/apply"].iter().any(|program| root.join(program).symlink_metadata().is_ok())
}

/// The path of a layer in a release, by its SHA-256 in hex.
#[must_use]
pub fn layer_path(layer: &str) -> PathBuf {
    Path::new(LAYERS_DIR).join(layer)
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The image is damaged, or cannot be run.
    #[error("{0}")]
    Invalid(String),
    #[error("read {}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

impl Error {
    fn io(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { path: path.to_owned(), source }
    }
}

fn invalid<T>(problem: impl Into<String>) -> Result<T, Error> {
    Err(Error::Invalid(problem.into()))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn is_sha256(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Abbreviates a hash as Docker does.
fn short(hash: &str) -> &str {
    hash.get(..12).unwrap_or(hash)
}
