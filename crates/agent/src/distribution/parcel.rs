//! A packed release on disk, cut into pieces that can be verified and passed on separately.

use std::{
    io::{self, Read as _, Write as _},
    path::Path,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use sha2::{Digest as _, Sha256};
use tokio::{sync::watch, task::spawn_blocking};

use super::{lock, spool::Spool};

/// A SHA-256.
pub(super) type Digest = [u8; 32];

/// The size of a parcel, and the hashes of its pieces.
pub(super) struct Manifest {
    pub(super) bytes: u64,
    hashes: Vec<Digest>,
}

impl Manifest {
    /// Returns `None` unless there is one hash for each piece.
    pub(super) fn new(bytes: u64, hashes: &[u8]) -> Option<Self> {
        let manifest = Self { bytes, hashes: hashes.as_chunks().0.to_vec() };
        (manifest.hashes.len() == manifest.pieces()).then_some(manifest)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        [&self.bytes.to_le_bytes(), self.hashes.as_flattened()].concat()
    }

    /// Returns `None` unless the bytes are the manifest of the parcel `digest`.
    pub(super) fn decode(encoded: &[u8], digest: &Digest) -> Option<Self> {
        let (bytes, hashes) = encoded.split_first_chunk()?;
        Self::new(u64::from_le_bytes(*bytes), hashes)
            .filter(|manifest| manifest.digest() == *digest)
    }

    fn digest(&self) -> Digest {
        Sha256::digest(self.encode()).into()
    }

    fn piece_bytes(&self) -> u64 {
        api::limits::piece_bytes(self.bytes)
    }

    pub(super) fn pieces(&self) -> usize {
        usize::try_from(self.bytes.div_ceil(self.piece_bytes())).unwrap_or(usize::MAX)
    }

    fn offset(&self, piece: usize) -> u64 {
        (piece as u64 * self.piece_bytes()).min(self.bytes)
    }

    fn read(&self, spool: &Spool, piece: usize) -> io::Result<Vec<u8>> {
        let mut data = vec![0; (self.offset(piece + 1) - self.offset(piece)) as usize];
        spool.at(self.offset(piece)).read_exact(&mut data).map(|()| data)
    }
}

pub(super) struct Parcel {
    pub(super) digest: Digest,
    pub(super) manifest: Manifest,
    pub(super) spool: Spool,
    /// Which pieces are on disk.
    pub(super) present: watch::Sender<Vec<bool>>,
    last_used: Mutex<Instant>,
}

impl Parcel {
    fn new(manifest: Manifest, spool: Spool, is_complete: bool) -> Arc<Self> {
        let present = watch::Sender::new(vec![is_complete; manifest.pieces()]);
        Arc::new(Self {
            digest: manifest.digest(),
            manifest,
            spool,
            present,
            last_used: Mutex::new(Instant::now()),
        })
    }

    /// Hashes a complete file.
    pub(super) async fn complete(spool: Spool) -> io::Result<Arc<Self>> {
        let hash = move || {
            let mut manifest = Manifest { bytes: spool.len()?, hashes: Vec::new() };
            for piece in 0..manifest.pieces() {
                manifest.hashes.push(Sha256::digest(manifest.read(&spool, piece)?).into());
            }
            Ok(Self::new(manifest, spool, true))
        };
        spawn_blocking(hash).await?
    }

    pub(super) fn empty(dir: &Path, manifest: Manifest) -> io::Result<Arc<Self>> {
        let spool = Spool::create(dir, manifest.bytes)?;
        Ok(Self::new(manifest, spool, false))
    }

    /// A parcel that a running upload is writing to `spool` sequentially. This host does not check
    /// the pieces' hashes; the hosts that download them do.
    pub(super) fn arriving(manifest: Manifest, spool: Spool) -> Arc<Self> {
        Self::new(manifest, spool, false)
    }

    /// Marks the pieces within the first `bytes` as present.
    pub(super) fn extend_to(&self, bytes: u64) {
        let whole = usize::try_from(bytes / self.manifest.piece_bytes()).unwrap_or(usize::MAX);
        let pieces = if bytes < self.manifest.bytes { whole } else { self.manifest.pieces() };
        self.present.send_modify(|present| present[..pieces].fill(true));
    }

    pub(super) async fn read(self: Arc<Self>, piece: usize) -> io::Result<Vec<u8>> {
        self.touch();
        spawn_blocking(move || self.manifest.read(&self.spool, piece)).await?
    }

    /// Stores a piece. Returns false, and stores nothing, if its hash is wrong.
    pub(super) async fn write(self: Arc<Self>, piece: usize, data: Vec<u8>) -> io::Result<bool> {
        self.touch();
        let write = move || {
            if Digest::from(Sha256::digest(&data)) != self.manifest.hashes[piece] {
                return Ok(false);
            }
            self.spool.at(self.manifest.offset(piece)).write_all(&data)?;
            self.present.send_modify(|present| present[piece] = true);
            Ok(true)
        };
        spawn_blocking(write).await?
    }

    pub(super) fn touch(&self) {
        *lock(&self.last_used) = Instant::now();
    }

    pub(super) fn idle_for(&self) -> Duration {
        lock(&self.last_used).elapsed()
    }
}
