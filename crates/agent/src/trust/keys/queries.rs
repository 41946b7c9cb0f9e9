//! How an agent asks the fleet about keys.

use std::{
    collections::{BTreeSet, VecDeque},
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use api::v1::{KeysRequest, agent_client::AgentClient};
use model::key::{KeyId, Owner};
use rand::seq::SliceRandom as _;
use serde::{Deserialize, Serialize};
use tls::{Binding, Entry, Excerpt, Proof, Renewal};
use tokio::time::timeout;

use super::Keys;
use crate::cluster::link::{LEADER_KEY, Link, VERSION};

/// Longest search for a member that reads its replica.
const READ: Duration = Duration::from_millis(1500);
/// Longest wait for one of them, so that another one is still asked.
const READ_ONE: Duration = Duration::from_secs(1);
/// Longest wait for the leader, which asks STS or an issuer.
const VERIFY: Duration = Duration::from_secs(8);

/// What is asked about keys.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Question {
    /// Whose these are. Those of the members and of the asking host are always told.
    Whose(BTreeSet<KeyId>),
    /// Verify this proof, and enter its key.
    Enter { proof: Proof, binding: Binding, at: IpAddr },
    /// Enter the asking host's next key.
    Renew(Renewal),
}

/// The keys that were asked about, or why one is refused.
pub(crate) type Verdict = Result<Excerpt, String>;

impl Keys {
    /// Asks, and takes the answer into the book. Nothing where no agent can answer for the fleet.
    pub(super) async fn ask(&self, question: &Question) -> Option<Result<(), String>> {
        let link = self.link.get()?;
        let asked = if let Question::Whose(keys) = question { Some(keys) } else { None };
        let verdict = match self.answer(link, link.host(), question).await {
            Some(verdict) => verdict,
            None => timeout(if asked.is_some() { READ } else { VERIFY }, self.ask_members(link, question))
                .await
                .ok()??,
        };
        Some(
            verdict
                .map(|excerpt| self.book.merge(&excerpt, |key| asked.is_some_and(|keys| keys.contains(key)))),
        )
    }

    /// Reads the bans from another member. A ban that was lifted while this agent was down may keep it from hearing the leader.
    pub(super) async fn refresh_bans(&self, link: &Link) {
        if let Ok(Some(Ok(excerpt))) =
            timeout(READ, self.ask_members(link, &Question::Whose(BTreeSet::new()))).await
        {
            self.book.merge(&excerpt, |_| false);
        }
    }

    async fn ask_members(&self, link: &Link, question: &Question) -> Option<Verdict> {
        let mut left = link.peers().members();
        left.retain(|address| *address != link.me() && self.has_met(*address));
        let mut turns: VecDeque<SocketAddr> = left.iter().copied().collect();
        turns.make_contiguous().shuffle(&mut rand::rng());
        let (mut first, each) = match question {
            Question::Whose(_) => (link.relay().or_else(|| link.leader()), READ_ONE),
            Question::Enter { .. } | Question::Renew(_) => (link.leader(), VERIFY),
        };
        let question = serde_json::to_vec(question).ok()?;
        let request = KeysRequest { version: VERSION, cluster: link.cluster().to_string(), question };
        while let Some(address) = first.take().or_else(|| turns.pop_front()) {
            // Only members speak for the fleet, whoever names another one.
            if !left.remove(&address) {
                continue;
            }
            let mut member = AgentClient::new(link.connections().to(address));
            let Ok(answer) = timeout(each, member.keys(request.clone())).await else { continue };
            match answer {
                Ok(told) => return serde_json::from_slice(&told.get_ref().answer).ok(),
                Err(refusal) => {
                    first = refusal
                        .metadata()
                        .get(LEADER_KEY)
                        .and_then(|named| named.to_str().ok()?.parse().ok());
                }
            }
        }
        None
    }

    /// A connection to an agent whose key is unknown would wait for the very question that it is to carry.
    fn has_met(&self, agent: SocketAddr) -> bool {
        let is_there = |entry: &Entry| matches!(entry.verified.owner, Owner::Host { address, .. } if address == agent.ip().to_canonical());
        let has_certificate =
            self.configuration.settings().transport.tls.as_ref().is_some_and(|tls| tls.folder.is_some());
        has_certificate || !self.book.find(is_there).is_empty()
    }
}
