//! The list of banned people, hosts and keys. The list only denies access; each host's
//! configuration grants the roles.
//!
//! A ban releases no locks, because the banned host may still be working. The fleet state does not
//! list the Raft voters, so it is the leader that checks that a ban preserves the quorum.

use std::{collections::BTreeMap, fmt, str::FromStr, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    HostId,
    fleet::{
        EventKind, Fleet, Keyring, Operator, Refusal, Rejection, Reply, context::EventWriter,
        since, stored_text,
    },
    ids::InvalidId,
    key::KeyId,
    time::WallTime,
};

/// The list is sent to every host, so it is bounded.
const BANS_LIMIT: usize = 1024;
const NAME_LIMIT_BYTES: usize = 256;

/// The subject of a ban.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Ban {
    /// Every key of a person or CI job, by the name that `whoami` shows.
    Person(String),
    /// Every key of a host.
    Host(HostId),
    Key(KeyId),
}

impl Ban {
    /// A ban of the person with this name.
    ///
    /// # Errors
    /// The name is empty, too long, or has control characters.
    pub fn person(name: &str) -> Result<Self, InvalidId> {
        if (1..=NAME_LIMIT_BYTES).contains(&name.len()) && !name.contains(char::is_control) {
            return Ok(Self::Person(name.to_owned()));
        }
        Err(InvalidId {
            kind: "person",
            value: name.into(),
            problem: "must be one line of 1 to 256 bytes",
        })
    }
}

impl fmt::Display for Ban {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Person(name) => write!(f, "person {name}"),
            Self::Host(host) => write!(f, "host {host}"),
            Self::Key(key) => write!(f, "key {key}"),
        }
    }
}

impl FromStr for Ban {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        match text.split_once(' ') {
            Some(("person", name)) => Self::person(name),
            Some(("host", host)) => host.parse().map(Self::Host),
            Some(("key", key)) => key.parse().map(Self::Key),
            _ => Err(InvalidId {
                kind: "ban",
                value: text.into(),
                problem: "must name a person, host or key",
            }),
        }
    }
}

impl TryFrom<String> for Ban {
    type Error = InvalidId;

    fn try_from(text: String) -> Result<Self, InvalidId> {
        text.parse()
    }
}

impl From<Ban> for String {
    fn from(ban: Ban) -> Self {
        stored_text::ban_text(&ban)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BanRecord {
    pub by: Operator,
    pub at: WallTime,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Bans {
    records: BTreeMap<Ban, BanRecord>,
}

impl Bans {
    /// A restore lifts no ban. Checkpoints have none, because any host could then ban the admins.
    pub(super) fn merge(&mut self, adopted: &Self) {
        let Self { records } = self;
        records.extend(adopted.records.clone());
    }
}

impl Keyring {
    pub fn bans(&self) -> &BTreeMap<Ban, BanRecord> {
        &self.bans.records
    }
}

impl Fleet {
    pub(in crate::fleet) fn ban(
        &mut self,
        ban: &Ban,
        by: &Operator,
        writer: &mut EventWriter,
    ) -> Result<Reply, Refusal> {
        if self.keyring.bans.records.contains_key(ban) {
            return Ok(Reply::Done);
        }
        if self.keyring.bans.records.len() >= BANS_LIMIT {
            return Err(Rejection::TooManyBans { limit: BANS_LIMIT }.into());
        }
        let by = self.stored_operator(by);
        Arc::make_mut(&mut self.keyring)
            .bans
            .records
            .insert(ban.clone(), BanRecord { by: by.clone(), at: writer.at });
        writer.emit(
            None,
            None,
            None,
            EventKind::OperatorAction {
                action: format!("{} banned", stored_text::ban_text(ban)),
                by,
            },
        );
        self.revoke_banned_approvals();
        for name in self
            .services
            .keys()
            .filter(|_| self.level >= since::STRICT_APPROVALS)
            .cloned()
            .collect::<Vec<_>>()
        {
            self.context(&name, writer)?.revoke_held_grants();
        }
        Ok(Reply::Done)
    }

    pub(in crate::fleet) fn lift_ban(
        &mut self,
        ban: &Ban,
        by: &Operator,
        writer: &mut EventWriter,
    ) -> Reply {
        if self.keyring.bans.records.contains_key(ban) {
            Arc::make_mut(&mut self.keyring).bans.records.remove(ban);
            let action = format!("ban of {} lifted", stored_text::ban_text(ban));
            writer.emit(
                None,
                None,
                None,
                EventKind::OperatorAction { action, by: self.stored_operator(by) },
            );
        }
        Reply::Done
    }

    /// Adds bans that were issued after the restored backup was taken.
    pub fn restore_bans(&mut self, bans: impl IntoIterator<Item = Ban>, record: &BanRecord) {
        let Bans { records } = &mut Arc::make_mut(&mut self.keyring).bans;
        for ban in bans {
            records.entry(ban).or_insert_with(|| record.clone());
        }
        self.revoke_banned_approvals();
    }
}
