//! The answering side of key queries: members look keys up, and the leader commits new ones.

use std::time::Duration;

use model::{
    HostId,
    fleet::{Fleet, KeyChange, LEVEL_3, Mutation, Refusal, Reply, Ticket},
    key::{KeyId, Verified},
};
use tls::KeyringExcerpt;
use tokio::time::timeout;
use tracing::warn;

use super::{Keys, Question, queries::Verdict, verified_now};
use crate::cluster::link::Link;

const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);

impl Keys {
    /// Answers a query from the agent of `caller`. Returns `None` if another agent must answer it.
    pub(crate) async fn answer(
        &self,
        link: &Link,
        caller: &HostId,
        question: &Question,
    ) -> Option<Verdict> {
        if !link.is_member()
            || link.is_outdated()
            || !link.node().state().borrow().supports_keyring()
        {
            return None;
        }
        let (wanted, result) = match question {
            Question::Lookup(keys) => (keys.clone(), Ok(())),
            _ if !link.is_leader() => return None,
            Question::Register { proof, binding, at: peer_ip } => {
                let result = match self.verify_proof(proof, *binding, *peer_ip).await {
                    Ok((owner, token)) => {
                        commit_key(link, binding.key, verified_now(owner), token).await?
                    }
                    Err(why) => Err(why),
                };
                ([binding.key].into(), result)
            }
            Question::Renew(renewal) => {
                let is_own = |old: &KeyId| {
                    link.node().state().borrow().keyring.host_keys(caller).any(|key| key == *old)
                };
                let Some([old, new]) = renewal.keys().filter(|[old, _]| is_own(old)) else {
                    return Some(Err(format!(
                        "the new key is not signed by a known key of {caller}"
                    )));
                };
                ([new].into(), commit(link, KeyChange::Renew { old, new }).await?)
            }
        };
        let mut hosts = link.member_hosts();
        hosts.push(caller.clone());
        let fleet = link.node().state().borrow().clone();
        let is_included = |key: &KeyId, known: &Verified| {
            wanted.contains(key) || known.owner.host().is_some_and(|host| hosts.contains(host))
        };
        Some(result.map(|()| excerpt(link, &fleet, is_included)))
    }
}

pub(super) fn excerpt(
    link: &Link,
    fleet: &Fleet,
    wanted: impl Fn(&KeyId, &Verified) -> bool,
) -> KeyringExcerpt {
    let keys = fleet.keyring.keys.iter().filter(|(key, known)| wanted(key, known));
    KeyringExcerpt {
        cluster: link.cluster().clone(),
        revision: fleet.revision,
        keys: keys.map(|(key, known)| (*key, known.clone())).collect(),
        tls_only: fleet.keyring.tls_only,
        bans: fleet.keyring.bans().keys().cloned().collect(),
        awaits_bans: awaits_bans(fleet),
        voters: link.voter_hosts(),
    }
}

/// Whether this cluster is new, and may not have adopted the bans of a lost one yet. Its leader
/// adopts them at fleet level 3, so a higher level proves that it has finished.
pub(crate) fn awaits_bans(fleet: &Fleet) -> bool {
    fleet.level <= LEVEL_3
        && !fleet.has_history()
        && fleet.present().all(|(_, host)| host.level > LEVEL_3)
}

/// Commits a key that this agent has verified. Returns `None` if it has lost leadership.
pub(super) async fn commit_key(
    link: &Link,
    key: KeyId,
    verified: Verified,
    token: Option<Ticket>,
) -> Option<Result<(), String>> {
    let fleet = link.node().state().borrow().clone();
    // A refused peer retries every second. Checking first keeps those retries out of the Raft log.
    let result = match fleet.check_key(key, &verified, token.as_ref()) {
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
    // A CLI presents the same token to several agents at once, so this attempt may have been
    // refused as a replay. That is still a success if another attempt has committed the key.
    let is_same = |known: &Verified| known.owner == verified.owner && known.is_valid(verified.at);
    let is_committed = link.node().state().borrow().keyring.keys.get(&key).is_some_and(is_same);
    Some(if is_committed { Ok(()) } else { result })
}

/// Commits a change, and waits until the local replica has applied it.
pub(super) async fn commit(link: &Link, change: KeyChange) -> Option<Result<(), String>> {
    let (revision, reply) =
        link.propose_locally(&link.command(Mutation::Key(change)), COMMIT_TIMEOUT).await.ok()?;
    let mut state = link.node().state();
    timeout(COMMIT_TIMEOUT, state.wait_for(|fleet| revision <= fleet.revision)).await.ok()?.ok()?;
    Some(if let Reply::Refused(refusal) = reply { Err(refusal.to_string()) } else { Ok(()) })
}
