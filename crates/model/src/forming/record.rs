//! The forming state that survives a crash.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::{Deserialize, Serialize};

use super::Roster;
use crate::{ClusterId, HostId};

/// A host's durable forming state. It is persisted before any message or action that depends on it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Record {
    /// The highest round that this host has agreed to or permanently refused. It agrees only to
    /// later rounds.
    pub round: u64,
    #[serde(rename = "standing")]
    pub state: FormingState,
    /// Hosts that are permanently gone, and whose messages are ignored. Stored because clouds
    /// eventually stop listing them.
    pub gone: BTreeMap<HostId, Gone>,
    /// The clusters that the current one was rebuilt from, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub predecessors: Vec<ClusterId>,
}

/// A host's progress in forming a cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FormingState {
    /// The host has no cluster, and is not bound to a roster.
    #[default]
    Free,
    /// The host has agreed to this roster exclusively.
    Agreed(Roster),
    /// The host will not start this roster, but stays bound until all of the roster's other hosts
    /// have withdrawn too.
    Withdrawn(Roster),
    /// The host is starting this roster's cluster, or has started it. Irreversible.
    Initialising(Roster),
    /// The host belongs to a cluster. Irreversible.
    Member { cluster: ClusterId },
}

/// Why a host was permanently removed from forming.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Gone {
    /// The inventory reported the host as terminated.
    Terminated,
    /// An operator excluded the host.
    Excluded { reason: String },
}

impl fmt::Display for Gone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Terminated => f.write_str("the inventory reports it terminated"),
            Self::Excluded { reason } => write!(f, "an operator left it out: {reason}"),
        }
    }
}

impl Record {
    /// The cluster that this host belongs to or is initialising.
    #[must_use]
    pub fn cluster(&self) -> Option<&ClusterId> {
        match &self.state {
            FormingState::Member { cluster } => Some(cluster),
            FormingState::Initialising(roster) => Some(&roster.cluster),
            FormingState::Free | FormingState::Agreed(_) | FormingState::Withdrawn(_) => None,
        }
    }

    /// The roster that this host is bound to while it has no cluster.
    #[must_use]
    pub fn bound_roster(&self) -> Option<&Roster> {
        match &self.state {
            FormingState::Agreed(roster) | FormingState::Withdrawn(roster) => Some(roster),
            FormingState::Free | FormingState::Initialising(_) | FormingState::Member { .. } => {
                None
            }
        }
    }

    /// The hosts that an operator excluded, with the reasons.
    pub(super) fn excluded(&self) -> BTreeMap<HostId, String> {
        let reason = |gone: &Gone| match gone {
            Gone::Excluded { reason } => Some(reason.clone()),
            Gone::Terminated => None,
        };
        self.gone.iter().filter_map(|(host, gone)| Some((host.clone(), reason(gone)?))).collect()
    }

    /// The hosts of a roster that are gone.
    pub(super) fn gone_from<'a>(&'a self, roster: &'a Roster) -> BTreeSet<&'a HostId> {
        roster
            .members
            .iter()
            .map(|s| &s.identity.host)
            .filter(|h| self.gone.contains_key(*h))
            .collect()
    }
}
