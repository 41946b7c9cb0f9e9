//! Caches the keys that a leader has verified, so that STS is called once per key and a running
//! fleet does not depend on STS.
//!
//! Guarantees: only an enrolled host's current key can authorize its replacement. The key is
//! revoked when the host departs.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::bans::Bans;
use crate::{
    HostId,
    fleet::{
        EventKind, Evidence, Fleet, Operator, Refusal, Rejection, Reply, Ticket, Tickets,
        context::EventWriter, since,
    },
    key::{KeyId, Owner, Verified},
};

/// The key limit per role, user or issuer. A caller that exceeds it evicts only its own keys.
const MAX_KEYS_PER_ORIGIN: usize = 128;
/// The key limit for all people and CI jobs together.
const MAX_CLIENT_KEYS: usize = 2048;

/// The fleet's trusted keys and bans.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Keyring {
    /// The verified owner of each key.
    pub keys: BTreeMap<KeyId, Verified>,
    /// Hosts for which a refused second key has already been reported in an event.
    pub contested: BTreeSet<HostId>,
    /// An admin has disabled plaintext. Overrides `transport.insecure`.
    pub tls_only: bool,
    /// People, hosts and keys that every agent refuses.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(super) bans: Bans,
    tokens: Tickets,
}

/// A keyring update, proposed by the leader.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyChange {
    /// The key's owner has proven its identity.
    Trust {
        key: KeyId,
        verified: Verified,
        /// The ticket of the token used as proof.
        token: Option<Ticket>,
    },
    /// A host's key has signed its successor. The host keeps only these two keys, which may be the
    /// same.
    Renew { old: KeyId, new: KeyId },
    /// A second key presented a valid proof for a host that already has one.
    Contest {
        host: HostId,
        /// The key that was refused.
        key: KeyId,
    },
}

impl Keyring {
    pub(in crate::fleet) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The keys of a host: two while it renews its key.
    pub fn host_keys<'a>(&'a self, host: &'a HostId) -> impl Iterator<Item = KeyId> + 'a {
        self.keys
            .iter()
            .filter(move |(_, entry)| entry.owner.host() == Some(host))
            .map(|(key, _)| *key)
    }

    pub(in crate::fleet) fn revoke_host(&mut self, host: &HostId) {
        self.keys.retain(|_, entry| entry.owner.host() != Some(host));
        self.contested.remove(host);
    }

    /// Keys are verified again after a restore.
    pub(in crate::fleet) fn merge(&mut self, adopted: &Self) {
        let Self { keys: _, contested: _, tls_only: _, bans, tokens: _ } = self;
        bans.merge(&adopted.bans);
    }

    fn evict_if_full(&mut self, limit: usize, in_scope: impl Fn(&Owner) -> bool) {
        let keys = self.keys.iter().filter(|(_, entry)| in_scope(&entry.owner));
        if limit <= keys.clone().count()
            && let Some((&oldest, _)) = keys.min_by_key(|(_, entry)| entry.at)
        {
            self.keys.remove(&oldest);
        }
    }
}

impl Fleet {
    /// Whether all agents support the keyring and signed calls.
    #[must_use]
    pub fn supports_keyring(&self) -> bool {
        self.level >= since::KEYRING
    }

    /// Forces every key to be verified again, because a backup may contain keys that have since
    /// been revoked.
    pub fn forget_keys(&mut self) {
        let keyring = Arc::make_mut(&mut self.keyring);
        keyring.keys.clear();
        keyring.contested.clear();
    }

