//! The messages that hosts exchange while forming a cluster.

use std::{collections::BTreeMap, net::SocketAddr};

use serde::{Deserialize, Serialize};

use super::{Gone, Identity, Malformed, Roster};
use crate::{ClusterId, HostId};

/// A host as the inventory lists it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Listing {
    pub host: HostId,
    /// The agent's listen address.
    pub address: SocketAddr,
    /// Failure domain, when known.
    pub zone: Option<String>,
    /// Launch order: lower is older.
    pub launched: u64,
    /// Whether the inventory reports the host as permanently gone.
    pub terminated: bool,
}

/// A request from one host to another.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RequestMessage {
    pub from: Identity,
    /// The hosts that the sender knows are gone. The receiver persists them before it responds.
    pub gone: BTreeMap<HostId, Gone>,
    pub question: RequestBody,
}

/// The body of a request.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RequestBody {
    /// Asks whether the receiver has a cluster.
    Group,
    /// Asks the receiver to agree to this roster.
    Agree(Roster),
    /// Asks the receiver to promise never to start this roster.
    Withdraw {
        cluster: ClusterId,
        /// The roster's round.
        round: u64,
    },
}

/// A response. Any promise in it is persisted before it is sent.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ResponseMessage {
    pub from: Identity,
    /// The hosts that the sender knows are gone, and whose messages it ignores from now on.
    pub gone: BTreeMap<HostId, Gone>,
    #[serde(rename = "said")]
    pub body: ResponseBody,
}

/// The body of a response.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ResponseBody {
    /// The host has no cluster.
    NoGroup {
        /// The highest round that the host has agreed to or permanently refused.
        round: u64,
        /// The roster that the host has agreed to, or is withdrawing from.
        agreed: Option<ClusterId>,
    },
    /// The host belongs to a cluster, and the requester can send it a join request.
    Group { cluster: ClusterId },
    /// The host agrees to the roster, and is now bound to it.
    Agreed { cluster: ClusterId },
    /// The host refuses the roster.
    Refused { cluster: ClusterId, why: Refusal },
    /// The host has no cluster, and will never start that roster.
    Withdrawn { cluster: ClusterId },
}

/// Why a host does not agree to a roster.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, thiserror::Error,
)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// The host has agreed to another roster, or is withdrawing from one.
    #[error("it has agreed to the member list of {cluster}")]
    Bound { cluster: ClusterId },
    /// The host has agreed to, or withdrawn from, a roster of this round or a later one.
    #[error("it only accepts member lists from rounds after {round}")]
    Outdated {
        /// The highest such round.
        round: u64,
    },
    /// The roster omits the host, or lists it with another state directory.
    #[error("it is {identity}, which is not on the member list")]
    NotNamed {
        /// The host's actual identity.
        identity: Identity,
    },
    /// The roster omits these known hosts.
    #[error("the member list omits {}", names(.0))]
    LeavesOut(Vec<Listing>),
    /// The roster has a host that is gone.
    #[error("the member list has {host}, which is gone")]
    HasGone { host: HostId },
    /// The roster has fewer hosts than the receiver expects.
    #[error("it expects at least {expected} hosts")]
    TooFew { expected: usize },
    /// The host already knows of a cluster.
    #[error("it is joining cluster {cluster}, which {host} is in")]
    KnowsGroup {
        /// A member of that cluster.
        host: HostId,
        cluster: ClusterId,
    },
    #[error("the member list is malformed: {0}")]
    Malformed(Malformed),
}

fn names(listings: &[Listing]) -> String {
    listings.iter().map(|l| l.host.as_str()).collect::<Vec<_>>().join(", ")
}
