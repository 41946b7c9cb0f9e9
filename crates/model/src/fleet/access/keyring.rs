//! The keys that a leader has verified, so that STS is asked once for each key, and a running fleet does not need it.
//!
//! Promise: an enrolled host's key is replaced only on the word of that key, and ends when the host departs.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use crate::{
    HostId,
    fleet::{
        Ban, Banned, EventKind, Evidence, Fleet, Operator, Refusal, Reply, Ticket, Tickets,
        context::EventWriter,
    },
    key::{KeyId, Owner, Verified},
};

/// The level from which on the fleet has a keyring, and calls through another agent are signed.
const KNOWS_KEYS: u32 = 2;
/// Keys of one role, user or issuer. A caller who makes more pushes out no other one's.
const KEPT_OF_EACH: usize = 128;
/// Keys of all people and CI jobs.
const KEPT_OF_ALL: usize = 2048;

/// Whom the fleet trusts.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Keyring {
    /// Whose key is whose.
    pub keys: BTreeMap<KeyId, Verified>,
    /// Hosts for which a second key was refused, and shown in the events.
    pub contested: BTreeSet<HostId>,
    /// An admin has ended plaintext, whatever `transport.insecure` says.
    pub tls_only: bool,
    /// People, hosts and keys that every agent refuses.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub bans: BTreeMap<Ban, Banned>,
    tokens: Tickets,
}

/// What the leader has found out about a key.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyChange {
    /// Its owner has proven who it is.
    Trust {
        /// The key.
        key: KeyId,
        /// Whose it is.
        verified: Verified,
        /// The token that proved it.
        token: Option<Ticket>,
    },
    /// A host's key has signed its successor. The host has these two from now on; one, if they are the same.
    Renew {
        /// The key that signed.
        old: KeyId,
        /// The key that was signed.
        new: KeyId,
    },
    /// Another key came with a valid proof for a host that has one.
    Contest {
        /// The host.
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
    pub fn of<'a>(&'a self, host: &'a HostId) -> impl Iterator<Item = KeyId> + 'a {
        self.keys.iter().filter(move |(_, known)| known.owner.host() == Some(host)).map(|(key, _)| *key)
    }

    pub(in crate::fleet) fn end(&mut self, host: &HostId) {
        self.keys.retain(|_, known| known.owner.host() != Some(host));
        self.contested.remove(host);
    }

    fn make_room(&mut self, limit: usize, among: impl Fn(&Owner) -> bool) {
        let keys = self.keys.iter().filter(|(_, known)| among(&known.owner));
        if limit <= keys.clone().count()
            && let Some((&oldest, _)) = keys.min_by_key(|(_, known)| known.at)
        {
            self.keys.remove(&oldest);
        }
    }
}

impl Fleet {
    /// Whether all agents know of the keyring, and of signed calls.
    #[must_use]
    pub fn knows_keys(&self) -> bool {
        KNOWS_KEYS <= self.level
    }

    /// Has every key verified anew: a backup may hold some that were ended since.
    pub fn forget_keys(&mut self) {
        let keyring = Arc::make_mut(&mut self.keyring);
        keyring.keys.clear();
        keyring.contested.clear();
    }

    /// Whether this owner can have this key.
    ///
    /// # Errors
    /// Why not.
    pub fn check_key(&self, key: KeyId, verified: &Verified, token: Option<&Ticket>) -> Result<(), Refusal> {
        let Verified { owner, at } = verified;
        let known = self.keyring.keys.get(&key).filter(|known| known.counts(*at)).map(|known| &known.owner);
        // A proof can name any key, and the agent that passes it on may lie about who has shown it.
        if known.is_some_and(|known| known.origin() != owner.origin()) {
            return Err(Refusal::NotAllowed(format!("the key {key} has another owner")));
        }
        token.map_or(Ok(()), |token| self.keyring.tokens.check("token", token))?;
        let Some(host) = owner.host() else { return Ok(()) };
        match self.hosts.get(host).map(|record| &record.departed) {
            Some(Some(Evidence::Terminated)) => Err(Refusal::Terminated { host: host.clone() }),
            Some(None) if known.is_none() && self.keyring.of(host).next().is_some() => {
                Err(Refusal::SecondKey { host: host.clone() })
            }
            // Before a host has enrolled, `hosts remove` could not take its key away.
            _ => Ok(()),
        }
    }

    pub(in crate::fleet) fn change_key(
        &mut self,
        change: &KeyChange,
        writer: &mut EventWriter,
    ) -> Result<Reply, Refusal> {
        self.check_knows_keys()?;
        match change {
            KeyChange::Trust { key, verified, token } => {
                self.check_key(*key, verified, token.as_ref())?;
                self.trust(*key, verified, token.as_ref());
            }
            KeyChange::Renew { old, new } => self.renew(*old, *new)?,
            KeyChange::Contest { host, key } => {
                if Arc::make_mut(&mut self.keyring).contested.insert(host.clone()) {
                    writer.note(None, None, Some(host), EventKind::SecondKey { key: *key });
                }
            }
        }
        Ok(Reply::Done)
    }

    fn trust(&mut self, key: KeyId, verified: &Verified, token: Option<&Ticket>) {
        let keyring = Arc::make_mut(&mut self.keyring);
        let is_present = |host| self.hosts.get(&host).is_some_and(|record| record.departed.is_none());
        keyring.keys.retain(|_, known| {
            known.is_recent(verified.at) || known.owner.host().cloned().is_some_and(is_present)
        });
        match verified.owner.host() {
            _ if keyring.keys.contains_key(&key) => (),
            Some(host) => keyring.end(host),
            None => {
                keyring.make_room(KEPT_OF_EACH, |owner| owner.origin() == verified.owner.origin());
                keyring.make_room(KEPT_OF_ALL, |owner| owner.host().is_none());
            }
        }
        keyring.keys.insert(key, verified.clone());
        if let Some(token) = token {
            keyring.tokens.take(token.clone());
        }
    }

    fn renew(&mut self, old: KeyId, new: KeyId) -> Result<(), Refusal> {
        let refused =
            || Refusal::NotAllowed(format!("the key {old} is no host's, or {new} has another owner"));
        let known = self.keyring.keys.get(&old).cloned().ok_or_else(refused)?;
        let is_free = self.keyring.keys.get(&new).is_none_or(|other| other.owner == known.owner);
        let host = known.owner.host().filter(|_| is_free).ok_or_else(refused)?;
        let keyring = Arc::make_mut(&mut self.keyring);
        keyring.end(host);
        keyring.keys.extend([(old, known.clone()), (new, known)]);
        Ok(())
    }

    pub(in crate::fleet) fn require_tls(
        &mut self,
        required: bool,
        by: &Operator,
        writer: &mut EventWriter,
    ) -> Result<Reply, Refusal> {
        self.check_knows_keys()?;
        if self.keyring.tls_only != required {
            Arc::make_mut(&mut self.keyring).tls_only = required;
            let what = if required { "require TLS" } else { "allow plaintext again" }.into();
            writer.note(None, None, None, EventKind::Asked { what, by: self.recorded(by) });
        }
        Ok(Reply::Done)
    }

    /// Refuses what an agent of the first release could not read in the log.
    ///
    /// # Errors
    /// One may be in the fleet.
    pub fn check_knows_keys(&self) -> Result<(), Refusal> {
        let why = "not all agents are of a release with TLS; `deployinator cluster show` names their levels";
        if self.knows_keys() { Ok(()) } else { Err(Refusal::NotNow(why.into())) }
    }
}
