//! The list of a release's entries, from which its id is derived.
//!
//! The listing is stored with a staged release. The id is the hash of its encoding, so a wrong
//! listing is detected, and any unlisted file is known to have been added after staging.

use std::{
    ffi::OsStr,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use model::ReleaseId;
use ports::format::hex;
use sha2::{Digest, Sha256};

use crate::content::{self, Entry, Kind};

/// SHA-256 of a file's content or a link's target.
pub(crate) type FileHash = [u8; 32];

// Increment the version whenever the encoding changes, so that ids stay unambiguous.
const HEADER: &[u8] = b"deployinator directory 1\n";

/// A file, directory or link with its content hash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ListingEntry {
    pub(crate) path: PathBuf,
    pub(crate) tag: EntryTag,
    pub(crate) content: FileHash,
    /// The permission bits for other users. Not part of the id.
    pub(crate) other_bits: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum EntryTag {
    Directory = b'd',
    File = b'f',
    Program = b'x',
    Link = b'l',
}

impl EntryTag {
    const ALL: [Self; 4] = [Self::Directory, Self::File, Self::Program, Self::Link];

    fn letter(self) -> u8 {
        self as u8
    }
}

impl ListingEntry {
    /// `content` is the file's hash. It is ignored for directories and links.
    pub(crate) fn new(entry: &Entry, content: FileHash) -> Self {
        let (tag, content) = match &entry.kind {
            Kind::Directory => (EntryTag::Directory, [0; 32]),
            Kind::File { executable: false, .. } => (EntryTag::File, content),
            Kind::File { executable: true, .. } => (EntryTag::Program, content),
            Kind::Link { target } => (EntryTag::Link, hash_of(target)),
        };
        Self { path: entry.path.clone(), tag, content, other_bits: entry.other_bits }
    }

    /// The owner's permission bits.
    pub(crate) fn owner_bits(&self) -> u8 {
        if self.tag == EntryTag::File { 4 } else { 5 }
    }

    /// The mode after staging.
    pub(crate) fn mode(&self) -> u32 {
        u32::from(self.owner_bits()) << 6
            | u32::from(self.other_bits) << 3
            | u32::from(self.other_bits)
    }

    /// Whether the entry is not world-readable.
    pub(crate) fn is_private(&self) -> bool {
        self.tag != EntryTag::Link && self.other_bits != self.owner_bits()
    }
}

/// Hashes a link's target.
pub(crate) fn hash_of(target: &Path) -> FileHash {
    Sha256::digest(target.as_os_str().as_bytes()).into()
}

/// All entries of a release, sorted by path.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Listing(pub(crate) Vec<ListingEntry>);

impl Listing {
    fn text(&self) -> Vec<u8> {
        let mut text = HEADER.to_vec();
        for entry in &self.0 {
            let path = entry.path.as_os_str().as_bytes();
            text.push(entry.tag.letter());
            text.extend((path.len() as u64).to_le_bytes());
            text.extend(path);
            text.extend(entry.content);
        }
        text
    }

    /// The regular files.
    pub(crate) fn files(&self) -> impl Iterator<Item = &ListingEntry> {
        self.0.iter().filter(|entry| matches!(entry.tag, EntryTag::File | EntryTag::Program))
    }

    pub(crate) fn find(&self, path: &Path) -> Option<&ListingEntry> {
        self.0.get(self.0.binary_search_by(|it| content::order(&it.path, path)).ok()?)
    }

    /// The first 160 bits of the listing's SHA-256.
    pub(crate) fn id(&self) -> ReleaseId {
        self.id_of(&self.text())
    }

    fn id_of(&self, text: &[u8]) -> ReleaseId {
        let prefix =
            if self.is_image() { ReleaseId::IMAGE_PREFIX } else { ReleaseId::DIRECTORY_PREFIX };
        format!("{prefix}{}", &digest(text)[..40]).parse().expect("hexadecimal digits make an id")
    }

    /// The equivalent of [`ociimage::is_release`].
    pub(crate) fn is_image(&self) -> bool {
        let has = |path: &str| self.find(Path::new(path)).is_some();
        has(ociimage::CONFIG_FILE) && !has("bin/serve") && !has("bin/apply")
    }

    /// Whether a file is included in the file counts that an upload reports. For an image, only
    /// layers are.
    pub(crate) fn is_counted(&self, file: &ListingEntry) -> bool {
        self.is_layer(file) || !self.is_image()
    }

    /// Whether an entry of this listing is a layer of an image.
    pub(crate) fn is_layer(&self, entry: &ListingEntry) -> bool {
        entry.tag == EntryTag::File
            && entry.path.starts_with(ociimage::LAYERS_DIR)
            && self.is_image()
    }

    /// The on-disk format: the length of the hashed encoding, that encoding, and one `other_bits`
    /// byte per entry.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let text = self.text();
        let mut bytes = (text.len() as u64).to_le_bytes().to_vec();
        bytes.extend(text);
        bytes.extend(self.0.iter().map(|entry| entry.other_bits));
        bytes
    }

    /// Parses the output of [`Self::to_bytes`]. Returns `None` if it is corrupt or belongs to
    /// another release.
    pub(crate) fn read(bytes: &[u8], release: &ReleaseId) -> Option<Self> {
        let (length, rest) = bytes.split_first_chunk()?;
        let (text, other_bits) =
            rest.split_at_checked(usize::try_from(u64::from_le_bytes(*length)).ok()?)?;
        let mut entries = Vec::with_capacity(other_bits.len());
        let mut remaining = text.strip_prefix(HEADER)?;
        for other_bits in other_bits.iter().copied().filter(|other_bits| *other_bits <= 7) {
            let (letter, rest) = remaining.split_first()?;
            let (length, rest) = rest.split_first_chunk()?;
            let (path, rest) =
                rest.split_at_checked(usize::try_from(u64::from_le_bytes(*length)).ok()?)?;
            let (content, rest) = rest.split_first_chunk()?;
            let tag = EntryTag::ALL.into_iter().find(|tag| tag.letter() == *letter)?;
            entries.push(ListingEntry {
                path: OsStr::from_bytes(path).into(),
                tag,
                content: *content,
                other_bits,
            });
            remaining = rest;
        }
        Some(Self(entries))
            .filter(|listing| remaining.is_empty() && listing.id_of(text) == *release)
    }
}

