//! The roster: the initial member list of a cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::SocketAddr,
    str::FromStr,
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::{Candidate, Listing, choose_voters};
use crate::{ClusterId, HostId};

/// The random id of a state directory. Peers treat a host that lost its disk as a different host,
/// because it has also lost its promises.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct StateUuid(pub u128);

/// A string that is not a valid UUID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("state directory's UUID {0:?}: must be 32 hexadecimal digits, with or without hyphens")]
pub struct InvalidStateUuid(pub String);

impl fmt::Display for StateUuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hex = format!("{:032x}", self.0);
        write!(f, "{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
    }
}

impl FromStr for StateUuid {
    type Err = InvalidStateUuid;
    fn from_str(text: &str) -> Result<Self, InvalidStateUuid> {
        let invalid = || InvalidStateUuid(text.to_owned());
        let hex: String = text.chars().filter(|c| *c != '-').collect();
        if hex.len() != 32 || !hex.bytes().all(|b| b.is_ascii_hexdigit()) {
            return Err(invalid());
        }
        u128::from_str_radix(&hex, 16).map(Self).map_err(|_| invalid())
    }
}

impl TryFrom<String> for StateUuid {
    type Error = InvalidStateUuid;
    fn try_from(text: String) -> Result<Self, InvalidStateUuid> {
        text.parse()
    }
}

impl From<StateUuid> for String {
    fn from(state: StateUuid) -> Self {
        state.to_string()
    }
}

/// A host together with the state directory that holds its promises.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Identity {
    pub host: HostId,
    pub state: StateUuid,
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (state {})", self.host, self.state)
    }
}

/// One host of a roster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RosterMember {
    pub identity: Identity,
    /// The agent's listen address.
    pub address: SocketAddr,
    /// Failure domain, when known.
    pub zone: Option<String>,
    /// Launch order: lower is older.
    pub launched: u64,
    /// Whether the host is a voter in the new cluster.
    pub voter: bool,
}

/// The initial members of a cluster. A roster is immutable; changing the list requires a new roster
/// with a higher round.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Roster {
    /// The new cluster's id, made of the round and the proposer's state UUID. It also identifies
    /// the roster.
    pub cluster: ClusterId,
    /// Higher than every round that the proposer knew of.
    pub round: u64,
    /// The hosts, oldest first. Shared, because the roster is cloned into a request for every
    /// host.
    #[serde(rename = "seats")]
    pub members: Arc<Vec<RosterMember>>,
    /// Known hosts that are omitted, with the reason: excluded by an operator, or unresponsive.
    pub without: BTreeMap<HostId, String>,
}

/// Why a roster is invalid.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, thiserror::Error,
)]
#[serde(rename_all = "snake_case")]
pub enum Malformed {
    #[error("it has no hosts")]
    Empty,
    /// The hosts are duplicated or not in launch order.
    #[error("its hosts are duplicated or not in launch order")]
    Order,
    /// Two hosts share a state directory.
    #[error("two of its hosts have the same state directory")]
    SharedState,
    /// The voters differ from the result of [`choose_voters`].
    #[error("its voters do not match its hosts")]
    Voters,
    /// The cluster id does not match the round and one of the hosts.
    #[error("its cluster id does not match its round and hosts")]
    Cluster,
}

impl Roster {
    /// Builds the roster that `proposer` proposes in `round`. Returns `None` if it would be
    /// [`Malformed`].
    #[must_use]
    pub fn new(
        proposer: StateUuid,
        round: u64,
        hosts: &[(Listing, StateUuid)],
        without: BTreeMap<HostId, String>,
    ) -> Option<Self> {
        let mut members: Vec<RosterMember> = hosts
            .iter()
            .map(|(listing, state)| RosterMember {
                identity: Identity { host: listing.host.clone(), state: *state },
                address: listing.address,
                zone: listing.zone.clone(),
                launched: listing.launched,
                voter: false,
            })
            .collect();
        members.sort_by(|a, b| (a.launched, &a.identity.host).cmp(&(b.launched, &b.identity.host)));
        let voters = initial_voters(&members);
        for member in &mut members {
            member.voter = voters.contains(&member.identity.host);
        }
        let roster = Self {
            cluster: cluster_id(round, proposer)?,
            round,
            members: Arc::new(members),
            without,
        };
        roster.check().is_ok().then_some(roster)
    }

    /// Validates the roster. A host does this before it agrees to a peer's roster.
    ///
    /// # Errors
    /// Returns the first violated rule.
    pub fn check(&self) -> Result<(), Malformed> {
        let mut hosts = BTreeSet::new();
        let mut states = BTreeSet::new();
        let sorted = self
            .members
            .is_sorted_by(|a, b| (a.launched, &a.identity.host) <= (b.launched, &b.identity.host));
        if self.members.is_empty() {
            return Err(Malformed::Empty);
        }
        if !sorted || !self.members.iter().all(|member| hosts.insert(&member.identity.host)) {
            return Err(Malformed::Order);
        }
        if !self.members.iter().all(|member| states.insert(member.identity.state)) {
            return Err(Malformed::SharedState);
        }
        let voters = initial_voters(&self.members);
        if self.members.iter().any(|member| member.voter != voters.contains(&member.identity.host))
        {
            return Err(Malformed::Voters);
        }
        if !states
            .iter()
            .any(|state| cluster_id(self.round, *state).as_ref() == Some(&self.cluster))
        {
            return Err(Malformed::Cluster);
        }
        Ok(())
    }

    /// The entry of a host, if it is in the roster.
    #[must_use]
    pub fn member(&self, host: &HostId) -> Option<&RosterMember> {
        self.members.iter().find(|member| &member.identity.host == host)
    }

    /// The roster's hosts as inventory entries.
    pub(super) fn listings(&self) -> impl Iterator<Item = Listing> {
        self.members.iter().map(|member| Listing {
            host: member.identity.host.clone(),
            address: member.address,
            zone: member.zone.clone(),
            launched: member.launched,
            terminated: false,
        })
    }

    /// The voters, oldest first. The first one gets a head start to initialise the cluster.
    pub fn voters(&self) -> impl Iterator<Item = &RosterMember> {
        self.members.iter().filter(|member| member.voter)
    }
}

fn initial_voters(members: &[RosterMember]) -> BTreeSet<HostId> {
    let candidates: Vec<Candidate> = members
        .iter()
        .map(|member| Candidate {
            host: member.identity.host.clone(),
            zone: member.zone.clone(),
            launched: member.launched,
        })
        .collect();
    choose_voters(&candidates, &BTreeSet::new(), &BTreeSet::new())
}

/// Derives a roster's cluster id. The id is unique, because state UUIDs are unique, and a proposer
/// persists each round before use and never reuses it.
fn cluster_id(round: u64, proposer: StateUuid) -> Option<ClusterId> {
    format!("c{round}-{proposer}").parse().ok()
}
