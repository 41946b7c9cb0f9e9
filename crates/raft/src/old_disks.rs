//! Members that return with an earlier copy of their disk.
//!
//! Such a member cannot know that it has forgotten entries and votes. The leader sends it the
//! entries again. Nothing is lost if the same voters have committed without it in the meantime.
//!
//! Otherwise it can help to elect a leader that lacks committed entries. A member that has applied
//! those refuses that leader's log, because its state would silently differ from then on. It
//! compares log ids, so it misses a restored leader that wins the same term a second time.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError, atomic::Ordering},
};

use model::Revision;
use openraft::{async_runtime::watch::WatchReceiver as _, raft::AppendEntriesRequest};

use crate::{Machine, Node, NodeId, RaftStatus, node::Inner, types::Types};

/// The leader's record of members whose log went back.
#[derive(Default)]
pub(crate) struct Reversions(Mutex<State>);

#[derive(Default)]
struct State {
    matched: BTreeMap<NodeId, Option<Revision>>,
    reverted: BTreeSet<NodeId>,
}

impl Reversions {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn update(&self, status: &RaftStatus) {
        let peers = status.peers.iter();
        self.state().matched = peers.map(|(node, it)| (node.clone(), it.matched)).collect();
    }

    pub(crate) fn has_acknowledged(&self, node: &NodeId, entry: Revision) -> bool {
        self.state().matched.get(node).is_some_and(|matched| Some(entry) <= *matched)
    }

    pub(crate) fn record(&self, node: &NodeId) {
        self.state().reverted.insert(node.clone());
    }
}

impl<M: Machine> Node<M> {
    /// The members that have lost entries which they had acknowledged to this leader, since the
    /// last call.
    #[must_use]
    pub fn take_reverted(&self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.inner.peers.reversions.state().reverted)
    }

    /// Whether a leader's log has contradicted an entry that this node has applied.
    #[must_use]
    pub fn has_diverged(&self) -> bool {
        self.inner.has_diverged.load(Ordering::Relaxed)
    }
}

impl<M: Machine> Inner<M> {
    /// Whether a current leader has another entry in the place of one that this node has applied.
    pub(crate) fn is_contradicted_by(&self, append: &AppendEntriesRequest<Types<M>>) -> bool {
        let metrics = self.raft.metrics();
        let applied = {
            let metrics = metrics.borrow_watched();
            if append.vote < metrics.vote {
                return false;
            }
            metrics.last_applied.clone()
        };
        let Some(applied) = applied else { return false };

        // Equal entries have equal predecessors, so the last one decides.
        let mut ids = append.prev_log_id.iter().chain(append.entries.iter().map(|it| &it.log_id));
        let Some(theirs) = ids.rfind(|id| id.index() <= applied.index()) else { return false };
        if theirs.index() == applied.index() {
            return *theirs != applied;
        }
        match self.store.entries::<M>(theirs.index()..=theirs.index(), usize::MAX).as_deref() {
            Ok([ours]) => ours.log_id != *theirs,
            // The entry was compacted, but its term was at most that of the last one.
            _ => *theirs > applied,
        }
    }
}
