//! The local record of key owners. It is persisted, so that a restart needs neither STS nor a
//! leader.
//!
//! Entries come from the fleet's keyring, or from local verification when no leader was available.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
    time::{SystemTime, UNIX_EPOCH},
};

use model::{
    ClusterId, HostId, Revision,
    fleet::{Ban, Refusal, Ticket, Tickets},
    key::{KeyId, Owner, Verified},
    time::WallTime,
};
use serde::{Deserialize, Serialize};

/// How long a locally verified host key is kept while it is missing from a non-empty keyring.
const CONFIRMATION_GRACE_MS: u64 = 60_000;
/// Maximum number of unconfirmed keys per role, user or issuer.
const MAX_UNCONFIRMED: usize = 128;

/// A part of the fleet's keyring.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyringExcerpt {
    pub cluster: ClusterId,
    /// The revision at which the excerpt was taken.
    pub revision: Revision,
    pub keys: BTreeMap<KeyId, Verified>,
    /// Whether plaintext is disabled.
    pub tls_only: bool,
    /// All bans.
    #[serde(default)]
    pub bans: BTreeSet<Ban>,
    /// The cluster is new, and may still adopt the bans of a lost one. Those apply until then.
    #[serde(default)]
    pub awaits_bans: bool,
    #[serde(default)]
    pub voters: BTreeSet<HostId>,
}

/// The origin of a book's bans. Empty in books from before 0.6.0.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct BanSource {
    pub cluster: Option<ClusterId>,
    pub revision: Revision,
    pub voters: BTreeSet<HostId>,
}

/// The local record of one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The owner and the time of verification.
    pub verified: Verified,
    /// The token with which the key was verified locally.
    pub token: Option<Ticket>,
    /// A revision at which the fleet's keyring contained the key.
    pub confirmed: Option<Revision>,
}

/// A persistent map from keys to their owners, along with the fleet's bans.
#[derive(Debug)]
pub struct Book {
    file: PathBuf,
    state: Mutex<BookState>,
    /// Serializes file writes. It is a separate lock, so that connections do not wait for the
    /// disk.
    writing: Mutex<()>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct BookState {
    fleet: String,
    cluster: Option<ClusterId>,
    revision: Revision,
    entries: BTreeMap<KeyId, Entry>,
    tokens: Tickets,
    tls_only: bool,
    #[serde(default)]
    bans: BTreeSet<Ban>,
    #[serde(default)]
    ban_source: BanSource,
    /// Bans carried over from the previous cluster, because the current one may be empty and
    /// awaiting recovery.
    #[serde(default)]
    #[serde(rename = "former_bans")]
    previous_bans: BTreeSet<Ban>,
}

impl Book {
    /// Loads the book. Starts empty if the file is unreadable or belongs to another fleet.
    #[must_use]
    pub fn open(file: &Path, fleet: &str) -> Self {
        let stored =
            fs::read(file).ok().and_then(|text| serde_json::from_slice::<BookState>(&text).ok());
        let state = stored.filter(|state| state.fleet == fleet);
        let state =
            state.unwrap_or_else(|| BookState { fleet: fleet.into(), ..BookState::default() });
        Self { file: file.to_owned(), state: Mutex::new(state), writing: Mutex::default() }
    }

    /// The file of a new host, which enforces these bans from its first connection on.
    #[must_use]
    pub fn file_with_bans(fleet: &str, bans: BTreeSet<Ban>) -> String {
        serde_json::json!(BookState { fleet: fleet.into(), bans, ..BookState::default() })
            .to_string()
    }

    /// Looks up an unexpired key. A host's key is valid only from its recorded address.
    #[must_use]
    pub fn get(&self, key: KeyId, peer_ip: IpAddr) -> Option<Entry> {
        let entry = self.lock().entries.get(&key).cloned()?;
        let is_wrong_address =
            matches!(entry.verified.owner, Owner::Host { address, .. } if address != peer_ip);
        (entry.verified.is_valid(now()) && !is_wrong_address).then_some(entry)
    }

