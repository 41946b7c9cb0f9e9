//! Access keys, with their owners and expiry times.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    api_error::ApiError,
    cloud::{Uptime, hex},
    wire::{AccessKey, Credentials},
};

/// The keys issued by the metadata service and the control API.
#[derive(Debug, Default)]
pub(crate) struct Keys {
    mode: Credentials,
    by_id: BTreeMap<String, Key>,
    /// How often each role was recreated, by account and name.
    recreated: BTreeMap<(String, String), u32>,
    counter: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Key {
    pub(crate) id: String,
    /// The name in call counts: an instance id, or else the key id.
    pub(crate) caller: String,
    pub(crate) owner: Owner,
    /// The unique id of the user or role. A role that is recreated under the same name gets a new
    /// id.
    principal: String,
    pub(crate) issued: Uptime,
    pub(crate) expires: Uptime,
}

/// A user, or a session of a role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) account: String,
    pub(crate) role: Option<String>,
    /// The user or session name. An instance's session is named after the instance id.
    pub(crate) name: String,
}

impl Owner {
    /// Rejects names and account ids that are invalid on AWS.
    pub(crate) fn check(&self) -> Result<(), ApiError> {
        let is_name = |name: &String| {
            let mut letters = name.chars();
            (2..=64).contains(&name.len())
                && letters
                    .all(|letter| letter.is_ascii_alphanumeric() || "_+=,.@-".contains(letter))
        };
        if !is_name(&self.name) || !self.role.as_ref().is_none_or(is_name) {
            return Err(ApiError::validation("a name has 2 to 64 letters, digits and _+=,.@-"));
        }
        if self.account.len() != 12 || !self.account.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(ApiError::validation("the number of an account has 12 digits"));
        }
        Ok(())
    }
}

impl Key {
    /// The signing secret, which is valid only for this fake.
    pub(crate) fn secret(&self) -> String {
        format!("not-a-secret-{}", hex(self.id.as_bytes(), 10))
    }

    /// The session token.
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
    /// Sets the kind of credentials to issue. Any mode but `Valid` also expires existing session
    /// keys.
    pub(crate) fn set(&mut self, mode: Credentials, now: Uptime) {
        self.mode = mode;
        if mode != Credentials::Valid {
            for key in self.by_id.values_mut().filter(|key| key.owner.role.is_some()) {
                key.expires = key.expires.min(now);
            }
        }
    }

    /// An instance's key, renewed after half its lifetime. Returns `None` in the mode `Missing`.
    pub(crate) fn issue(&mut self, owner: &Owner, lifetime: Duration, now: Uptime) -> Option<Key> {
        if self.mode == Credentials::Missing {
            return None;
        }
        let fresh = |key: &&Key| {
            key.caller == owner.name
                && key.owner == *owner
                && !self.is_revoked(key)
                && now + lifetime / 2 < key.expires
        };
        if let Some(key) = self.by_id.values().find(fresh) {
            return Some(key.clone());
        }
        let lifetime = if self.mode == Credentials::Expired { Duration::ZERO } else { lifetime };
        Some(self.add(owner.clone(), Some(owner.name.clone()), now, now + lifetime))
    }

    /// Creates a key. User keys do not expire.
    pub(crate) fn make(&mut self, owner: Owner, lifetime: Duration, now: Uptime) -> Key {
        let expires = if owner.role.is_some() { now + lifetime } else { Uptime::MAX };
        self.add(owner, None, now, expires)
    }

    fn add(
        &mut self,
        owner: Owner,
        caller: Option<String>,
        issued: Uptime,
        expires: Uptime,
    ) -> Key {
        self.counter += 1;
        let kind = if owner.role.is_some() { "ASIA" } else { "AKIA" };
        let id = format!("{kind}{}", id_suffix(&format!("{} {}", owner.name, self.counter), 16));
        let caller = caller.unwrap_or_else(|| id.clone());
        let principal = self.principal(&owner);
        let key = Key { id, caller, owner, principal, issued, expires };
        self.by_id.insert(key.id.clone(), key.clone());
        key
    }

