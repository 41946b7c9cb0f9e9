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

/// Each level of a tree adds the transfer time of one piece, so pieces must be small compared to the parcel.
const TARGET_PIECES: u64 = 512;
const MIN_PIECE_BYTES: u64 = 16 << 10;
const MAX_PIECE_BYTES: u64 = 256 << 10;

/// The size of a parcel, and the hashes of its pieces.
pub(super) struct Manifest {
    pub(super) bytes: u64,
    hashes: Vec<Digest>,
}

impl Manifest {
    pub(super) fn encode(&self) -> Vec<u8> {
        [&self.bytes.to_le_bytes(), self.hashes.as_flattened()].concat()
    }

    /// Returns `None` unless the bytes are the manifest of the parcel `digest`.
    pub(super) fn decode(encoded: &[u8], digest: &Digest) -> Option<Self> {
        let (bytes, hashes) = encoded.split_first_chunk()?;
        let manifest = Self { bytes: u64::from_le_bytes(*bytes), hashes: hashes.as_chunks().0.to_vec() };
        (manifest.digest() == *digest && manifest.hashes.len() == manifest.pieces()).then_some(manifest)
    }

    fn digest(&self) -> Digest {
        Sha256::digest(self.encode()).into()
    }

    fn piece_bytes(&self) -> u64 {
        (self.bytes / TARGET_PIECES).clamp(MIN_PIECE_BYTES, MAX_PIECE_BYTES)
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