    /// The entries that match `predicate`.
    #[must_use]
    pub fn find(&self, predicate: impl Fn(&Entry) -> bool) -> BTreeMap<KeyId, Entry> {
        let state = self.lock();
        let found = state.entries.iter().filter(|(_, entry)| predicate(entry));
        found.map(|(key, entry)| (*key, entry.clone())).collect()
    }

    /// Whether the fleet has disabled plaintext.
    #[must_use]
    pub fn is_tls_only(&self) -> bool {
        self.lock().tls_only
    }

    /// The fleet's bans.
    #[must_use]
    pub fn bans(&self) -> BTreeSet<Ban> {
        self.lock().bans.clone()
    }

    /// The fleet's bans, and their origin.
    #[must_use]
    pub fn bans_with_source(&self) -> (BTreeSet<Ban>, BanSource) {
        let state = self.lock();
        (state.bans.clone(), state.ban_source.clone())
    }

    /// The bans of the current and the previous cluster, which a recovery from a backup must
    /// preserve.
    #[must_use]
    pub fn remembered_bans(&self) -> BTreeSet<Ban> {
        let state = self.lock();
        &state.bans | &state.previous_bans
    }

    /// Whether this ban is in effect.
    #[must_use]
    pub fn has_ban(&self, ban: &Ban) -> bool {
        self.lock().bans.contains(ban)
    }

    /// Records a locally verified key. Only expired or unconfirmed entries are evicted.
    ///
    /// # Errors
    /// The token has already been used here.
    pub fn record(&self, key: KeyId, owner: Owner, token: Option<Ticket>) -> Result<(), Refusal> {
        let mut state = self.lock();
        let at = now();
        if let Some(token) = &token {
            state.tokens.check("token", token)?;
            state.tokens.mark_used(token.clone());
        }
        state.entries.retain(|_, entry| entry.verified.is_valid(at));
        let is_unconfirmed_sibling = |entry: &Entry| {
            entry.confirmed.is_none() && entry.verified.owner.origin() == owner.origin()
        };
        let siblings = state.entries.iter().filter(|(_, entry)| is_unconfirmed_sibling(entry));
        let limit = if owner.host().is_some() { 1 } else { MAX_UNCONFIRMED };
        if limit <= siblings.clone().count()
            && let Some((&oldest, _)) = siblings.min_by_key(|(_, entry)| entry.verified.at)
        {
            state.entries.remove(&oldest);
        }
        state
            .entries
            .insert(key, Entry { verified: Verified { owner, at }, token, confirmed: None });
        drop(state);
        self.save();
        Ok(())
    }

    /// Removes a key that the fleet rejected.
    pub fn forget(&self, key: KeyId) {
        let was_known = self.lock().entries.remove(&key).is_some();
        if was_known {
            self.save();
        }
    }

    /// Applies an excerpt of the keyring. `was_requested` tells which keys the excerpt was meant to
    /// cover. Such a key counts as revoked if the excerpt lacks it.
    pub fn merge(&self, excerpt: &KeyringExcerpt, was_requested: impl Fn(&KeyId) -> bool) {
        let has_changed = self.lock().merge(excerpt, was_requested, now());
        if has_changed {
            self.save();
        }
    }

    fn save(&self) {
        let _writing = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        let text = serde_json::to_vec(&*self.lock()).map_err(io::Error::from);
        // The keyring is fetched again after a restart, so a failed write need not reject the
        // caller.
        if let Err(error) =
            text.and_then(|text| atomicfile::replace(&self.file, &text, atomicfile::PUBLIC))
        {
            tracing::warn!(%error, file = %self.file.display(), "failed to save known keys and bans");
        }
    }

