//! Persists how this host's targets are registered. A target group forgets that on deregistration,
//! and the agent may restart before the targets are registered again.

use std::{
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

use aws::{Registration, SavedState};
use model::Timestamp;
use ports::{Fault, FaultKind, fault::Chain};
use serde::{Deserialize, Serialize};

use host::state_file;

/// The file name in the service's directory. The file is only written for targets that have a zone
/// or are behind an NLB.
const FILE: &str = "targets.json";

#[derive(Debug)]
pub(super) struct Registrations {
    file: PathBuf,
    record: Mutex<Record>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Record {
    /// When the targets were deregistered, unless they have been registered since.
    #[serde(rename = "left")]
    deregistered_at: Option<Timestamp>,
    targets: Vec<Registration>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "version", rename_all = "snake_case")]
enum Stored {
    V1(Record),
}

impl Registrations {
    /// Loads the record from the service's directory. If there is none, targets are registered by
    /// id and port alone.
    pub(super) fn open(service: &Path) -> Self {
        let file = service.join(FILE);
        let record = state_file::read::<Stored>(&file).unwrap_or_else(|error| {
            tracing::warn!(error = %Chain(&error), "cannot read the saved target registrations");
            None
        });
        let record = record.map(|Stored::V1(record)| record).unwrap_or_default();
        Self { file, record: Mutex::new(record) }
    }

    /// The record in the form that [`aws::TargetGroups`] takes.
    pub(super) fn saved_state(&self, now: Timestamp) -> SavedState {
        let Record { deregistered_at, targets } = self.lock().clone();
        SavedState { deregistered_ago: deregistered_at.map(|time| now.since(time)), targets }
    }

    /// Durably records targets that are about to be deregistered. If this fails, they must stay
    /// registered.
    pub(super) fn prepare_leave(&self, targets: Vec<Registration>) -> Result<(), Fault> {
        self.update(|record| {
            let key =
                |target: &Registration| (target.group.clone(), target.id.clone(), target.port);
            record.targets.retain(|old| targets.iter().all(|new| key(old) != key(new)));
            record.targets.extend(targets);
        })
    }

    /// Records the time of deregistration. An earlier time is kept, because a restarted agent
    /// deregisters again.
    pub(super) fn mark_deregistered(&self, now: Timestamp) -> Result<(), Fault> {
        self.update(|record| {
            record.deregistered_at =
                record.deregistered_at.or((!record.targets.is_empty()).then_some(now));
        })
    }

    /// Durably records that the targets are about to be registered, which ends their drains. If
    /// this fails, they must not be registered.
    pub(super) fn prepare_join(&self) -> Result<(), Fault> {
        self.update(|record| record.deregistered_at = None)
    }

    fn update(&self, change: impl FnOnce(&mut Record)) -> Result<(), Fault> {
        let mut record = self.lock();
        let mut next = record.clone();
        change(&mut next);
        if next != *record {
            let written = state_file::write(&self.file, &Stored::V1(next.clone()));
            let attempted = "save the target registrations";
            written.map_err(|error| Fault::new(FaultKind::Transient, attempted, error))?;
            *record = next;
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn target(port: i32, zone: &str) -> Registration {
        let group = "arn:web".to_owned();
        let id = "10.0.0.1".to_owned();
        Registration { group, id, port, zone: Some(zone.to_owned()), quic_server_id: None }
    }

    #[test]
    fn registrations_and_deregistration_time_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let first = Registrations::open(dir.path());
        for (port, zone) in [(80, "a"), (81, "all"), (80, "all")] {
            first.prepare_leave(vec![target(port, zone)]).unwrap();
        }
        assert_eq!(
            Registrations::open(dir.path()).saved_state(Timestamp(900)).deregistered_ago,
            None,
            "it may still be registered"
        );
        first.mark_deregistered(Timestamp(1_000)).unwrap();
        let second = Registrations::open(dir.path());
        second.mark_deregistered(Timestamp(9_000)).unwrap();
        let SavedState { deregistered_ago, targets } = second.saved_state(Timestamp(61_000));
        assert_eq!(
            deregistered_ago,
            Some(Duration::from_secs(60)),
            "the first deregistration counts"
        );
        assert_eq!(targets, [target(81, "all"), target(80, "all")]);
        second.prepare_join().unwrap();
        let third = Registrations::open(dir.path()).saved_state(Timestamp(62_000));
        assert_eq!((third.deregistered_ago, third.targets.len()), (None, 2));
    }

    #[test]
    fn file_is_written_lazily_and_ignored_if_torn() {
        let dir = tempfile::tempdir().unwrap();
        let registrations = Registrations::open(dir.path());
        registrations.prepare_leave(vec![]).unwrap();
        registrations.mark_deregistered(Timestamp(1)).unwrap();
        registrations.prepare_join().unwrap();
        assert!(!dir.path().join(FILE).exists());
        std::fs::write(dir.path().join(FILE), r#"{"version":"v1","le"#).unwrap();
        assert_eq!(
            Registrations::open(dir.path()).saved_state(Timestamp(1)),
            SavedState::default()
        );
    }

    #[test]
    fn v1_format_is_readable() {
        let dir = tempfile::tempdir().unwrap();
        let text = r#"{"version":"v1","left":5,"targets":[{"group":"arn:web","id":"10.0.0.1","port":80,"zone":"all","quic_server_id":null}]}"#;
        std::fs::write(dir.path().join(FILE), text).unwrap();
        let record = Registrations::open(dir.path()).saved_state(Timestamp(5));
        assert_eq!(
            record,
            SavedState { deregistered_ago: Some(Duration::ZERO), targets: vec![target(80, "all")] }
        );
    }
}
