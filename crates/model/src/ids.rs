//! Newtypes for identifiers. Names are reference-counted, because the state contains many and is
//! cloned often.

use std::{
    fmt,
    str::FromStr,
    sync::{Arc, LazyLock},
};

use serde::{Deserialize, Serialize};

/// An identifier that failed validation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{kind} {value:?}: {problem}")]
pub struct InvalidId {
    /// The kind of identifier, such as "host".
    pub kind: &'static str,
    /// The name as given.
    pub value: String,
    pub problem: &'static str,
}

/// Longest name of a host, service or cluster, in bytes.
pub const NAME_LIMIT_BYTES: usize = 63;

/// The name under which system releases are rolled out.
pub const SYSTEM: &str = "@system";

fn check(kind: &'static str, value: &str) -> Result<(), InvalidId> {
    if (kind, value) == ("service", SYSTEM) {
        return Ok(());
    }
    let problem = if value.is_empty() {
        "must not be empty"
    } else if value.len() > NAME_LIMIT_BYTES {
        "must be at most 63 bytes long"
    } else if matches!(kind, "application" | "job")
        && !value.bytes().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_'))
    {
        "may contain only lower-case letters, digits, `-` and `_`"
    } else if !value.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.')) {
        "may contain only letters, digits, `-`, `_` and `.`"
    } else if !value.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        "must start with a letter or a digit"
    } else {
        return Ok(());
    };
    Err(InvalidId { kind, value: value.to_owned(), problem })
}

macro_rules! name {
    ($(#[$doc:meta])* $type:ident, $kind:literal) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $type(Arc<str>);

        impl $type {
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl TryFrom<String> for $type {
            type Error = InvalidId;
            fn try_from(value: String) -> Result<Self, InvalidId> {
                value.parse()
            }
        }

        impl FromStr for $type {
            type Err = InvalidId;
            fn from_str(value: &str) -> Result<Self, InvalidId> {
                check($kind, value)?;
                Ok(Self(value.into()))
            }
        }

        impl From<$type> for String {
            fn from(name: $type) -> Self {
                name.as_str().to_owned()
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }
    };
}

name! {
    /// One machine of the fleet: its instance id on EC2, a chosen name in a static inventory.
    HostId, "host"
}
name! {
    /// The name of a service.
    ServiceName, "service"
}
name! {
    /// The `name` in a `deployinator.toml`.
    ApplicationName, "application"
}
name! {
    /// The name of a scheduled job.
    JobName, "job"
}
name! {
    /// The id that a cluster gets when it forms. Peers with a different id are refused.
    ClusterId, "cluster"
}

impl ServiceName {
    /// `@system`: the host's whole system, which the fleet rolls like a service.
    #[must_use]
    pub fn system() -> Self {
        static NAME: LazyLock<ServiceName> = LazyLock::new(|| ServiceName(SYSTEM.into()));
        NAME.clone()
    }

    /// Whether this is `@system`.
    #[must_use]
    pub fn is_system(&self) -> bool {
        self.as_str() == SYSTEM
    }
}

/// The index of an applied log entry. It orders all replicated changes.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct Revision(pub u64);

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The epoch of a cluster. `cluster recover` raises it, so that fences from the lost majority are
/// always older. The upper 32 bits are a counter. The lower 32 are random, so that two partitions
/// that are recovered separately issue different fences.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Incarnation(pub u64);

/// The number of random bits in an incarnation.
const NONCE_BITS: u32 = 32;

impl Incarnation {
    /// The counter, which is 1 for a cluster that was never rebuilt.
    #[must_use]
    pub fn counter(self) -> u64 {
        let counted = self.0 >> NONCE_BITS;
        if counted == 0 { self.0 } else { counted }
    }

    /// The next incarnation. The random `nonce` distinguishes it from other successors of this one.
    #[must_use]
    pub fn next(self, nonce: u32) -> Self {
        let counter = self.counter().saturating_add(1).min(u64::MAX >> NONCE_BITS);
        Self(counter << NONCE_BITS | u64::from(nonce))
    }

    /// The random part, which distinguishes incarnations with the same counter.
    #[must_use]
    pub fn nonce(self) -> u32 {
        u32::try_from(self.0 & u64::from(u32::MAX)).unwrap_or(u32::MAX)
    }
}

impl Default for Incarnation {
    fn default() -> Self {
        Self(1)
    }
}

/// The id of a rollout: the revision that created it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RolloutId(pub u64);

impl fmt::Display for RolloutId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "r{}", self.0)
    }
}

impl FromStr for RolloutId {
    type Err = InvalidId;
    fn from_str(value: &str) -> Result<Self, InvalidId> {
        value.strip_prefix('r').unwrap_or(value).parse().map(Self).map_err(|_| InvalidId {
            kind: "rollout",
            value: value.to_owned(),
            problem: "must be a number, such as r12",
        })
    }
}

/// The fencing token of a grant. Fences only increase, and the protected resource rejects older
/// ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Fence {
    /// The cluster's incarnation at the grant.
    pub incarnation: Incarnation,
    /// The revision of the grant.
    pub revision: Revision,
}

impl fmt::Display for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.incarnation.0, self.revision.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_names_are_rejected() {
        for bad in ["", "-a", "a b", "a/b", "ü", &"x".repeat(64)] {
            assert!(bad.parse::<HostId>().is_err(), "{bad:?} was accepted");
            assert!(fails_to_deserialize(bad), "{bad:?} should not deserialize");
        }
        assert_eq!("i-0abc.eu_1".parse::<HostId>().unwrap().as_str(), "i-0abc.eu_1");
    }

    fn fails_to_deserialize(bad: &str) -> bool {
        use serde::de::{IntoDeserializer, value::Error};
        HostId::deserialize(IntoDeserializer::<Error>::into_deserializer(bad.to_owned())).is_err()
    }

    #[test]
    fn fences_order_by_incarnation_first() {
        let old = Fence { incarnation: Incarnation(1), revision: Revision(900) };
        let new = Fence { incarnation: Incarnation(2), revision: Revision(3) };
        assert!(old < new);
    }

    #[test]
    fn next_incarnation_is_newer_for_any_nonce() {
        let first = Incarnation::default();
        let [a, b] = [first.next(7), first.next(u32::MAX)];
        assert!(first < a && a != b && a.counter() == 2 && b.nonce() == u32::MAX);
        assert!(b < a.next(0) && a.next(0).counter() == 3);
        // Legacy incarnations have no random part.
        assert!(Incarnation(9) < Incarnation(9).next(0) && Incarnation(9).next(0).counter() == 10);
        let last = Incarnation(u64::MAX);
        assert_eq!(last.next(3).counter(), last.counter(), "the counter saturates");
    }
}
