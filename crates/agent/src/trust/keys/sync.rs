//! Keeps this agent's key book in sync with the fleet's keyring, and renews its own key.

use std::{sync::Arc, time::Duration};

use model::{
    fleet::{Ban, Fleet, KeyChange},
    key::{KeyId, Owner},
};
use ports::fault::Chain;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::{Question, Trust, answers, verified_now};
use crate::cluster::link::Link;

/// Time between checks of the local replica.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time between queries from a host without a replica. Such a host accepts a revoked or banned key
/// for up to this long.
const QUERY_INTERVAL: Duration = Duration::from_secs(10);
/// The age at which a key is renewed.
const RENEWAL_AGE: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// How long the old key stays valid after a renewal: long enough for every host to have queried
/// once.
const RENEWAL_OVERLAP: Duration = Duration::from_secs(15);

/// Runs for as long as this agent is in a cluster.
pub(crate) async fn maintain(trust: Trust, link: Link) {
    let _ = trust.keys.link.set(link.clone());
    tokio::join!(follow_keyring(&trust, &link), renew(&trust, &link));
}

async fn follow_keyring(trust: &Trust, link: &Link) {
    let keys = &trust.keys;
    let mut merged = None;
    let mut members = link.peers().members();
    let mut due = Instant::now();
    loop {
        let is_due = due <= Instant::now();
        if is_due {
            due = Instant::now() + QUERY_INTERVAL;
        }
        let fleet = link.node().state().borrow().clone();
        if link.is_member() && fleet.supports_keyring() {
            if link.is_leader() && commit_local_keys(trust, link, &fleet).await {
                continue;
            }
            let before = merged.replace(fleet.keyring.clone());
            if answers::awaits_bans(&fleet) {
                // The wait can end without a change of the keyring.
                merged = None;
            }
            if is_due || before.is_none_or(|before| !Arc::ptr_eq(&before, &fleet.keyring)) {
                keys.book.merge(&answers::excerpt(link, &fleet, |_, _| true), |_| true);
            }
            if is_due
                && !link.is_leader()
                && keys.book.bans().iter().any(|ban| !matches!(ban, Ban::Person(_)))
            {
                keys.refresh_bans(link).await;
            }
        } else if std::mem::replace(&mut members, link.peers().members()) != members || is_due {
            keys.query(&Question::Lookup(keys.book.find(|_| true).into_keys().collect())).await;
        }
        let keyring = fleet.keyring.clone();
        drop(fleet);
        let mut state = link.node().state();
        tokio::select! {
            () = host::clock::tick(POLL_INTERVAL) => (),
            true = async { state.wait_for(|latest| !Arc::ptr_eq(&keyring, &latest.keyring)).await.is_ok() } => (),
        }
    }
}

/// Commits the leader's own key, and the keys that it verified before it became leader. Returns
/// true after committing its own key, because `fleet` is then out of date.
async fn commit_local_keys(
    Trust { credentials, keys }: &Trust,
    link: &Link,
    fleet: &Fleet,
) -> bool {
    let is_new = |key: &KeyId| !fleet.keyring.keys.contains_key(key);
    if let Some(key) = credentials.own_key().filter(is_new) {
        let owner = Owner::Host {
            host: link.host().clone(),
            address: link.own_address().ip().to_canonical(),
        };
        let old = fleet.keyring.host_keys(link.host()).next();
        let result = match old {
            // The leader replaces its own old key. A single-host fleet has no other way to recover
            // from a lost key.
            Some(old) => answers::commit(link, KeyChange::Renew { old, new: key }).await,
            None => answers::commit_key(link, key, verified_now(owner), None).await,
        };
        if result == Some(Ok(())) {
            return true;
        }
    }
    for (key, entry) in keys.book.find(|entry| entry.confirmed.is_none()) {
        let is_known =
            fleet.keyring.keys.get(&key).is_some_and(|known| known.is_valid(entry.verified.at));
        if is_known {
            continue;
        }
        match answers::commit_key(link, key, entry.verified, entry.token).await {
            Some(Ok(())) => drop(keys.query(&Question::Lookup([key].into())).await),
            Some(Err(_)) => keys.book.forget(key),
            None => break,
        }
    }
    false
}

async fn renew(Trust { credentials, keys }: &Trust, link: &Link) {
    let announce =
        |renewal| async move { keys.query(&Question::Renew(renewal)).await == Some(Ok(())) };
    while credentials.own_key().is_some() {
        sleep(RENEWAL_OVERLAP).await;
        if credentials.age().is_some_and(|age| age >= RENEWAL_AGE) {
            match credentials.renew(announce).await {
                Ok(true) => {
                    info!(key = credentials.own_key().map(String::from), "renewed this host's key");
                }
                Ok(false) => (),
                Err(error) => warn!(error = %Chain(&error), "cannot renew this host's key"),
            }
        } else if keys.book.find(|entry| entry.verified.owner.host() == Some(link.host())).len() > 1
            && let Some(confirmation) = credentials.confirmation()
        {
            announce(confirmation).await;
        }
    }
}