    fn lock(&self) -> MutexGuard<'_, BookState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl BookState {
    /// Returns whether the book needs saving.
    fn merge(
        &mut self,
        excerpt: &KeyringExcerpt,
        was_requested: impl Fn(&KeyId) -> bool,
        now: WallTime,
    ) -> bool {
        if self.cluster.as_ref() != Some(&excerpt.cluster) {
            // Revisions from different clusters are not comparable.
            (self.cluster, self.revision) = (Some(excerpt.cluster.clone()), Revision(0));
            self.previous_bans = self.bans.clone();
            self.entries
                .values_mut()
                .filter_map(|entry| entry.confirmed.as_mut())
                .for_each(|at| *at = Revision(0));
        }
        let before = (self.entries.len(), self.tls_only);
        // An excerpt from a lagging member must not revoke a key that a later revision confirmed.
        let is_revoked = |entry: &Entry| match entry.confirmed {
            Some(at) => at <= excerpt.revision,
            None if entry.verified.owner.host().is_none() => !entry.verified.is_valid(now),
            None => {
                !excerpt.keys.is_empty()
                    && now.0.abs_diff(entry.verified.at.0) > CONFIRMATION_GRACE_MS
            }
        };
        self.entries.retain(|key, entry| {
            excerpt.keys.contains_key(key) || !was_requested(key) || !is_revoked(entry)
        });
        let mut has_changed = false;
        if self.revision <= excerpt.revision {
            (self.revision, self.tls_only) = (excerpt.revision, excerpt.tls_only);
            if !excerpt.awaits_bans {
                has_changed = self.merge_bans(excerpt);
            }
        }
        has_changed |= before != (self.entries.len(), self.tls_only);
        for (key, verified) in excerpt.keys.iter().filter(|(_, verified)| verified.is_valid(now)) {
            let is_outdated = |entry: &Entry| {
                entry
                    .confirmed
                    .is_none_or(|at| at < excerpt.revision && entry.verified != *verified)
            };
            if self.entries.get(key).is_none_or(is_outdated) {
                let confirmed = Some(excerpt.revision);
                self.entries
                    .insert(*key, Entry { verified: verified.clone(), token: None, confirmed });
                has_changed = true;
            }
        }
        has_changed
    }

