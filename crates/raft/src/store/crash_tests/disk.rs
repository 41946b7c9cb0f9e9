//! A disk that records every operation, and generates the images that a power loss could leave.

use std::{
    io, mem,
    sync::{Arc, Condvar, Mutex, MutexGuard},
    thread::{self, ThreadId},
    time::Duration,
};

use rand::{Rng, RngExt as _};
use redb::StorageBackend;

/// The unit of atomic writes, in bytes.
const SECTOR: usize = 512;
/// The size of redb's header, in bytes.
const HEADER: usize = 320;

/// A recorded disk operation.
#[derive(Debug, Clone)]
pub(super) enum Op {
    Write {
        at: usize,
        bytes: Vec<u8>,
    },
    Resize(usize),
    /// Makes all earlier operations durable.
    Sync,
    /// A power loss, with the resulting image.
    PowerLost(Vec<u8>),
}

#[derive(Debug, Clone, Default)]
pub(super) struct Disk {
    shared: Arc<(Mutex<Shared>, Condvar)>,
}

#[derive(Debug, Default)]
struct Shared {
    /// The content visible to reads.
    image: Vec<u8>,
    ops: Vec<Op>,
    /// If set, flushes from all other threads block.
    holder: Option<ThreadId>,
    /// The number of blocked flushes.
    waiting: usize,
}

impl Disk {
    pub(super) fn from_image(image: Vec<u8>) -> Self {
        let shared = Shared { image, ..Shared::default() };
        Self { shared: Arc::new((Mutex::new(shared), Condvar::new())) }
    }

    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.0.lock().unwrap()
    }

    /// The number of operations so far.
    pub(super) fn position(&self) -> usize {
        self.lock().ops.len()
    }

    pub(super) fn ops(&self) -> Vec<Op> {
        self.lock().ops.clone()
    }

    pub(super) fn lose_power(&self, surviving: Vec<u8>) {
        let mut shared = self.lock();
        shared.image.clone_from(&surviving);
        shared.ops.push(Op::PowerLost(surviving));
    }

    /// Blocks flushes from other threads until they are released.
    pub(super) fn hold_flushes(&self) {
        self.lock().holder = Some(thread::current().id());
    }

    pub(super) fn release_flushes(&self) {
        self.lock().holder = None;
        self.shared.1.notify_all();
    }

    /// Waits until a flush is blocked.
    pub(super) fn wait_for_blocked_flush(&self) {
        let waited =
            self.shared.1.wait_timeout_while(self.lock(), Duration::from_secs(30), |shared| {
                shared.waiting == 0
            });
        assert!(!waited.unwrap().1.timed_out(), "waited 30 s for a flush");
    }
}

impl StorageBackend for Disk {
    fn len(&self) -> io::Result<u64> {
        Ok(self.lock().image.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let shared = self.lock();
        let bytes = usize::try_from(offset)
            .ok()
            .and_then(|from| shared.image.get(from..)?.get(..out.len()));
        out.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let op = Op::Resize(usize::try_from(len).map_err(io::Error::other)?);
        let mut shared = self.lock();
        apply(&mut shared.image, &op);
        shared.ops.push(op);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut shared = self.lock();
        let before = shared.ops.len();
        let me = thread::current().id();
        let is_held = |shared: &mut Shared| shared.holder.is_some_and(|holder| holder != me);
        if is_held(&mut shared) {
            shared.waiting += 1;
            self.shared.1.notify_all();
            shared = self.shared.1.wait_while(shared, is_held).unwrap();
            shared.waiting -= 1;
        }
        assert_eq!(
            before,
            shared.ops.len(),
            "a write ran concurrently with a flush, so its durability is undefined"
        );
        shared.ops.push(Op::Sync);
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let op = Op::Write {
            at: usize::try_from(offset).map_err(io::Error::other)?,
            bytes: data.to_vec(),
        };
        let mut shared = self.lock();
        apply(&mut shared.image, &op);
        shared.ops.push(op);
        Ok(())
    }
}

fn apply(image: &mut Vec<u8>, op: &Op) {
    match op {
        Op::Write { at, bytes } => put(image, *at, bytes),
        Op::Resize(len) => image.resize(*len, 0),
        Op::Sync => {}
        Op::PowerLost(surviving) => image.clone_from(surviving),
    }
}

/// Writes into the image, discarding bytes past its end.
fn put(image: &mut [u8], at: usize, bytes: &[u8]) {
    let Some(target) = image.get_mut(at..) else { return };
    let fits = bytes.len().min(target.len());
    target[..fits].copy_from_slice(&bytes[..fits]);
}

/// Splits a write at sector boundaries.
fn sectors(at: usize, bytes: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let mut from = 0;
    std::iter::from_fn(move || {
        let to = bytes.len().min(from + SECTOR - (at + from) % SECTOR);
        let sector = &bytes[from..to];
        let position = at + mem::replace(&mut from, to);
        (!sector.is_empty()).then_some((position, sector))
    })
}

/// Replays disk operations, and generates possible crash images at each point.
#[derive(Debug, Default)]
pub(super) struct CrashImages<'a> {
    durable: Vec<u8>,
    /// The operations since the last sync.
    pending: Vec<&'a Op>,
    /// The values of `durable` and `pending` just before the last sync.
    durable_before: Vec<u8>,
    pending_before: Vec<&'a Op>,
}

