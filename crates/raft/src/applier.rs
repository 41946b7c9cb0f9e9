//! Implements openraft's state machine: applies entries, publishes the state and builds snapshots.

use std::{
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt as _};
use model::Revision;
use openraft::{
    EntryPayload, LogIdOptionExt as _, OptionalSend, RaftSnapshotBuilder, Snapshot,
    storage::{EntryResponder, RaftStateMachine},
    type_config::alias::SnapshotOf,
};
use tokio::sync::watch;

use crate::{
    Machine,
    store::{Store, StoredSnapshot},
    types::{LogId, SnapshotMeta, StoredMembership, Types},
};

/// A snapshot is followed by at least one entry for this many of its bytes. Both the state and the
/// rate of entries grow with the fleet, so a fixed interval would have a quadratic cost.
const SNAPSHOT_BYTES_PER_ENTRY: u64 = 4096;

/// The in-memory state machine. Entries are applied directly to the published state, so there is no
/// second copy.
pub(crate) struct Applier<M: Machine> {
    store: Store,
    state: watch::Sender<Arc<M>>,
    applied: Option<LogId<M>>,
    membership: StoredMembership<M>,
    unsupported_reason: Arc<OnceLock<String>>,
    /// No snapshot is built before this log index.
    next_snapshot: Arc<AtomicU64>,
}

impl<M: Machine> Applier<M> {
    /// `unsupported_reason` receives the reason if the state requires a newer release.
    pub(crate) fn new(
        store: Store,
        state: watch::Sender<Arc<M>>,
        unsupported_reason: Arc<OnceLock<String>>,
    ) -> Self {
        Self {
            store,
            state,
            applied: None,
            membership: StoredMembership::<M>::default(),
            unsupported_reason,
            next_snapshot: Arc::default(),
        }
    }

    /// Fails if the state requires a newer release. The error stops the node before it applies
    /// another entry.
    fn check(&self, machine: &M) -> io::Result<()> {
        let Some(why) = machine.unsupported_reason() else { return Ok(()) };
        let _ = self.unsupported_reason.set(why.clone());
        Err(io::Error::other(why))
    }
}

impl<M: Machine> RaftStateMachine<Types<M>> for Applier<M> {
    type SnapshotData = Bytes;
    type SnapshotBuilder = Builder<M>;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId<M>>, StoredMembership<M>)> {
        Ok((self.applied.clone(), self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types<M>>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let reply = match entry.payload {
                EntryPayload::Blank => None,
                EntryPayload::Normal(proposal) => {
                    let revision = Revision(entry.log_id.index());
                    let mut reply = None;
                    // Clones the state only if a reader still holds the previous version.
                    self.state.send_modify(|state| {
                        reply = Some(Arc::make_mut(state).apply(revision, &proposal.0));
                    });
                    self.check(&self.state.borrow())?;
                    reply
                }
                EntryPayload::Membership(membership) => {
                    self.membership =
                        StoredMembership::<M>::new(Some(entry.log_id.clone()), membership);
                    None
                }
            };
            self.applied = Some(entry.log_id);
            if let Some(responder) = responder {
                responder.send(reply);
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder<M>> {
        if !force && self.applied.next_index() < self.next_snapshot.load(Ordering::Relaxed) {
            return None;
        }
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> Builder<M> {
        let meta = SnapshotMeta::<M> {
            last_log_id: self.applied.clone(),
            last_membership: self.membership.clone(),
        };
        Builder {
            store: self.store.clone(),
            state: self.state.borrow().clone(),
            meta,
            next_snapshot: self.next_snapshot.clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta<M>, state: Bytes) -> io::Result<()> {
        let machine: M = atomicfile::blocking(|| serde_json::from_slice(&state))?;
        self.check(&machine)?;
        let snapshot = StoredSnapshot::<M> { meta: meta.clone(), state };
        self.store.save_snapshot(&snapshot, machine.allows_compression())?;
        self.applied.clone_from(&meta.last_log_id);
        self.membership = meta.last_membership.clone();
        self.state.send_replace(Arc::new(machine));
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types<M>, Bytes>>> {
        let stored = self.store.snapshot::<M>()?;
        Ok(stored.map(|stored| Snapshot { meta: stored.meta, snapshot: stored.state }))
    }
}

/// A point-in-time state, written as a snapshot while later entries are applied.
pub(crate) struct Builder<M: Machine> {
    store: Store,
    state: Arc<M>,
    meta: SnapshotMeta<M>,
    next_snapshot: Arc<AtomicU64>,
}

impl<M: Machine> RaftSnapshotBuilder<Types<M>> for Builder<M> {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types<M>, Bytes>> {
        let state = Bytes::from(atomicfile::blocking(|| serde_json::to_vec(self.state.as_ref()))?);
        let interval = state.len() as u64 / SNAPSHOT_BYTES_PER_ENTRY;
        self.next_snapshot.store(self.meta.last_log_id.next_index() + interval, Ordering::Relaxed);

        let snapshot = StoredSnapshot::<M> { meta: self.meta.clone(), state };
        self.store.save_snapshot(&snapshot, self.state.allows_compression())?;
        Ok(Snapshot { meta: snapshot.meta, snapshot: snapshot.state })
    }
}
