//! Records where a sole voter's log ended at each restart.
//!
//! A sole voter elects itself even if its disk was restored from an older copy, and then reuses the
//! revisions that it has lost. These records still reveal the loss after that, and after the log
//! was compacted.

use std::io;

use model::{Revision, time::WallTime};
use openraft::EntryPayload;
use serde::{Deserialize, Serialize};

use super::{KEY_RESTARTS, KEY_VOTE, Store};
use crate::{Machine, NodeId, format::Stored, types::Vote};

const RESTARTS_KEPT: usize = 1000;

/// Every entry after `last` has a term above `term`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Restart {
    pub(crate) last: Revision,
    pub(crate) term: u64,
}

impl Stored for Vec<Restart> {
    type Format = Self;
}

impl Store {
    /// Records a restart, and returns all records. Returns none unless `node` is the only voter.
    pub(crate) fn record_restart<M: Machine>(
        &self,
        node: &NodeId,
        now: WallTime,
    ) -> io::Result<Vec<Restart>> {
        let (Some(vote), Some(last)) = (self.get::<Vote<M>>(KEY_VOTE)?, self.last::<M>()?) else {
            return Ok(Vec::new());
        };
        if vote.leader_id.node_id != *node || self.voters::<M>()? != [node.clone()] {
            return Ok(Vec::new());
        }

        // A restored disk has forgotten its latest terms too. Using the time skips them.
        let term = now.0.max(vote.leader_id.term + 1);
        self.put(KEY_VOTE, Vote::<M>::new(term, node.clone()))?;

        let mut restarts: Vec<Restart> = self.get(KEY_RESTARTS)?.unwrap_or_default();
        restarts.push(Restart { last: Revision(last.index()), term });
        restarts.drain(..restarts.len().saturating_sub(RESTARTS_KEPT));
        self.put(KEY_RESTARTS, restarts.clone())?;
        Ok(restarts)
    }

    fn voters<M: Machine>(&self) -> io::Result<Vec<NodeId>> {
        for entry in self.entries::<M>(.., usize::MAX)?.iter().rev() {
            if let EntryPayload::Membership(membership) = &entry.payload {
                return Ok(membership.voter_ids().collect());
            }
        }
        let Some(snapshot) = self.snapshot::<M>()? else { return Ok(Vec::new()) };
        Ok(snapshot.meta.last_membership.membership().voter_ids().collect())
    }
}