    pub(crate) fn get(&self, id: &str) -> Option<&Key> {
        self.by_id.get(id)
    }

    /// Deletes and recreates a role.
    pub(crate) fn recreate_role(&mut self, account: &str, role: &str) {
        *self.recreated.entry((account.to_owned(), role.to_owned())).or_default() += 1;
    }

    /// Whether the key's role has been recreated since the key was issued.
    pub(crate) fn is_revoked(&self, key: &Key) -> bool {
        key.principal != self.principal(&key.owner)
    }

    fn principal(&self, Owner { account, role, name }: &Owner) -> String {
        let Some(role) = role else {
            return format!("AIDA{}", id_suffix(&format!("{account} {name}"), 17));
        };
        let times =
            self.recreated.get(&(account.clone(), role.clone())).copied().unwrap_or_default();
        format!("AROA{}", id_suffix(&format!("{account} {role} {times}"), 17))
    }
}

/// The unique suffix of an id.
fn id_suffix(seed: &str, count: usize) -> String {
    hex(seed.as_bytes(), count.div_ceil(2))[..count].to_uppercase()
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
    fn keys_are_renewed_and_can_be_expired() {
        let mut keys = Keys::default();
        let first = keys.issue(&host("i-1"), 6 * HOUR, HOUR).unwrap();
        assert_eq!(keys.issue(&host("i-1"), 6 * HOUR, 3 * HOUR), Some(first.clone()));
        assert_ne!(keys.issue(&host("i-1"), 6 * HOUR, 4 * HOUR).unwrap().id, first.id);
        assert_ne!(keys.issue(&host("i-2"), 6 * HOUR, HOUR).unwrap().id, first.id);
        let user = keys.make(Owner { role: None, ..host("ops") }, HOUR, HOUR);
        keys.set(Credentials::Expired, 2 * HOUR);
        assert_eq!(keys.get(&first.id).unwrap().expires, 2 * HOUR);
        assert_eq!(keys.get(&user.id).unwrap().expires, Uptime::MAX);
        assert_eq!(keys.issue(&host("i-1"), 6 * HOUR, 3 * HOUR).unwrap().expires, 3 * HOUR);
        keys.set(Credentials::Missing, 3 * HOUR);
        assert_eq!(keys.issue(&host("i-1"), 6 * HOUR, 3 * HOUR), None);
        keys.set(Credentials::Valid, 3 * HOUR);
        assert!(keys.issue(&host("i-1"), 6 * HOUR, 3 * HOUR).unwrap().expires > 3 * HOUR);
    }

    #[test]
    fn instance_does_not_reuse_a_manually_created_key() {
        let mut keys = Keys::default();
        let manual = keys.make(host("i-1"), 6 * HOUR, HOUR);
        let issued = keys.issue(&host("i-1"), 6 * HOUR, HOUR).unwrap();
        assert_ne!(issued.id, manual.id);
        assert_eq!((issued.arn(), issued.user_id()), (manual.arn(), manual.user_id()));
    }

    #[test]
    fn owner_check_rejects_invalid_names_and_accounts() {
        let is_valid = |account: &str, role: &str, name: &str| {
            let account = account.to_owned();
            let name = name.to_owned();
            Owner { account, role: Some(role.to_owned()), name }.check().is_ok()
        };
        assert!(is_valid("123456789012", "host", "i-0123456789abcdef0"));
        assert!(is_valid("123456789012", "host", "a.b@c+d=e,f_g-h"));
        for (account, role, name) in [
            ("12345678901", "host", "i-1"),
            ("12345678901x", "host", "i-1"),
            ("123456789012", "ops/host", "i-1"),
            ("123456789012", "host", "i"),
            ("123456789012", "host", "i/1"),
            ("123456789012", "host", "i 1"),
        ] {
            assert!(!is_valid(account, role, name), "{account} {role} {name}");
        }
    }
}
