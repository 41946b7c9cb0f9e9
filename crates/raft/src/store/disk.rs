//! An in-memory disk for tests, which can block flushes and simulate a power loss.

use std::{
    io,
    sync::{Arc, Condvar, Mutex, Weak},
    time::Duration,
};

use openraft::AsyncRuntime as _;
use redb::{Database, StorageBackend};
use tokio::{sync::mpsc, time::sleep};

use super::{Inner, LOG, META, SNAPSHOT, Store, check, flush};
use crate::{Machine, OpenError, runtime::Runtime};

#[derive(Debug, Clone, Default)]
pub(crate) struct Disk {
    state: Arc<(Mutex<State>, Condvar)>,
}

#[derive(Debug, Default)]
struct State {
    /// The content visible to reads.
    written: Vec<u8>,
    /// The content that survives a power loss.
    durable: Vec<u8>,
    /// The ranges in which `written` and `durable` may differ.
    unflushed: Vec<std::ops::Range<usize>>,
    flushes_blocked: bool,
    off: bool,
    /// The number of blocked flushes.
    waiting: usize,
}

impl Disk {
    fn from_bytes(bytes: Vec<u8>) -> Self {
        let state = State { written: bytes.clone(), durable: bytes, ..State::default() };
        Self { state: Arc::new((Mutex::new(state), Condvar::new())) }
    }

    /// A copy with only the flushed writes.
    pub(crate) fn after_power_loss(&self) -> Self {
        Self::from_bytes(self.state.0.lock().unwrap().durable.clone())
    }

    /// A copy with all writes.
    pub(crate) fn after_kill(&self) -> Self {
        Self::from_bytes(self.state.0.lock().unwrap().written.clone())
    }

    /// Makes all later flushes fail.
    pub(crate) fn turn_off(&self) {
        self.state.0.lock().unwrap().off = true;
    }

    pub(super) fn hold_flushes(&self, flushes_blocked: bool) {
        self.state.0.lock().unwrap().flushes_blocked = flushes_blocked;
        self.state.1.notify_all();
    }

    /// Waits until a flush is blocked.
    pub(super) fn wait_for_blocked_flush(&self) {
        let state = self.state.0.lock().unwrap();
        let waited = self
            .state
            .1
            .wait_timeout_while(state, Duration::from_secs(30), |state| state.waiting == 0);
        assert!(!waited.unwrap().1.timed_out(), "waited 30 s for a flush");
    }
}

impl StorageBackend for Disk {
    fn len(&self) -> io::Result<u64> {
        Ok(self.state.0.lock().unwrap().written.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let offset = usize::try_from(offset).unwrap();
        out.copy_from_slice(&self.state.0.lock().unwrap().written[offset..offset + out.len()]);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut state = self.state.0.lock().unwrap();
        let len = usize::try_from(len).unwrap();
        let before = state.written.len();
        state.written.resize(len, 0);
        // Mark the truncated range as dirty, in case the file grows again before the next flush.
        state.unflushed.push(len.min(before)..before);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.state.0.lock().unwrap();
        state.waiting += 1;
        self.state.1.notify_all();
        state = self.state.1.wait_while(state, |state| state.flushes_blocked).unwrap();
        state.waiting -= 1;
        if state.off {
            return Err(io::Error::other("this disk is off"));
        }
        let State { written, durable, unflushed, .. } = &mut *state;
        durable.resize(written.len(), 0);
        for range in unflushed.drain(..) {
            let range = range.start.min(written.len())..range.end.min(written.len());
            durable[range.clone()].copy_from_slice(&written[range]);
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let offset = usize::try_from(offset).unwrap();
        let mut state = self.state.0.lock().unwrap();
        let range = offset..offset + data.len();
        state.written[range.clone()].copy_from_slice(data);
        state.unflushed.push(range);
        Ok(())
    }
}

impl Store {
    /// Opens a store on an in-memory disk. `pause` returns the latency of each flush, in simulated
    /// time.
    pub(crate) fn simulated<M: Machine>(
        disk: &Disk,
        pause: impl Fn() -> Duration + Send + 'static,
    ) -> Result<Self, OpenError> {
        let path = std::path::PathBuf::from("a disk in memory");
        let damaged = |problem: String| OpenError::Damaged { path: path.clone(), problem };
        let database = Database::builder().create_with_backend(disk.clone());
        let mut database = database.map_err(|error| damaged(error.to_string()))?;
        if !database.check_integrity().map_err(|error| damaged(error.to_string()))? {
            return Err(damaged("its checksums do not match".to_owned()));
        }
        let store =
            Self::with_flusher(path.clone(), database, |store| Ok(spawn_flusher(store, pause)));
        let store = store.and_then(|store| store.create_tables().map(|()| store));
        let store = store.map_err(|error| damaged(error.to_string()))?;
        check::check::<M>(&store)?;
        Ok(store)
    }

    /// Creates any missing tables.
    pub(super) fn create_tables(&self) -> io::Result<()> {
        self.write(|transaction| {
            transaction.open_table(META)?;
            transaction.open_table(LOG)?;
            transaction.open_table(SNAPSHOT)?;
            Ok(())
        })
    }
}

/// Like [`flush::start`], but uses a task instead of a thread.
fn spawn_flusher(
    store: Weak<Inner>,
    pause: impl Fn() -> Duration + Send + 'static,
) -> flush::Flusher {
    let (sender, mut waiting) = mpsc::unbounded_channel::<flush::FlushCallback>();
    drop(Runtime::spawn(async move {
        while let Some(first) = waiting.recv().await {
            sleep(pause()).await;
            let Some(inner) = store.upgrade() else { return };
            let mut batch = vec![first];
            while let Ok(next) = waiting.try_recv() {
                batch.push(next);
            }
            let flushed = Store { inner }.sync();
            for done in batch {
                done(
                    flushed
                        .as_ref()
                        .map_or_else(|error| Err(io::Error::other(error.to_string())), |()| Ok(())),
                );
            }
        }
    }));
    Box::new(move |done| {
        if let Err(mpsc::error::SendError(done)) = sender.send(done) {
            done(Err(io::Error::other("the flush task has exited")));
        }
    })
}