/// The SHA-256 of a content listing, in hex.
#[must_use]
pub fn digest(list: &[u8]) -> String {
    hex(&Sha256::digest(list))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(path: &str, kind: Kind) -> Entry {
        Entry { path: path.into(), kind, other_bits: 5 }
    }

    fn file(path: &str, executable: bool) -> Entry {
        entry(path, Kind::File { executable, bytes: 1 })
    }

    fn link(path: &str, target: &str) -> Entry {
        entry(path, Kind::Link { target: target.into() })
    }

    fn listing(entries: &[(Entry, FileHash)]) -> Listing {
        Listing(entries.iter().map(|(entry, content)| ListingEntry::new(entry, *content)).collect())
    }

    fn id(entries: &[(Entry, FileHash)]) -> String {
        listing(entries).id().to_string()
    }

    #[test]
    fn id_depends_on_path_kind_mode_and_content() {
        let base = [(file("a", false), [1; 32]), (file("b", false), [2; 32])];
        let ids = [
            id(&base),
            id(&base[..1]),
            id(&[(file("a", true), [1; 32]), (file("b", false), [2; 32])]),
            id(&[(file("a", false), [2; 32]), (file("b", false), [1; 32])]),
            id(&[(file("ab", false), [1; 32]), (file("b", false), [2; 32])]),
            id(&[(entry("a", Kind::Directory), [1; 32]), (file("b", false), [2; 32])]),
            id(&[(link("a", "x"), [1; 32]), (file("b", false), [2; 32])]),
            id(&[(link("a", "y"), [1; 32]), (file("b", false), [2; 32])]),
        ];
        let different: std::collections::BTreeSet<&String> = ids.iter().collect();
        assert_eq!(different.len(), ids.len(), "{ids:#?}");
    }

    fn golden() -> Listing {
        let serve: FileHash = Sha256::digest(b"#!/bin/sh\n").into();
        listing(&[
            (entry("bin", Kind::Directory), [0; 32]),
            (file("bin/serve", true), serve),
            (link("run", "bin/serve"), [0; 32]),
        ])
    }

    /// Ids are persisted, so this value must never change.
    #[test]
    fn id_matches_golden_value() {
        assert_eq!(golden().id().as_str(), "dir-fc2189ab3448af5004a721816d283fc3c7b908b0");
    }

    #[test]
    fn listing_round_trips_only_for_its_release() {
        let mut listing = golden();
        listing.0[1].other_bits = 0;
        let bytes = listing.to_bytes();
        let release = listing.id();
        assert_eq!(Listing::read(&bytes, &release), Some(listing));
        assert_eq!(Listing::read(&bytes, &Listing::default().id()), None);
        for length in 0..bytes.len() {
            assert_eq!(Listing::read(&bytes[..length], &release), None, "cut after {length} bytes");
        }
    }

    #[test]
    fn private_files_stay_private() {
        for (executable, other_bits, mode) in
            [(false, 4, 0o444), (false, 0, 0o400), (true, 5, 0o555), (true, 0, 0o500)]
        {
            let entry = ListingEntry::new(&Entry { other_bits, ..file("a", executable) }, [0; 32]);
            assert_eq!((entry.mode(), entry.is_private()), (mode, other_bits == 0));
        }
    }
}
