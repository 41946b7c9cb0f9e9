//! What takes the place of a lost cluster: what is asked for, what came of it, and why it may not be.

use std::collections::BTreeSet;

use model::{ClusterId, HostId, Revision, fleet::Operator, forming::Record};
use raft::OpenError;

use super::backup::Backup;
use crate::startup::state_dir::StateError;
use host::state_file::FileError;

/// What is to be founded.
#[derive(Debug)]
pub(crate) struct Founding {
    /// The cluster that is lost.
    pub(crate) from: ClusterId,
    /// What it is rebuilt from; this agent's own log when there is none.
    pub(crate) backup: Option<Backup>,
    /// The other cluster that this host is in.
    pub(crate) gives_way: Option<ClusterId>,
    /// Whether that one is to be closed first; it is lost too otherwise.
    pub(crate) closes: bool,
    /// Hosts whose disks are gone.
    pub(crate) gone: BTreeSet<HostId>,
    /// Who asks, and why.
    pub(crate) by: Operator,
}

impl Founding {
    /// Whether a host that has written this down may found it: whatever it is in was looked at before.
    ///
    /// # Errors
    /// It has come into another cluster since, or has agreed to form one, which the others may do without it.
    pub(crate) fn check(&self, record: &Record) -> Result<(), FoundError> {
        if let Some(roster) = record.bound() {
            return Err(FoundError::Forms { from: self.from.clone(), cluster: roster.cluster.clone() });
        }
        if record.cluster().filter(|own| **own != self.from) != self.gives_way.as_ref() {
            return Err(FoundError::Elsewhere { from: self.from.clone() });
        }
        Ok(())
    }
}

/// What was founded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Founded {
    /// The new cluster.
    pub(crate) cluster: ClusterId,
    /// The last revision of the old one that it has.
    pub(crate) last: Revision,
}

/// Why it was not founded. Nothing has changed then.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FoundError {
    /// The old log, or the new one.
    #[error("rebuild cluster {cluster}")]
    Log {
        /// The lost cluster.
        cluster: ClusterId,
        /// Why.
        source: OpenError,
    },
    /// There is no log.
    #[error("rebuild cluster {cluster}: this agent holds nothing of its log")]
    Nothing {
        /// The lost cluster.
        cluster: ClusterId,
    },
    /// This host has agreed to form a cluster: the others may do so without asking it again.
    #[error("rebuild cluster {from}: this host has agreed to form another one, {cluster}")]
    Forms {
        /// The lost cluster.
        from: ClusterId,
        /// The one that is being formed.
        cluster: ClusterId,
    },
    /// What was looked at is so no more.
    #[error("rebuild cluster {from}: meanwhile this host has come into another cluster")]
    Elsewhere {
        /// The lost cluster.
        from: ClusterId,
    },
    /// The directory of the new log.
    #[error("make a place for the new log")]
    Place(#[from] StateError),
    /// That this host has gone over.
    #[error("write down that this host has gone over")]
    Record(#[source] FileError),
    /// What this host has obeyed.
    #[error("read what this host has obeyed")]
    Ledger(#[from] FileError),
}

impl FoundError {
    /// What the asker can do about it, where it is no fault.
    pub(crate) fn next(&self) -> Option<&'static str> {
        match self {
            Self::Forms { .. } => Some(
                "wait until that has formed, as `deployinator status` tells, and ask the same again: it gives way then; if it waits for a host that never comes, `deployinator cluster bootstrap --without HOST --reason WHY` forms it without that one",
            ),
            Self::Elsewhere { .. } => Some("ask the same again: this agent looks again then"),
            Self::Log { .. } | Self::Nothing { .. } | Self::Place(_) | Self::Record(_) | Self::Ledger(_) => {
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use model::forming::{FormingState, Roster};

    use super::*;

    fn record(standing: FormingState) -> Record {
        Record { standing, ..Record::default() }
    }

    fn roster() -> Roster {
        let text = r#"{"cluster":"c9","round":1,"seats":[],"without":{}}"#;
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn whoever_has_agreed_to_form_a_cluster_or_came_into_one_meanwhile_rebuilds_none() {
        let founding = |gives_way: Option<&str>| Founding {
            from: "c1".parse().unwrap(),
            backup: None,
            gives_way: gives_way.map(|cluster| cluster.parse().unwrap()),
            closes: gives_way.is_some(),
            gone: BTreeSet::new(),
            by: Operator::default(),
        };
        let member = |cluster: &str| record(FormingState::Member { cluster: cluster.parse().unwrap() });
        for standing in [FormingState::Agreed(roster()), FormingState::Withdrawn(roster())] {
            let no = founding(None).check(&record(standing)).unwrap_err();
            assert!(no.to_string().contains("agreed to form another one, c9"), "{no}");
            assert!(no.next().is_some_and(|next| next.contains("cluster bootstrap --without HOST")), "{no}");
        }
        for (looked_at, now) in [(None, member("c9")), (Some("c9"), member("c8")), (Some("c9"), member("c1"))]
        {
            let no = founding(looked_at).check(&now).unwrap_err();
            assert!(matches!(no, FoundError::Elsewhere { .. }), "{no}");
        }
        for (looked_at, now) in
            [(None, record(FormingState::Free)), (None, member("c1")), (Some("c9"), member("c9"))]
        {
            founding(looked_at).check(&now).unwrap();
        }
    }
}