    /// Checks that the key may be registered for this owner.
    ///
    /// # Errors
    /// The key has another owner, the token was already used, or the host is terminated or already
    /// has a key.
    pub fn check_key(
        &self,
        key: KeyId,
        verified: &Verified,
        token: Option<&Ticket>,
    ) -> Result<(), Refusal> {
        let Verified { owner, at } = verified;
        let existing = self
            .keyring
            .keys
            .get(&key)
            .filter(|existing| existing.is_valid(*at))
            .map(|existing| &existing.owner);
        // A proof can name any key, and the forwarding agent may lie about who presented it.
        if existing.is_some_and(|existing| existing.origin() != owner.origin()) {
            return Err(Rejection::KeyHasOwner { key }.into());
        }
        token.map_or(Ok(()), |token| self.keyring.tokens.check("token", token))?;
        let Some(host) = owner.host() else { return Ok(()) };
        match self.hosts.get(host).map(|record| &record.departed) {
            Some(Some(Evidence::Terminated)) => Err(Refusal::Terminated { host: host.clone() }),
            Some(None) if existing.is_none() && self.keyring.host_keys(host).next().is_some() => {
                Err(Refusal::SecondKey { host: host.clone() })
            }
            // Allow a second key if the host is not enrolled, because `hosts remove` cannot revoke
            // such a host's key.
            _ => Ok(()),
        }
    }

    pub(in crate::fleet) fn change_key(
        &mut self,
        change: &KeyChange,
        writer: &mut EventWriter,
    ) -> Result<Reply, Refusal> {
        self.check_supports_keyring()?;
        match change {
            KeyChange::Trust { key, verified, token } => {
                self.check_key(*key, verified, token.as_ref())?;
                self.trust(*key, verified, token.as_ref());
            }
            KeyChange::Renew { old, new } => self.renew(*old, *new)?,
            KeyChange::Contest { host, key } => {
                if Arc::make_mut(&mut self.keyring).contested.insert(host.clone()) {
                    writer.emit(None, None, Some(host), EventKind::SecondKey { key: *key });
                }
            }
        }
        Ok(Reply::Done)
    }

    fn trust(&mut self, key: KeyId, verified: &Verified, token: Option<&Ticket>) {
        let keyring = Arc::make_mut(&mut self.keyring);
        let is_present =
            |host| self.hosts.get(&host).is_some_and(|record| record.departed.is_none());
        keyring.keys.retain(|_, entry| {
            entry.is_recent(verified.at) || entry.owner.host().cloned().is_some_and(is_present)
        });
        match verified.owner.host() {
            _ if keyring.keys.contains_key(&key) => (),
            Some(host) => keyring.revoke_host(host),
            None => {
                keyring.evict_if_full(MAX_KEYS_PER_ORIGIN, |owner| {
                    owner.origin() == verified.owner.origin()
                });
                keyring.evict_if_full(MAX_CLIENT_KEYS, |owner| owner.host().is_none());
            }
        }
        keyring.keys.insert(key, verified.clone());
        if let Some(token) = token {
            keyring.tokens.mark_used(token.clone());
        }
    }

    fn renew(&mut self, old: KeyId, new: KeyId) -> Result<(), Refusal> {
        let refused = || Refusal::Rejected(Rejection::KeyNotRenewable { old, new });
        let entry = self.keyring.keys.get(&old).cloned().ok_or_else(refused)?;
        let is_free = self.keyring.keys.get(&new).is_none_or(|other| other.owner == entry.owner);
        let host = entry.owner.host().filter(|_| is_free).ok_or_else(refused)?;
        let keyring = Arc::make_mut(&mut self.keyring);
        keyring.revoke_host(host);
        keyring.keys.extend([(old, entry.clone()), (new, entry)]);
        Ok(())
    }

    pub(in crate::fleet) fn require_tls(
        &mut self,
        required: bool,
        by: &Operator,
        writer: &mut EventWriter,
    ) -> Result<Reply, Refusal> {
        self.check_supports_keyring()?;
        if self.keyring.tls_only != required {
            Arc::make_mut(&mut self.keyring).tls_only = required;
            let action = if required { "require TLS" } else { "allow plaintext again" }.into();
            writer.emit(
                None,
                None,
                None,
                EventKind::OperatorAction { action, by: self.stored_operator(by) },
            );
        }
        Ok(Reply::Done)
    }

    /// Checks that all agents can read keyring commands.
    ///
    /// # Errors
    /// The fleet level is below 2.
    pub fn check_supports_keyring(&self) -> Result<(), Refusal> {
        let why = "not all agents are of a release with TLS; `deployinator cluster show` names their levels";
        if self.supports_keyring() { Ok(()) } else { Err(Refusal::NotNow(why.into())) }
    }
}
