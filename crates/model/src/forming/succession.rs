//! The lineage of rebuilt clusters, which decides when a host switches to a successor.

use serde::{Deserialize, Serialize};

use super::{FormingState, Record};
use crate::ClusterId;

/// A cluster, and those that it was rebuilt from.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Succession {
    pub cluster: ClusterId,
    /// The clusters that this one replaced, oldest first.
    pub predecessors: Vec<ClusterId>,
}

/// The relation of another cluster to the host's own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Lineage {
    Same,
    /// The other cluster replaced the host's.
    Successor,
    /// The host's cluster replaced the other.
    Predecessor,
    /// Both were rebuilt from the same cluster. An operator must choose which one to keep.
    Rival,
    /// The clusters are unrelated.
    #[serde(rename = "stranger")]
    Unrelated,
}

impl Succession {
    /// The relation of this cluster to `mine`.
    #[must_use]
    pub fn lineage(&self, mine: &Self) -> Lineage {
        if self.cluster == mine.cluster {
            Lineage::Same
        } else if self.predecessors.contains(&mine.cluster) {
            Lineage::Successor
        } else if mine.predecessors.contains(&self.cluster) {
            Lineage::Predecessor
        } else if self.predecessors.iter().any(|cluster| mine.predecessors.contains(cluster)) {
            Lineage::Rival
        } else {
            Lineage::Unrelated
        }
    }
}

impl Record {
    /// The cluster that this host is in, is starting, or has agreed to form, and those that it was
    /// rebuilt from.
    #[must_use]
    pub fn succession(&self) -> Option<Succession> {
        let agreed = self.bound_roster().map(|roster| &roster.cluster);
        let cluster = self.cluster().or(agreed)?.clone();
        Some(Succession { cluster, predecessors: self.predecessors.clone() })
    }

    /// The record after this host has switched to a rebuilt cluster. The host never returns to its
    /// previous cluster.
    #[must_use]
    pub fn switched_to(&self, to: Succession) -> Self {
        let Succession { cluster, predecessors } = to;
        Self { state: FormingState::Member { cluster }, predecessors, ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn succession(cluster: &str, predecessors: &str) -> Succession {
        let id = |name: &str| name.parse().unwrap();
        Succession {
            cluster: id(cluster),
            predecessors: predecessors.split_whitespace().map(id).collect(),
        }
    }

    #[test]
    fn lineage_spans_recoveries_and_detects_rivals() {
        for (theirs, mine, expected) in [
            (("c1", ""), ("c1", ""), Lineage::Same),
            (("r2", "c1"), ("c1", ""), Lineage::Successor),
            (("r3", "c1 r2"), ("c1", ""), Lineage::Successor),
            (("c1", ""), ("r3", "c1 r2"), Lineage::Predecessor),
            (("r2", "c1"), ("r2x", "c1"), Lineage::Rival),
            (("r3", "c1 r2"), ("r2x", "c1"), Lineage::Rival),
            (("c9", ""), ("r2", "c1"), Lineage::Unrelated),
        ] {
            let theirs = succession(theirs.0, theirs.1);
            let mine = succession(mine.0, mine.1);
            assert_eq!(theirs.lineage(&mine), expected, "{theirs:?} to {mine:?}");
        }
    }

    #[test]
    fn switched_record_keeps_its_predecessors() {
        let record = Record {
            round: 4,
            state: FormingState::Member { cluster: "c1".parse().unwrap() },
            ..Record::default()
        };
        let to = succession("r2", "c1");
        let record = record.switched_to(to.clone());
        assert_eq!((record.round, record.succession()), (4, Some(to)));
        let written = serde_json::to_string(&record).unwrap();
        assert_eq!(serde_json::from_str::<Record>(&written).unwrap(), record);
    }

    #[test]
    fn record_without_predecessors_round_trips() {
        let old = r#"{"round":1,"standing":{"member":{"cluster":"c1"}},"gone":{}}"#;
        let record: Record = serde_json::from_str(old).unwrap();
        assert_eq!(record.succession(), Some(succession("c1", "")));
        assert_eq!(serde_json::to_string(&record).unwrap(), old);
    }
}
