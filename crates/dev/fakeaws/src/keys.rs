//! Access keys: whose they are, and until when they are good.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    cloud::{Now, hex},
    refusal::Refusal,
    wire::{AccessKey, Credentials},
};

/// The keys that were handed out, by the metadata service and by the control door.
#[derive(Debug, Default)]
pub(crate) struct Keys {
    mode: Credentials,
    known: BTreeMap<String, Key>,
    /// How often a role was made again, by account and name.
    remade: BTreeMap<(String, String), u32>,
    numbers: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Key {
    pub(crate) id: String,
    /// Who calls with it, as calls are counted: an instance, or else the key itself.
    pub(crate) caller: String,
    pub(crate) owner: Owner,
    /// What AWS knows the user or the role by, whatever has its name later.
    principal: String,
    pub(crate) issued: Now,
    pub(crate) expires: Now,
}

/// A user, or a session of a role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) account: String,
    pub(crate) role: Option<String>,
    /// Of the user or of the session. A session of an instance has the instance's id.
    pub(crate) name: String,
}

impl Owner {
    /// Refuses what AWS would not have made.
    pub(crate) fn check(&self) -> Result<(), Refusal> {
        let is_name = |name: &String| {
            let mut letters = name.chars();
            (2..=64).contains(&name.len())
                && letters.all(|letter| letter.is_ascii_alphanumeric() || "_+=,.@-".contains(letter))
        };
        if !is_name(&self.name) || !self.role.as_ref().is_none_or(is_name) {
            return Err(Refusal::validation("a name has 2 to 64 letters, digits and _+=,.@-"));
        }
        if self.account.len() != 12 || !self.account.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(Refusal::validation("the number of an account has 12 digits"));
        }
        Ok(())
    }
}

impl Key {
    /// What requests are signed with. It opens nothing but this stand-in.
    pub(crate) fn secret(&self) -> String {
        format!("not-a-secret-{}", hex(self.id.as_bytes(), 10))
    }

    /// What goes with each request of a session.
    pub(crate) fn token(&self) -> Option<String> {
        self.owner.role.as_ref().map(|_| format!("session-of-{}", self.id))
    }

    pub(crate) fn arn(&self) -> String {
        let Owner { account, role, name } = &self.owner;
        match role {
            Some(role) => format!("arn:aws:sts::{account}:assumed-role/{role}/{name}"),
            None => format!("arn:aws:iam::{account}:user/{name}"),
        }
    }

    pub(crate) fn user_id(&self) -> String {
        let session = self.owner.role.as_ref().map(|_| format!(":{}", self.owner.name));
        self.principal.clone() + &session.unwrap_or_default()
    }

    pub(crate) fn view(&self) -> AccessKey {
        AccessKey { id: self.id.clone(), secret: self.secret(), token: self.token() }
    }
}

impl Keys {
    /// What is handed out from now on. Keys of sessions that are out expire, unless good ones are.
    pub(crate) fn set(&mut self, mode: Credentials, now: Now) {
        self.mode = mode;
        if mode != Credentials::Valid {
            for key in self.known.values_mut().filter(|key| key.owner.role.is_some()) {
                key.expires = key.expires.min(now);
            }
        }
    }

    /// The keys of an instance, new ones when the last have lived half of their time; none when none are handed out.
    pub(crate) fn issue(&mut self, owner: &Owner, lifetime: Duration, now: Now) -> Option<Key> {
        if self.mode == Credentials::Missing {
            return None;
        }
        let fresh = |key: &&Key| {
            key.caller == owner.name
                && key.owner == *owner
                && !self.is_gone(key)
                && now + lifetime / 2 < key.expires
        };
        if let Some(key) = self.known.values().find(fresh) {
            return Some(key.clone());
        }
        let lifetime = if self.mode == Credentials::Expired { Duration::ZERO } else { lifetime };
        Some(self.add(owner.clone(), Some(owner.name.clone()), now, now + lifetime))
    }

    /// A new key, of whomever. That of a user does not expire.
    pub(crate) fn make(&mut self, owner: Owner, lifetime: Duration, now: Now) -> Key {
        let expires = if owner.role.is_some() { now + lifetime } else { Now::MAX };
        self.add(owner, None, now, expires)
    }

