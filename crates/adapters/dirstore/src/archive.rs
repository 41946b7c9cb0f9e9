//! Releases that come as one file from a bucket or a web server: a `.tar.zst`, a `.tar.gz` or a single executable.
//!
//! The digest in its name, or beside its address, proves that it arrived as it was made. What the release is called is up to its content, as
//! with a directory: the same content is the same release, however it was packed.

mod arriving;
mod download;
mod fetches;
mod format;
mod pack;
mod parcel;
mod store;
#[cfg(test)]
mod tests;
mod tree;
mod unpack;

use ports::channel::Address;

pub use self::{
    pack::{Packed, pack},
    parcel::LocalRelease,
    store::Archives,
};

/// SHA-256 of an archive.
type Digest = [u8; 32];

/// What stands between an address and a digest that is not in the archive's name.
const BESIDE: &str = "#sha256=";
/// Parameters that open an archive to whoever knows them.
const SECRETS: [&str; 5] = ["x-amz-signature", "x-goog-signature", "signature", "sig", "token"];

/// Where an archive lies, and the digest that it must have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Archive {
    address: Address,
    sha256: Digest,
}

impl Archive {
    /// Whether a push names an archive, and no directory.
    #[must_use]
    pub fn is_named(source: &str) -> bool {
        ["s3://", "https://", "http://"].iter().any(|kind| source.starts_with(kind))
    }

    /// The archive that a push names, as `ADDRESS` with the digest in its last part, or as `ADDRESS#sha256=DIGEST`.
    ///
    /// # Errors
    /// The address or the digest makes no sense.
    pub fn read(source: &str) -> Result<Self, String> {
        let (address, beside) = match source.split_once(BESIDE) {
            Some((address, digest)) => (address, Some(digest)),
            None => (source, None),
        };
        if is_signed(address) {
            let words = "its address contains a signature or a token, which expires and would be visible to all users: use an address without one, and set store.headers if hosts must authenticate";
            return Err(words.to_owned());
        }
        let address: Address = address.parse().map_err(|error| format!("its address {error}"))?;
        let sha256 = match beside {
            Some(digest) => digest_of(digest)
                .ok_or_else(|| format!("{digest:?} is not a SHA-256: expected 64 hexadecimal digits"))?,
            None => in_name(source).ok_or(
                "its SHA-256 is unknown: keep the file name from `deployinator pack`, or pass --sha256",
            )?,
        };
        Ok(Self { address, sha256 })
    }

    /// The address of an archive with a digest beside it, as [`Self::read`] takes it.
    #[must_use]
    pub fn with_digest(address: &str, sha256: &str) -> String {
        format!("{address}{BESIDE}{sha256}")
    }
}

fn digest_of(text: &str) -> Option<Digest> {
    let is_digest = text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let mut digest = Digest::default();
    for (byte, at) in digest.iter_mut().zip((0..64).step_by(2)) {
        *byte = u8::from_str_radix(text.get(at..at + 2).filter(|_| is_digest)?, 16).ok()?;
    }
    Some(digest)
}

/// Whether the address brings along what opens the archive, as presigned ones do.
fn is_signed(address: &str) -> bool {
    let query = address.split_once('?').map_or("", |(_, query)| query);
    let names = query.split('&').filter_map(|part| part.split('=').next());
    names.map(str::to_ascii_lowercase).any(|name| SECRETS.contains(&name.as_str()))
}

/// The digest in the last part of an address.
fn in_name(address: &str) -> Option<Digest> {
    let path = address.split('?').next()?;
    path.rsplit('/').next()?.rsplit(|letter: char| !letter.is_ascii_hexdigit()).find_map(digest_of)
}

fn hex(digest: &Digest) -> String {
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}
