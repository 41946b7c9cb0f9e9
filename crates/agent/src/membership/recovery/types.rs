//! The request, result and errors of a cluster recovery.

use std::{collections::BTreeSet, sync::Arc};

use host::state_file::FileError;
use model::{
    ClusterId, HostId, Revision,
    fleet::{Fleet, Operator},
    forming::Record,
};
use raft::OpenError;

use super::backup::Backup;
use crate::state_dir::StateError;

/// A request to recover a lost cluster.
#[derive(Debug)]
pub(crate) struct RecoveryRequest {
    /// The lost cluster.
    pub(crate) from: ClusterId,
    /// The backup to restore. `None` uses this agent's own log.
    pub(crate) backup: Option<Backup>,
    /// Another cluster that this host is in, which the recovered one supersedes.
    pub(crate) superseded: Option<ClusterId>,
    /// Whether the superseded cluster must be closed first. False if that cluster is lost too.
    pub(crate) closes_superseded: bool,
    /// The state of the superseded cluster, unless it is lost.
    pub(crate) replaced: Option<Arc<Fleet>>,
    /// The operator has chosen this state over any newer disk.
    pub(crate) prefers_log: bool,
    /// Hosts whose disks are gone.
    pub(crate) lost_hosts: BTreeSet<HostId>,
    /// The operator and the reason.
    pub(crate) by: Operator,
}

impl RecoveryRequest {
    /// Checks that this host's forming record still matches what the request was validated against.
    ///
    /// Fails if the host has since joined another cluster, or has agreed to form one, which the
    /// others may complete without it.
    pub(crate) fn check(&self, record: &Record) -> Result<(), RecoveryError> {
        if let Some(roster) = record.bound_roster() {
            return Err(RecoveryError::FormingOther {
                from: self.from.clone(),
                cluster: roster.cluster.clone(),
            });
        }
        if record.cluster().filter(|own| **own != self.from) != self.superseded.as_ref() {
            return Err(RecoveryError::JoinedOther { from: self.from.clone() });
        }
        Ok(())
    }
}

/// The result of a recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Recovered {
    pub(crate) cluster: ClusterId,
    /// The last revision of the old cluster that the new one includes.
    pub(crate) last_revision: Revision,
}

/// A failed recovery. Nothing has changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecoveryError {
    /// The old log could not be read, or the new one could not be written.
    #[error("rebuild cluster {cluster}")]
    Log { cluster: ClusterId, source: OpenError },
    #[error("rebuild cluster {cluster}: this agent has no copy of its log")]
    NoLog { cluster: ClusterId },
    /// This host has agreed to form a cluster, which the others may complete without asking it
    /// again.
    #[error("rebuild cluster {from}: this host has agreed to form another cluster, {cluster}")]
    FormingOther {
        from: ClusterId,
        /// The cluster that is being formed.
        cluster: ClusterId,
    },
    /// This host's cluster changed after the request was validated.
    #[error("rebuild cluster {from}: this host has joined another cluster in the meantime")]
    JoinedOther { from: ClusterId },
    #[error("create the directory for the new log")]
    CreateDir(#[from] StateError),
    #[error("record this host's switch to the new cluster")]
    Record(#[source] FileError),
    #[error("read the ledgers of this host's services")]
    Ledger(#[from] FileError),
}

impl RecoveryError {
    /// Advice for the operator, unless the error is an internal failure.
    pub(crate) fn hint(&self) -> Option<&'static str> {
        match self {
            Self::FormingOther { .. } => Some(
                "wait until `deployinator status` shows that this cluster has formed, then run the command again to supersede it; if it is waiting for a host that is permanently gone, `deployinator cluster bootstrap --without HOST --reason WHY` forms it without that host",
            ),
            Self::JoinedOther { .. } => Some("run the command again"),
            Self::Log { .. }
            | Self::NoLog { .. }
            | Self::CreateDir(_)
            | Self::Record(_)
            | Self::Ledger(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use model::forming::{FormingState, Roster};

    use super::*;

    fn record(state: FormingState) -> Record {
        Record { state, ..Record::default() }
    }

    fn roster() -> Roster {
        let text = r#"{"cluster":"c9","round":1,"seats":[],"without":{}}"#;
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn forming_or_foreign_host_cannot_recover() {
        let request = |superseded: Option<&str>| RecoveryRequest {
            from: "c1".parse().unwrap(),
            backup: None,
            superseded: superseded.map(|cluster| cluster.parse().unwrap()),
            closes_superseded: superseded.is_some(),
            replaced: None,
            prefers_log: false,
            lost_hosts: BTreeSet::new(),
            by: Operator::default(),
        };
        let member =
            |cluster: &str| record(FormingState::Member { cluster: cluster.parse().unwrap() });
        for state in [FormingState::Agreed(roster()), FormingState::Withdrawn(roster())] {
            let error = request(None).check(&record(state)).unwrap_err();
            assert!(error.to_string().contains("agreed to form another cluster, c9"), "{error}");
            assert!(
                error.hint().is_some_and(|hint| hint.contains("cluster bootstrap --without HOST")),
                "{error}"
            );
        }
        for (expected, current) in
            [(None, member("c9")), (Some("c9"), member("c8")), (Some("c9"), member("c1"))]
        {
            let error = request(expected).check(&current).unwrap_err();
            assert!(matches!(error, RecoveryError::JoinedOther { .. }), "{error}");
        }
        for (expected, current) in
            [(None, record(FormingState::Free)), (None, member("c1")), (Some("c9"), member("c9"))]
        {
            request(expected).check(&current).unwrap();
        }
    }
}