    fn add(&mut self, owner: Owner, caller: Option<String>, issued: Now, expires: Now) -> Key {
        self.numbers += 1;
        let kind = if owner.role.is_some() { "ASIA" } else { "AKIA" };
        let id = format!("{kind}{}", digits(&format!("{} {}", owner.name, self.numbers), 16));
        let caller = caller.unwrap_or_else(|| id.clone());
        let principal = self.principal(&owner);
        let key = Key { id, caller, owner, principal, issued, expires };
        self.known.insert(key.id.clone(), key.clone());
        key
    }

    /// The key with this id, if it was handed out.
    pub(crate) fn get(&self, id: &str) -> Option<&Key> {
        self.known.get(id)
    }

    /// Deletes a role, and makes another one with its name.
    pub(crate) fn remake(&mut self, account: &str, role: &str) {
        *self.remade.entry((account.to_owned(), role.to_owned())).or_default() += 1;
    }

    /// Whether the role that a key is of is another one by now.
    pub(crate) fn is_gone(&self, key: &Key) -> bool {
        key.principal != self.principal(&key.owner)
    }

    fn principal(&self, Owner { account, role, name }: &Owner) -> String {
        let Some(role) = role else { return format!("AIDA{}", digits(&format!("{account} {name}"), 17)) };
        let times = self.remade.get(&(account.clone(), role.clone())).copied().unwrap_or_default();
        format!("AROA{}", digits(&format!("{account} {role} {times}"), 17))
    }
}

/// The part of an id that tells it from others.
fn digits(of: &str, count: usize) -> String {
    hex(of.as_bytes(), count.div_ceil(2))[..count].to_uppercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn host(instance: &str) -> Owner {
        let account = "123456789012".to_owned();
        let name = instance.to_owned();
        Owner { account, role: Some("host".to_owned()), name }
    }

    #[test]
    fn keys_are_renewed_in_time_and_expire_on_demand() {
        let mut keys = Keys::default();
        let first = keys.issue(&host("i-1"), 6 * HOUR, HOUR).unwrap();
        assert_eq!(keys.issue(&host("i-1"), 6 * HOUR, 3 * HOUR), Some(first.clone()));
        assert_ne!(keys.issue(&host("i-1"), 6 * HOUR, 4 * HOUR).unwrap().id, first.id);
        assert_ne!(keys.issue(&host("i-2"), 6 * HOUR, HOUR).unwrap().id, first.id);
        let user = keys.make(Owner { role: None, ..host("ops") }, HOUR, HOUR);
        keys.set(Credentials::Expired, 2 * HOUR);
        assert_eq!(keys.get(&first.id).unwrap().expires, 2 * HOUR);
        assert_eq!(keys.get(&user.id).unwrap().expires, Now::MAX);
        assert_eq!(keys.issue(&host("i-1"), 6 * HOUR, 3 * HOUR).unwrap().expires, 3 * HOUR);
        keys.set(Credentials::Missing, 3 * HOUR);
        assert_eq!(keys.issue(&host("i-1"), 6 * HOUR, 3 * HOUR), None);
        keys.set(Credentials::Valid, 3 * HOUR);
        assert!(keys.issue(&host("i-1"), 6 * HOUR, 3 * HOUR).unwrap().expires > 3 * HOUR);
    }

    #[test]
    fn an_instance_gets_no_key_that_somebody_made_in_its_name() {
        let mut keys = Keys::default();
        let made = keys.make(host("i-1"), 6 * HOUR, HOUR);
        let own = keys.issue(&host("i-1"), 6 * HOUR, HOUR).unwrap();
        assert_ne!(own.id, made.id);
        assert_eq!((own.arn(), own.user_id()), (made.arn(), made.user_id()));
    }

    #[test]
    fn names_and_accounts_are_such_as_aws_takes() {
        let of = |account: &str, role: &str, name: &str| {
            let account = account.to_owned();
            let name = name.to_owned();
            Owner { account, role: Some(role.to_owned()), name }.check().is_ok()
        };
        assert!(of("123456789012", "host", "i-0123456789abcdef0"));
        assert!(of("123456789012", "host", "a.b@c+d=e,f_g-h"));
        for (account, role, name) in [
            ("12345678901", "host", "i-1"),
            ("12345678901x", "host", "i-1"),
            ("123456789012", "ops/host", "i-1"),
            ("123456789012", "host", "i"),
            ("123456789012", "host", "i/1"),
            ("123456789012", "host", "i 1"),
        ] {
            assert!(!of(account, role, name), "{account} {role} {name}");
        }
    }
}
