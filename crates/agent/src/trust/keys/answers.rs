//! How members answer questions about keys, and how the leader enters them.

use std::time::Duration;

use model::{
    HostId,
    fleet::{Act, Fleet, KeyChange, Refusal, Reply, Ticket},
    key::{KeyId, Verified},
};
use tls::Excerpt;
use tokio::time::timeout;
use tracing::warn;

use super::{Keys, Question, just_now, queries::Verdict};
use crate::cluster::link::Link;

/// Longest wait for an entry to be committed.
const COMMIT: Duration = Duration::from_secs(3);

impl Keys {
    /// Answers the agent of `asker`; nothing where that is for another agent to do.
    pub(crate) async fn answer(&self, link: &Link, asker: &HostId, question: &Question) -> Option<Verdict> {
        if !link.is_member() || !link.node().state().borrow().knows_keys() {
            return None;
        }
        let (wanted, done) = match question {
            Question::Whose(keys) => (keys.clone(), Ok(())),
            _ if !link.leads() => return None,
            Question::Enter { proof, binding, at } => {
                let done = match self.examine(proof, *binding, *at).await {
                    Ok((owner, token)) => enter(link, binding.key, just_now(owner), token).await?,
                    Err(why) => Err(why),
                };
                ([binding.key].into(), done)
            }
            Question::Renew(renewal) => {
                let is_own =
                    |old: &KeyId| link.node().state().borrow().keyring.of(asker).any(|key| key == *old);
                let Some([old, new]) = renewal.keys().filter(|[old, _]| is_own(old)) else {
                    return Some(Err(format!("no key of {asker} has signed the new one")));
                };
                ([new].into(), commit(link, KeyChange::Renew { old, new }).await?)
            }
        };
        let mut hosts = link.member_hosts();
        hosts.push(asker.clone());
        let fleet = link.node().state().borrow().clone();
        let is_told = |key: &KeyId, known: &Verified| {
            wanted.contains(key) || known.owner.host().is_some_and(|host| hosts.contains(host))
        };
        Some(done.map(|()| excerpt(link, &fleet, is_told)))
    }
}

pub(super) fn excerpt(link: &Link, fleet: &Fleet, wanted: impl Fn(&KeyId, &Verified) -> bool) -> Excerpt {
    let keys = fleet.keyring.keys.iter().filter(|(key, known)| wanted(key, known));
    Excerpt {
        cluster: link.cluster().clone(),
        revision: fleet.revision,
        keys: keys.map(|(key, known)| (*key, known.clone())).collect(),
        tls_only: fleet.keyring.tls_only,
        bans: fleet.keyring.bans.keys().cloned().collect(),
    }
}

/// Enters a key that this agent has verified; nothing if it does not lead any more.
pub(super) async fn enter(
    link: &Link,
    key: KeyId,
    verified: Verified,
    token: Option<Ticket>,
) -> Option<Result<(), String>> {
    let fleet = link.node().state().borrow().clone();
    // What is refused comes back every second, and is not to fill the log.
    let done = match fleet.check_key(key, &verified, token.as_ref()) {
        Ok(()) => commit(link, KeyChange::Trust { key, verified: verified.clone(), token }).await?,
        Err(refusal) => {
            if let Refusal::SecondKey { host } = &refusal
                && !fleet.keyring.contested.contains(host)
            {
                warn!(%key, "{refusal}");
                commit(link, KeyChange::Contest { host: host.clone(), key }).await;
            }
            Err(refusal.to_string())
        }
    };
    // A command line shows its one token to several agents at once.
    let is_same = |known: &Verified| known.owner == verified.owner && known.counts(verified.at);
    let is_there = link.node().state().borrow().keyring.keys.get(&key).is_some_and(is_same);
    Some(if is_there { Ok(()) } else { done })
}

/// Returns once this agent's replica shows it.
pub(super) async fn commit(link: &Link, change: KeyChange) -> Option<Result<(), String>> {
    let (revision, reply) = link.offer_here(&link.command(Act::Key(change)), COMMIT).await.ok()?;
    let mut state = link.node().state();
    timeout(COMMIT, state.wait_for(|fleet| revision <= fleet.revision)).await.ok()?.ok()?;
    Some(if let Reply::Refused(refusal) = reply { Err(refusal.to_string()) } else { Ok(()) })
}