impl<'a> CrashImages<'a> {
    pub(super) fn push(&mut self, op: &'a Op) {
        match op {
            Op::Sync => {
                self.durable_before.clone_from(&self.durable);
                self.pending_before = mem::take(&mut self.pending);
                self.pending_before.iter().for_each(|op| apply(&mut self.durable, op));
            }
            Op::PowerLost(surviving) => {
                *self = Self {
                    durable: surviving.clone(),
                    durable_before: surviving.clone(),
                    ..Self::default()
                };
            }
            Op::Write { .. } | Op::Resize(_) => self.pending.push(op),
        }
    }

    pub(super) fn is_durable(&self) -> bool {
        self.pending.is_empty()
    }

    /// A power loss that discards all unflushed writes.
    pub(super) fn flushed_only(&self) -> Vec<u8> {
        self.durable.clone()
    }

    /// A process kill, which preserves all writes.
    pub(super) fn all_writes(&self) -> Vec<u8> {
        let mut image = self.durable.clone();
        self.pending.iter().for_each(|op| apply(&mut image, op));
        image
    }

    /// A process kill during `next`.
    pub(super) fn killed_during(&self, next: &Op, rng: &mut impl Rng) -> Vec<u8> {
        let mut image = self.all_writes();
        apply_random_subset(&mut image, &[next], rng);
        image
    }

    /// A power loss that preserves a random subset of the unflushed writes.
    pub(super) fn random_subset(&self, rng: &mut impl Rng) -> Vec<u8> {
        let mut image = self.durable.clone();
        apply_random_subset(&mut image, &self.pending, rng);
        image
    }

    /// A power loss on a disk that acknowledged the last flush without completing it.
    pub(super) fn lost_flush(&self, rng: &mut impl Rng) -> Vec<u8> {
        let mut image = self.durable_before.clone();
        apply_random_subset(&mut image, &self.pending_before, rng);
        apply_random_subset(&mut image, &self.pending, rng);
        image
    }

    /// Preserves all writes, then corrupts random sectors.
    pub(super) fn corrupt_sectors(&self, rng: &mut impl Rng) -> Vec<u8> {
        let mut image = self.all_writes();
        let sectors = image.len() / SECTOR;
        for _ in 0..rng.random_range(1..4) {
            // Favour the first page, where corruption does the most harm.
            let limit = if rng.random_bool(0.3) { sectors.min(8) } else { sectors };
            let sector = rng.random_range(0..limit);
            let mut garbage = [0; SECTOR];
            if rng.random_bool(0.5) {
                rng.fill(&mut garbage);
            }
            put(&mut image, sector * SECTOR, &garbage);
        }
        image
    }

    /// Preserves all writes, then flips bits in one byte.
    pub(super) fn flipped_bits(&self, rng: &mut impl Rng) -> Vec<u8> {
        let mut image = self.all_writes();
        let limit = if rng.random_bool(0.5) { HEADER } else { image.len() };
        let at = rng.random_range(0..limit);
        image[at] ^= rng.random_range(1..=u8::MAX);
        image
    }
}

/// Applies a random subset of the sectors in `ops`. This also covers reordering, which has the same
/// result as dropping the later write to a sector. Resizes are applied in order, as the file system
/// guarantees.
fn apply_random_subset(image: &mut Vec<u8>, ops: &[&Op], rng: &mut impl Rng) {
    let share = [0.1, 0.5, 0.9][rng.random_range(0..3)];
    let resizes = ops.iter().filter(|op| matches!(op, Op::Resize(_))).count();
    let mut resizes = rng.random_range(0..=resizes);
    for op in ops {
        match op {
            Op::Write { at, bytes } => {
                let torn = rng.random_bool(0.5);
                let whole = rng.random_bool(share);
                for (at, sector) in sectors(*at, bytes) {
                    if if torn { rng.random_bool(share) } else { whole } {
                        put(image, at, sector);
                    }
                }
            }
            Op::Resize(_) if resizes > 0 => {
                resizes -= 1;
                apply(image, op);
            }
            Op::Resize(_) | Op::Sync | Op::PowerLost(_) => {}
        }
    }
}
