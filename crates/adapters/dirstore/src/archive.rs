//! Releases that come as one file from a bucket or a web server: a `.tar.zst`, a `.tar.gz`, a
//! `.tar` or a single executable.
//!
//! The SHA-256 in the file name or URL fragment verifies the download. The release id is a hash of
//! the unpacked content, as for a directory, so it does not depend on how the release was packed.

mod chunk_reader;
mod download;
mod fetches;
mod format;
mod image;
mod pack;
mod parcel;
mod store;
#[cfg(test)]
mod tests;
mod unpack;

use ports::{channel::Address, format::hex};

pub use self::{
    format::plain_head,
    image::ImageOptions,
    pack::{Packed, pack},
    parcel::LocalRelease,
    store::Archives,
};

/// SHA-256 of an archive.
type Digest = [u8; 32];

/// Separates an address from an explicit digest.
const DIGEST_SEPARATOR: &str = "#sha256=";
/// Query parameters that carry credentials.
const CREDENTIAL_PARAMETERS: [&str; 5] =
    ["x-amz-signature", "x-goog-signature", "signature", "sig", "token"];

/// An archive's address and expected digest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Archive {
    address: Address,
    sha256: Digest,
}

impl Archive {
    /// Whether `source` is an archive URL rather than a directory.
    #[must_use]
    pub fn is_url(source: &str) -> bool {
        ["s3://", "https://", "http://"].iter().any(|kind| source.starts_with(kind))
    }

    /// Parses `ADDRESS#sha256=DIGEST`, or an `ADDRESS` whose file name contains the digest.
    ///
    /// # Errors
    /// The address is invalid or contains credentials, or the digest is missing or invalid.
    pub fn read(source: &str) -> Result<Self, String> {
        let (address, explicit) = match source.split_once(DIGEST_SEPARATOR) {
            Some((address, digest)) => (address, Some(digest)),
            None => (source, None),
        };
        if is_signed(address) {
            let message = "its address contains a signature or a token, which expires and would be visible to all users: use an address without one, and set store.headers if hosts must authenticate";
            return Err(message.to_owned());
        }
        let address: Address = address.parse().map_err(|error| format!("its address {error}"))?;
        let sha256 = match explicit {
            Some(digest) => parse_digest(digest)
                .ok_or_else(|| format!("{digest:?} is not a SHA-256: expected 64 hexadecimal digits"))?,
            None => digest_in_name(source).ok_or(
                "its SHA-256 is unknown: keep the file name from `deployinator pack`, or pass --sha256",
            )?,
        };
        Ok(Self { address, sha256 })
    }

    /// Appends a digest to an address, in the format that [`Self::read`] accepts.
    #[must_use]
    pub fn with_digest(address: &str, sha256: &str) -> String {
        format!("{address}{DIGEST_SEPARATOR}{sha256}")
    }
}

fn parse_digest(text: &str) -> Option<Digest> {
    let is_digest = text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let mut digest = Digest::default();
    for (byte, at) in digest.iter_mut().zip((0..64).step_by(2)) {
        *byte = u8::from_str_radix(text.get(at..at + 2).filter(|_| is_digest)?, 16).ok()?;
    }
    Some(digest)
}

/// Whether the address contains credentials, as a presigned URL does.
fn is_signed(address: &str) -> bool {
    let query = address.split_once('?').map_or("", |(_, query)| query);
    let names = query.split('&').filter_map(|part| part.split('=').next());
    names.map(str::to_ascii_lowercase).any(|name| CREDENTIAL_PARAMETERS.contains(&name.as_str()))
}

/// Extracts the digest from the address's file name.
fn digest_in_name(address: &str) -> Option<Digest> {
    let path = address.split('?').next()?;
    path.rsplit('/')
        .next()?
        .rsplit(|letter: char| !letter.is_ascii_hexdigit())
        .find_map(parse_digest)
}
