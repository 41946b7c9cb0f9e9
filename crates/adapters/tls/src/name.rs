//! The names of hosts and people in certificates.

use std::{fmt, str::FromStr};

use model::HostId;

/// The type of an identity. CI jobs count as people.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Kind {
    /// The agent of a host.
    Host,
    /// A client of the agents.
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

/// A name in a certificate: `spiffe://FLEET/host/h1` or `spiffe://FLEET/person/ann`, or the DNS
/// form `h1.host.FLEET` or `ann.person.FLEET`.
///
/// Each side compares the peer's `FLEET` with its own, so no list of the fleet's certificates is
/// needed.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Name {
    /// The `FLEET` part. Includes `spiffe://` in the URI form.
    pub fleet: String,
    pub kind: Kind,
    /// The host id or the person's name, such as `h1` or `ann`.
    pub id: String,
}

impl Name {
    /// The host id, if this names a host.
    #[must_use]
    pub fn host(&self) -> Option<HostId> {
        if self.kind == Kind::Host { self.id.parse().ok() } else { None }
    }

    /// Parses a SPIFFE URI. The fleet is everything before the kind, so it may be a path in a
    /// shared trust domain.
    pub(crate) fn from_uri(text: &str) -> Option<Self> {
        let (before, id) = text.strip_prefix("spiffe://")?.rsplit_once('/')?;
        Kind::ALL.into_iter().find_map(|kind| {
            let fleet = before.strip_suffix(kind.as_str())?.strip_suffix('/')?;
            Self::from_parts(&format!("spiffe://{fleet}"), kind, id)
        })
    }

    /// Parses the DNS form.
    pub(crate) fn from_dns(text: &str) -> Option<Self> {
        Kind::ALL.into_iter().find_map(|kind| {
            let (id, fleet) = text.split_once(&format!(".{}.", kind.as_str()))?;
            Self::from_parts(fleet, kind, id)
        })
    }

    /// Validates the parts. People's names follow the same rules as host ids.
    fn from_parts(fleet: &str, kind: Kind, id: &str) -> Option<Self> {
        let is_valid = !fleet.ends_with('/') && !fleet.is_empty() && id.parse::<HostId>().is_ok();
        is_valid.then(|| Self { fleet: fleet.to_owned(), kind, id: id.to_owned() })
    }
}

/// Strips the `spiffe://` prefix from a fleet name.
pub(crate) fn without_scheme(fleet: &str) -> &str {
    fleet.strip_prefix("spiffe://").unwrap_or(fleet)
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { fleet, kind, id } = self;
        let kind = kind.as_str();
        if fleet.starts_with("spiffe://") {
            write!(f, "{fleet}/{kind}/{id}")
        } else {
            write!(f, "{id}.{kind}.{fleet}")
        }
    }
}

/// A failure to parse a [`Name`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not of the form spiffe://FLEET/host/NAME or spiffe://FLEET/person/NAME")]
pub struct InvalidName(String);

impl FromStr for Name {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, InvalidName> {
        Self::from_uri(text)
            .or_else(|| Self::from_dns(text))
            .ok_or_else(|| InvalidName(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_names_round_trip() {
        for (text, fleet, kind, id) in [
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
            assert_eq!(
                (name.fleet.as_str(), name.kind, name.id.as_str()),
                (fleet, kind, id),
                "{text}"
            );
            assert_eq!(name.to_string(), text);
        }
    }

    #[test]
    fn invalid_names_are_rejected() {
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
