//! Rebuilds a group from one surviving node after the quorum is lost.
//!
//! Out of scope: verifying that the old group is gone. If both groups keep running, this code
//! cannot detect the split brain.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::SocketAddr,
    path::Path,
};

use model::{ClusterId, Revision};
use openraft::{EntryPayload, Membership, entry::RaftEntry as _, vote::RaftLeaderId as _};

use crate::{
    Machine, Node, NodeId, OpenError,
    store::{Store, StoredSnapshot},
    types::{LogId, NodeInfo, SnapshotMeta, StoredMembership, Vote},
};

/// The term of a rebuilt group's initial snapshot.
const FIRST_TERM: u64 = 1;

/// The position of a node's last log entry, committed or not. Within a group, the node with the
/// greater position has every acknowledged entry that the other has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    pub term: u64,
    pub revision: Revision,
}

/// The state recovered from a stopped node's file.
#[derive(Debug)]
pub struct Salvaged<M> {
    /// The state after the last log entry.
    pub machine: M,
    /// The position of the last log entry.
    pub position: LogPosition,
}

/// Checks that a stopped node's store exists and is intact.
///
/// # Errors
/// The file is missing, is inaccessible or fails validation.
pub fn verify<M: Machine>(dir: &Path, node: &NodeId, cluster: &ClusterId) -> Result<(), OpenError> {
    Store::check_exists(dir)?;
    Store::open::<M>(dir, node, cluster)?.close();
    Ok(())
}

/// Replays a stopped node's whole log, because entries that it does not know to be committed may
/// have been acknowledged. Returns `None` if the store is empty.
///
/// # Errors
/// The file is inaccessible or fails validation.
pub fn salvage<M: Machine>(
    dir: &Path,
    node: &NodeId,
    cluster: &ClusterId,
) -> Result<Option<Salvaged<M>>, OpenError> {
    let store = Store::open::<M>(dir, node, cluster)?;
    let read = || -> io::Result<Option<Salvaged<M>>> {
        let snapshot = store.snapshot::<M>()?;
        let (mut machine, mut last) = match snapshot {
            Some(StoredSnapshot { meta, state }) => {
                (serde_json::from_slice(&state)?, meta.last_log_id)
            }
            None => (M::default(), None),
        };
        let next = last.as_ref().map_or(0, |last: &LogId<M>| last.index() + 1);
        for entry in store.entries::<M>(next.., usize::MAX)? {
            if let EntryPayload::Normal(proposal) = &entry.payload {
                machine.apply(Revision(entry.index()), &proposal.0);
            }
            last = Some(entry.log_id());
        }
        Ok(last.map(|last| Salvaged { machine, position: position_of::<M>(&last) }))
    };
    let salvaged = read();
    store.close();
    salvaged.map_err(|source| OpenError::Unusable { path: store.path().to_owned(), source })
}

/// Creates the store of a new single-node group in `dir`, with `machine` as the state at
/// `revision`. This deletes the content of `dir`, so call it only for a cluster that is not in use
/// yet.
///
/// # Errors
/// The file cannot be written. A partial file may remain, which a retry replaces.
pub fn create_group<M: Machine>(
    dir: &Path,
    node: &NodeId,
    address: SocketAddr,
    cluster: &ClusterId,
    revision: Revision,
    machine: &M,
) -> Result<(), OpenError> {
    let unusable = |source| OpenError::Unusable { path: dir.to_owned(), source };
    atomicfile::remove_tree(dir).map_err(unusable)?;
    let store = Store::open::<M>(dir, node, cluster)?;
    let fill = || -> io::Result<()> {
        let vote = Vote::<M>::new(FIRST_TERM, node.clone());
        let last = LogId::<M>::new(vote.leader_id().to_committed(), revision.0);
        let members = BTreeMap::from([(node.clone(), NodeInfo { address })]);
        let voters = vec![BTreeSet::from([node.clone()])];
        let membership = Membership::new(voters, members).map_err(io::Error::other)?;
        let meta = SnapshotMeta::<M> {
            last_log_id: Some(last.clone()),
            last_membership: StoredMembership::<M>::new(Some(last.clone()), membership),
        };
        let state = serde_json::to_vec(machine)?.into();
        store.init_from_snapshot(&StoredSnapshot::<M> { meta, state }, &vote, &last)
    };
    let filled = fill();
    store.close();
    filled.map_err(unusable)
}

pub(crate) fn position_of<M: Machine>(last: &LogId<M>) -> LogPosition {
    LogPosition { term: last.committed_leader_id().term, revision: Revision(last.index()) }
}

impl<M: Machine> Node<M> {
    /// The position of the last log entry. `None` if the log is empty or the node has stopped.
    #[must_use]
    pub fn log_position(&self) -> Option<LogPosition> {
        self.inner.store.last::<M>().ok().flatten().map(|last| position_of::<M>(&last))
    }
}
