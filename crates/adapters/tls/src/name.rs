//! What a certificate says of whoever has it.

use std::{fmt, str::FromStr};

use model::HostId;

/// Host or person. A CI job is a person.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Kind {
    /// The agent of a host.
    Host,
    /// Somebody who asks agents.
    Person,
}

impl Kind {
    const ALL: [Self; 2] = [Self::Host, Self::Person];

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Host => "host",
            Self::Person => "person",
        }
    }
}

/// A name in a certificate: `spiffe://FLEET/host/h1` or `spiffe://FLEET/person/ann`, or as a name of DNS `h1.host.FLEET` or `ann.person.FLEET`.
///
/// Those whose `FLEET` is the same belong together, so nobody has to write down which certificates are the fleet's: each has one to compare with.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Name {
    /// The fleet, as this name has it.
    pub fleet: String,
    /// Host or person.
    pub kind: Kind,
    /// The host's or the person's own name.
    pub own: String,
}

impl Name {
    /// The host, if it is one.
    #[must_use]
    pub fn host(&self) -> Option<HostId> {
        if self.kind == Kind::Host { self.own.parse().ok() } else { None }
    }

    /// A URI of SPIFFE. The fleet is all that stands before the kind, so that it may have a path below a trust domain that others use as well.
    pub(crate) fn of_uri(text: &str) -> Option<Self> {
        let (before, own) = text.strip_prefix("spiffe://")?.rsplit_once('/')?;
        Kind::ALL.into_iter().find_map(|kind| {
            let fleet = before.strip_suffix(kind.as_str())?.strip_suffix('/')?;
            Self::whole(&format!("spiffe://{fleet}"), kind, own)
        })
    }

    /// A name of DNS.
    pub(crate) fn of_dns(text: &str) -> Option<Self> {
        Kind::ALL.into_iter().find_map(|kind| {
            let (own, fleet) = text.split_once(&format!(".{}.", kind.as_str()))?;
            Self::whole(fleet, kind, own)
        })
    }

    /// People's names follow the rules of hosts' names.
    fn whole(fleet: &str, kind: Kind, own: &str) -> Option<Self> {
        let is_fit = !fleet.ends_with('/') && !fleet.is_empty() && own.parse::<HostId>().is_ok();
        is_fit.then(|| Self { fleet: fleet.to_owned(), kind, own: own.to_owned() })
    }
}

/// A fleet's name as people type it.
pub(crate) fn bare(fleet: &str) -> &str {
    fleet.strip_prefix("spiffe://").unwrap_or(fleet)
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { fleet, kind, own } = self;
        let kind = kind.as_str();
        if fleet.starts_with("spiffe://") {
            write!(f, "{fleet}/{kind}/{own}")
        } else {
            write!(f, "{own}.{kind}.{fleet}")
        }
    }
}

/// Text that is no name of a host or a person.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not of the form spiffe://FLEET/host/NAME or spiffe://FLEET/person/NAME")]
pub struct InvalidName(String);

impl FromStr for Name {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, InvalidName> {
        Self::of_uri(text).or_else(|| Self::of_dns(text)).ok_or_else(|| InvalidName(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_as_they_are_written() {
        for (text, fleet, kind, own) in [
            ("spiffe://prod/host/h1", "spiffe://prod", Kind::Host, "h1"),
            ("spiffe://prod/person/ann", "spiffe://prod", Kind::Person, "ann"),
            (
                "spiffe://example.org/deploy/prod/host/i-0abc",
                "spiffe://example.org/deploy/prod",
                Kind::Host,
                "i-0abc",
            ),
            ("h1.host.prod.internal", "prod.internal", Kind::Host, "h1"),
            ("ann.smith.person.prod", "prod", Kind::Person, "ann.smith"),
        ] {
            let name: Name = text.parse().unwrap();
            assert_eq!((name.fleet.as_str(), name.kind, name.own.as_str()), (fleet, kind, own), "{text}");
            assert_eq!(name.to_string(), text);
        }
    }

    #[test]
    fn what_names_nobody_is_no_name() {
        for text in [
            "",
            "h1",
            "h1.prod.internal",
            "spiffe://prod/h1",
            "spiffe://prod/host/",
            "spiffe:///host/h1",
            "spiffe://prod//host/h1",
            "spiffe://prod/host/a b",
            "https://prod/host/h1",
            "*.host.prod",
            "host.prod",
        ] {
            assert!(text.parse::<Name>().is_err(), "{text:?}");
        }
    }
}
