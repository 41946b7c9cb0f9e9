//! Parcels of directory releases. A parcel lists every entry, but omits content that the receiver's
//! base release has.
//!
//! A parcel is one zstd stream. Numbers are little-endian, and a string is a `u16` length followed
//! by its bytes.
//!
//! | part | fields |
//! |---|---|
//! | header | [`MAGIC`], the base's id or an empty string, `u64` entries, `u64` unpacked bytes |
//! | each entry | `u8` tag, `u16` mode, path, and the tag's fields |
//!
//! Hashes are omitted because they do not compress. The receiver computes them and checks the
//! resulting release id.

mod contents;
mod decode;
mod encode;
mod local;
mod store;

use ports::{parcels::Base, store::ResolveSourceError};

pub use self::local::LocalRelease;
use crate::{error::StoreError, listing::Listing};

const MAGIC: &[u8] = b"deployinator directory parcel 1\n";

const DIRECTORY: u8 = b'd';
/// The tag of a symlink, followed by its target.
const LINK: u8 = b'l';
/// The tag of a file, followed by a `u64` length and the content.
const FILE: u8 = b'f';
/// The tag of a file copied from the base, followed by an `i64`: the number of base files to skip
/// since the previous copy. The number is usually 0, which compresses well.
const BASE_FILE: u8 = b'b';

/// The length of each hash in a [`Base`]. A collision would only fail the check of the release id.
const SHORT_HASH_BYTES: usize = 16;

fn base_of(listing: &Listing) -> Base {
    let hashes = listing.files().flat_map(|file| &file.content[..SHORT_HASH_BYTES]);
    Base { release: listing.id(), hashes: hashes.copied().collect() }
}

/// Classifies an error as either an invalid release or a local fault.
fn classify_error(verb: &str, name: &str, error: StoreError) -> ResolveSourceError {
    let next = match error {
        StoreError::InvalidRelease(_) => "correct the release, and push it again",
        StoreError::ChangedDuringRead(_) => "push again when nothing is writing to the release",
        _ => return error.into_fault(&format!("{verb} {name}")).into(),
    };
    ResolveSourceError::Invalid {
        source_name: name.to_owned(),
        problem: error.to_string(),
        next: next.to_owned(),
    }
}
