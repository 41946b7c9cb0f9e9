//! The asking side of key queries.

use std::{
    collections::{BTreeSet, VecDeque},
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use api::v1::{KeysRequest, agent_client::AgentClient};
use model::key::{KeyId, Owner};
use rand::seq::SliceRandom as _;
use serde::{Deserialize, Serialize};
use tls::{Binding, Entry, KeyringExcerpt, Proof, Renewal};
use tokio::time::timeout;

use super::Keys;
use crate::cluster::link::{LEADER_KEY, Link, VERSION};

/// Total time for a lookup, which any member can answer from its replica.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(1500);
/// Time for one member to answer a lookup; short enough to try another.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for the leader to verify a proof, which needs a call to STS or an OIDC issuer.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(8);

/// A query about keys, sent between agents.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Question {
    /// Look up the owners of these keys. The answer always includes the keys of the members and of
    /// the asking host.
    #[serde(rename = "whose")]
    Lookup(BTreeSet<KeyId>),
    /// Verify this proof, and commit its key.
    #[serde(rename = "enter")]
    Register { proof: Proof, binding: Binding, at: IpAddr },
    /// Commit the asking host's next key.
    Renew(Renewal),
}

/// The requested keys, or the reason for a refusal.
pub(crate) type Verdict = Result<KeyringExcerpt, String>;

impl Keys {
    /// Sends a query and merges the answer into the book. Returns `None` if no agent can answer for
    /// the fleet.
    pub(super) async fn query(&self, question: &Question) -> Option<Result<(), String>> {
        let link = self.link.get()?;
        let requested = if let Question::Lookup(keys) = question { Some(keys) } else { None };
        let verdict = match self.answer(link, link.host(), question).await {
            Some(verdict) => verdict,
            None => timeout(
                if requested.is_some() { LOOKUP_TIMEOUT } else { VERIFY_TIMEOUT },
                self.query_members(link, question),
            )
            .await
            .ok()??,
        };
        Some(verdict.map(|excerpt| {
            self.book.merge(&excerpt, |key| requested.is_some_and(|keys| keys.contains(key)));
        }))
    }

    /// Reads the current bans from another member. This agent may still enforce a ban that was
    /// lifted while it was down, and that ban may keep it from reaching the leader.
    pub(super) async fn refresh_bans(&self, link: &Link) {
        if let Ok(Some(Ok(excerpt))) =
            timeout(LOOKUP_TIMEOUT, self.query_members(link, &Question::Lookup(BTreeSet::new())))
                .await
        {
            self.book.merge(&excerpt, |_| false);
        }
    }

    async fn query_members(&self, link: &Link, question: &Question) -> Option<Verdict> {
        let mut untried = link.peers().members();
        untried.retain(|address| *address != link.own_address() && self.can_authenticate(*address));
        let mut queue: VecDeque<SocketAddr> = untried.iter().copied().collect();
        queue.make_contiguous().shuffle(&mut rand::rng());
        let (mut first, limit) = match question {
            Question::Lookup(_) => (link.relay().or_else(|| link.leader()), MEMBER_TIMEOUT),
            Question::Register { .. } | Question::Renew(_) => (link.leader(), VERIFY_TIMEOUT),
        };
        let question = serde_json::to_vec(question).ok()?;
        let request = KeysRequest {
            version: VERSION,
            cluster: link.cluster().to_string(),
            question,
            stored_bans: false,
        };
        while let Some(address) = first.take().or_else(|| queue.pop_front()) {
            // Only members may answer for the fleet, even if a redirect names another host.
            if !untried.remove(&address) {
                continue;
            }
            let mut member = AgentClient::new(link.connections().get(address));
            let Ok(answer) = timeout(limit, member.keys(request.clone())).await else { continue };
            match answer {
                Ok(response) => return serde_json::from_slice(&response.get_ref().answer).ok(),
                Err(refusal) => {
                    first = refusal
                        .metadata()
                        .get(LEADER_KEY)
                        .and_then(|value| value.to_str().ok()?.parse().ok());
                }
            }
        }
        None
    }

    /// Whether this agent can authenticate the peer at `agent` without a key query. Sending a query
    /// to any other peer would deadlock: the handshake would wait for the answer to a query,
    /// which needs that connection.
    fn can_authenticate(&self, agent: SocketAddr) -> bool {
        let is_at_address = |entry: &Entry| matches!(entry.verified.owner, Owner::Host { address, .. } if address == agent.ip().to_canonical());
        let has_certificate = self
            .configuration
            .settings()
            .transport
            .tls
            .as_ref()
            .is_some_and(|tls| tls.folder.is_some());
        has_certificate || !self.book.find(is_at_address).is_empty()
    }
}