    /// Returns whether the book needs saving.
    fn merge_bans(&mut self, excerpt: &KeyringExcerpt) -> bool {
        let KeyringExcerpt { cluster, revision, bans, voters, .. } = excerpt;
        let is_new_cluster = self.ban_source.cluster.as_ref() != Some(cluster);
        let has_changed = is_new_cluster || self.bans != *bans || self.ban_source.voters != *voters;
        if is_new_cluster {
            for ban in self.bans.difference(bans) {
                tracing::warn!(%ban, "this cluster lacks a ban that this host knew; it no longer applies");
            }
        }

        self.bans.clone_from(bans);
        self.previous_bans.retain(|ban| !bans.contains(ban));
        self.ban_source = BanSource {
            cluster: Some(cluster.clone()),
            revision: *revision,
            voters: voters.clone(),
        };
        has_changed
    }
}

/// Converts to the Unix milliseconds used by keys and signed calls.
#[must_use]
pub fn wall_time(time: SystemTime) -> WallTime {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    WallTime(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

fn now() -> WallTime {
    wall_time(SystemTime::now())
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use model::key::USER_KEY_TTL_MS;

    use super::*;

    const HOST_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));
    const OTHER_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2));
    const ONE: KeyId = KeyId([1; 32]);
    const TWO: KeyId = KeyId([2; 32]);

    fn host() -> Owner {
        Owner::Host { host: "i-1".parse().unwrap(), address: HOST_IP }
    }

    fn excerpt(cluster: &str, revision: u64, keys: &[KeyId]) -> KeyringExcerpt {
        let keys =
            keys.iter().map(|key| (*key, Verified { owner: host(), at: WallTime(1) })).collect();
        KeyringExcerpt {
            cluster: cluster.parse().unwrap(),
            revision: Revision(revision),
            keys,
            tls_only: false,
            bans: BTreeSet::new(),
            awaits_bans: false,
            voters: BTreeSet::new(),
        }
    }

    #[test]
    fn keys_are_limited_by_address_ttl_and_token_reuse() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("keys.json");
        let job = || Owner::Token { issuer: "ci".into(), claims: BTreeMap::new() };
        let token = || Some(Ticket { expires_at: WallTime(9), nonce: "1".into() });
        let book = Book::open(&file, "prod");
        book.record(ONE, host(), None).unwrap();
        book.record(TWO, job(), token()).unwrap();

        let book = Book::open(&file, "prod");
        assert!(book.get(ONE, HOST_IP).is_some() && book.get(ONE, OTHER_IP).is_none());
        assert!(book.get(TWO, OTHER_IP).is_some());
        assert!(book.record(KeyId([3; 32]), job(), token()).is_err());
        book.lock().entries.values_mut().for_each(|entry| entry.verified.at.0 -= USER_KEY_TTL_MS);
        assert!(book.get(ONE, HOST_IP).is_some() && book.get(TWO, HOST_IP).is_none());
        assert!(Book::open(&file, "staging").get(ONE, HOST_IP).is_none());
    }

    #[test]
    fn ban_survives_restart_and_stale_excerpt() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("keys.json");
        let ban = Ban::Key(ONE);
        Book::open(&file, "prod")
            .merge(&KeyringExcerpt { bans: [ban.clone()].into(), ..excerpt("c1", 9, &[]) }, |_| {
                true
            });
        let book = Book::open(&file, "prod");
        book.merge(&excerpt("c1", 8, &[]), |_| true);
        assert!(book.has_ban(&ban));
        book.merge(&excerpt("c1", 10, &[]), |_| true);
        assert!(!book.has_ban(&ban));
        book.merge(
            &KeyringExcerpt { bans: [ban.clone()].into(), ..excerpt("c1", 11, &[]) },
            |_| true,
        );
        book.merge(&excerpt("c2", 1, &[]), |_| true);
        assert_eq!(
            Book::open(&file, "prod").remembered_bans(),
            [ban].into(),
            "an empty cluster does not erase it"
        );
    }

    #[test]
    fn ban_applies_while_a_new_cluster_awaits_bans() {
        let dir = tempfile::tempdir().unwrap();
        let book = Book::open(&dir.path().join("keys.json"), "prod");
        let ban = Ban::Key(ONE);
        book.merge(&KeyringExcerpt { bans: [ban.clone()].into(), ..excerpt("c1", 9, &[]) }, |_| {
            true
        });

        book.merge(&KeyringExcerpt { awaits_bans: true, ..excerpt("c2", 1, &[]) }, |_| true);
        assert!(book.has_ban(&ban));
        assert_eq!(book.bans_with_source().1.revision, Revision(9));

        book.merge(&excerpt("c2", 5, &[]), |_| true);
        assert!(!book.has_ban(&ban));
    }

    #[test]
    fn fleet_state_overrides_local_keys() {
        let dir = tempfile::tempdir().unwrap();
        let book = Book::open(&dir.path().join("keys.json"), "prod");
        let known = || [ONE, TWO].map(|key| book.get(key, HOST_IP).is_some());
        book.merge(&excerpt("c1", 9, &[ONE]), |_| true);
        book.record(TWO, host(), None).unwrap();
        book.merge(&excerpt("c1", 8, &[]), |_| true);
        book.merge(&excerpt("c1", 10, &[]), |_| false);
        assert_eq!(known(), [true, true], "the first key must not be revoked yet");
        book.lock().merge(
            &excerpt("c1", 10, &[ONE]),
            |_| true,
            WallTime(now().0 + 2 * CONFIRMATION_GRACE_MS),
        );
        assert_eq!(known(), [true, false]);
        book.merge(&excerpt("r1", 1, &[]), |_| true);
        assert_eq!(known(), [false, false]);
    }
}
