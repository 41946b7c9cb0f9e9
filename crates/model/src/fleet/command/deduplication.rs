//! Deduplicates proposals: a retried proposal gets its original reply.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    Revision,
    fleet::{Command, Refusal, Reply},
};

/// The number of cached replies per proposer. Must exceed the number of proposals that a proposer
/// has in flight.
const REPLIES_KEPT: usize = 128;
/// The number of tracked proposers. Allows for several restarts of each agent in a large fleet.
const PROPOSERS_KEPT: usize = 512;

/// The most recent replies to each proposer.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(in crate::fleet) struct Proposals {
    proposers: BTreeMap<Arc<str>, Arc<ReplyCache>>,
}

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
struct ReplyCache {
    last: Revision,
    /// Replies up to this sequence number have been evicted.
    #[serde(rename = "floor")]
    evicted_until: u64,
    replies: BTreeMap<u64, Reply>,
}

impl Command {
    /// Whether `refusal` says that this command is older than all cached replies. The fleet then
    /// cannot tell whether it has applied an earlier attempt.
    #[must_use]
    pub fn is_forgotten(&self, refusal: &Refusal) -> bool {
        matches!(refusal, Refusal::Outdated { assumed, .. } if *assumed == self.claim_to_be_new())
    }

    fn claim_to_be_new(&self) -> String {
        format!("proposal {} is new", self.sequence)
    }
}

impl Proposals {
    /// The first reply to this proposal, if it was applied before.
    pub(in crate::fleet) fn cached_reply(&self, command: &Command) -> Option<Reply> {
        let cache = self.proposers.get(command.proposer.as_str())?;
        if command.sequence <= cache.evicted_until {
            return Some(Reply::Refused(Refusal::Outdated {
                assumed: command.claim_to_be_new(),
                actual: format!("{} later ones were answered", cache.replies.len()),
            }));
        }
        cache.replies.get(&command.sequence).cloned()
    }

    pub(in crate::fleet) fn cache_reply(
        &mut self,
        command: &Command,
        revision: Revision,
        reply: &Reply,
    ) {
        let cache = self.proposers.entry(command.proposer.as_str().into()).or_default();
        let cache = Arc::make_mut(cache);
        cache.last = revision;
        cache.replies.insert(command.sequence, reply.clone());
        while cache.replies.len() > REPLIES_KEPT {
            if let Some((evicted_until, _)) = cache.replies.pop_first() {
                cache.evicted_until = evicted_until;
            }
        }
        if self.proposers.len() > PROPOSERS_KEPT {
            let oldest = self.proposers.iter().min_by_key(|(_, cache)| cache.last);
            if let Some(oldest) = oldest.map(|(name, _)| name.clone()) {
                self.proposers.remove(&oldest);
            }
        }
    }
}
