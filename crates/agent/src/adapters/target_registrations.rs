//! Persists how this host's targets are registered. A target group forgets that on deregistration, and the agent may restart
//! before the targets are registered again.

use std::{
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

use aws::{Registration, SavedState};
use model::Timestamp;
use ports::{Fault, FaultKind, fault::Chain};
use serde::{Deserialize, Serialize};

use host::state_file;

/// The file in the service's directory. It is not written if a target's name is enough to register it.
const FILE: &str = "targets.json";

#[derive(Debug)]
pub(super) struct Registrations {
    file: PathBuf,
    record: Mutex<Record>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Record {
    /// When the targets were deregistered, unless they have been registered since.
    left: Option<Timestamp>,
    targets: Vec<Registration>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "version", rename_all = "snake_case")]
enum Stored {
    V1(Record),
}

impl Registrations {
    /// Loads the record from the service's directory. Without one, targets are registered by name alone.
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
    pub(super) fn before(&self, now: Timestamp) -> SavedState {
        let Record { left, targets } = self.lock().clone();
        SavedState { left: left.map(|left| now.since(left)), targets }
    }

    /// Durably records targets that are about to be deregistered. If this fails, they must stay registered.
    pub(super) fn leave(&self, targets: Vec<Registration>) -> Result<(), Fault> {
        self.change(|record| {
            let key = |target: &Registration| (target.group.clone(), target.id.clone(), target.port);
            record.targets.retain(|old| targets.iter().all(|new| key(old) != key(new)));
            record.targets.extend(targets);
        })
    }

    /// Records the time of deregistration. An earlier time is kept, because a restarted agent deregisters again.
    pub(super) fn left(&self, now: Timestamp) -> Result<(), Fault> {
        self.change(|record| record.left = record.left.or((!record.targets.is_empty()).then_some(now)))
    }

    /// Durably records that the targets are about to be registered, which ends their drains. If this fails, they must not be
    /// registered.
    pub(super) fn join(&self) -> Result<(), Fault> {
        self.change(|record| record.left = None)
    }

    fn change(&self, change: impl FnOnce(&mut Record)) -> Result<(), Fault> {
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
            first.leave(vec![target(port, zone)]).unwrap();
        }
        assert_eq!(
            Registrations::open(dir.path()).before(Timestamp(900)).left,
            None,
            "it may still be registered"
        );
        first.left(Timestamp(1_000)).unwrap();
        let second = Registrations::open(dir.path());
        second.left(Timestamp(9_000)).unwrap();
        let SavedState { left, targets } = second.before(Timestamp(61_000));
        assert_eq!(left, Some(Duration::from_secs(60)), "the first deregistration counts");
        assert_eq!(targets, [target(81, "all"), target(80, "all")]);
        second.join().unwrap();
        let third = Registrations::open(dir.path()).before(Timestamp(62_000));
        assert_eq!((third.left, third.targets.len()), (None, 2));
    }

    #[test]
    fn file_is_written_lazily_and_ignored_if_torn() {
        let dir = tempfile::tempdir().unwrap();
        let registrations = Registrations::open(dir.path());
        registrations.leave(vec![]).unwrap();
        registrations.left(Timestamp(1)).unwrap();
        registrations.join().unwrap();
        assert!(!dir.path().join(FILE).exists());
        std::fs::write(dir.path().join(FILE), r#"{"version":"v1","le"#).unwrap();
        assert_eq!(Registrations::open(dir.path()).before(Timestamp(1)), SavedState::default());
    }

    #[test]
    fn v1_format_is_readable() {
        let dir = tempfile::tempdir().unwrap();
        let text = r#"{"version":"v1","left":5,"targets":[{"group":"arn:web","id":"10.0.0.1","port":80,"zone":"all","quic_server_id":null}]}"#;
        std::fs::write(dir.path().join(FILE), text).unwrap();
        let record = Registrations::open(dir.path()).before(Timestamp(5));
        assert_eq!(record, SavedState { left: Some(Duration::ZERO), targets: vec![target(80, "all")] });
    }
}
