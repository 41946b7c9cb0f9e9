//! How this host's targets are registered, in a file: their groups forget it when they leave, and the agent may be restarted before they join again.

use std::{
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

use aws::{Before, Registered};
use model::Timestamp;
use ports::{Fault, FaultKind, fault::Chain};
use serde::{Deserialize, Serialize};

use host::state_file;

/// Where it is kept, in the service's directory. There is none where a target's name is all that there is to know.
const FILE: &str = "targets.json";

#[derive(Debug)]
pub(super) struct Registrations {
    file: PathBuf,
    known: Mutex<Known>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Known {
    /// When they left, if they have not joined since.
    left: Option<Timestamp>,
    targets: Vec<Registered>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "version", rename_all = "snake_case")]
enum Stored {
    /// The first format.
    V1(Known),
}

impl Registrations {
    /// What an earlier run wrote down in the service's directory. Without it a target is registered by its name.
    pub(super) fn open(service: &Path) -> Self {
        let file = service.join(FILE);
        let known = state_file::read::<Stored>(&file).unwrap_or_else(|error| {
            tracing::warn!(error = %Chain(&error), "how targets were registered is not known");
            None
        });
        let known = known.map(|Stored::V1(known)| known).unwrap_or_default();
        Self { file, known: Mutex::new(known) }
    }

    /// The same for those who go by it.
    pub(super) fn before(&self, now: Timestamp) -> Before {
        let Known { left, targets } = self.lock().clone();
        Before { left: left.map(|left| now.since(left)), targets }
    }

    /// These are about to leave. On disk when this returns.
    ///
    /// # Errors
    /// It cannot be written; then they are not to leave.
    pub(super) fn leave(&self, targets: Vec<Registered>) -> Result<(), Fault> {
        self.change(|known| {
            let place = |target: &Registered| (target.group.clone(), target.id.clone(), target.port);
            known.targets.retain(|old| targets.iter().all(|new| place(old) != place(new)));
            known.targets.extend(targets);
        })
    }

    /// They have left, or had before: an agent that is started again has them leave again.
    ///
    /// # Errors
    /// It cannot be written.
    pub(super) fn left(&self, now: Timestamp) -> Result<(), Fault> {
        self.change(|known| known.left = known.left.or((!known.targets.is_empty()).then_some(now)))
    }

    /// They are about to join, which ends their drains. On disk when this returns.
    ///
    /// # Errors
    /// It cannot be written; then they are not to join.
    pub(super) fn join(&self) -> Result<(), Fault> {
        self.change(|known| known.left = None)
    }

    fn change(&self, change: impl FnOnce(&mut Known)) -> Result<(), Fault> {
        let mut known = self.lock();
        let mut next = known.clone();
        change(&mut next);
        if next != *known {
            let written = state_file::write(&self.file, &Stored::V1(next.clone()));
            let attempted = "remember how targets are registered";
            written.map_err(|error| Fault::new(FaultKind::Transient, attempted, error))?;
            *known = next;
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn target(port: i32, zone: &str) -> Registered {
        let (group, id) = ("arn:web".to_owned(), "10.0.0.1".to_owned());
        Registered { group, id, port, zone: Some(zone.to_owned()), quic_server_id: None }
    }

    #[test]
    fn the_next_run_knows_how_targets_were_registered_and_since_when_they_are_out() {
        let dir = tempfile::tempdir().unwrap();
        let first = Registrations::open(dir.path());
        for (port, zone) in [(80, "a"), (81, "all"), (80, "all")] {
            first.leave(vec![target(port, zone)]).unwrap();
        }
        assert_eq!(Registrations::open(dir.path()).before(Timestamp(900)).left, None, "it may be in still");
        first.left(Timestamp(1_000)).unwrap();
        let second = Registrations::open(dir.path());
        second.left(Timestamp(9_000)).unwrap();
        let Before { left, targets } = second.before(Timestamp(61_000));
        assert_eq!(left, Some(Duration::from_secs(60)), "it left once, and was told to twice");
        assert_eq!(targets, [target(81, "all"), target(80, "all")]);
        second.join().unwrap();
        let third = Registrations::open(dir.path()).before(Timestamp(62_000));
        assert_eq!((third.left, third.targets.len()), (None, 2));
    }

    #[test]
    fn where_a_name_is_enough_there_is_no_file_and_a_torn_one_stops_nobody() {
        let dir = tempfile::tempdir().unwrap();
        let registrations = Registrations::open(dir.path());
        registrations.leave(vec![]).unwrap();
        registrations.left(Timestamp(1)).unwrap();
        registrations.join().unwrap();
        assert!(!dir.path().join(FILE).exists());
        std::fs::write(dir.path().join(FILE), r#"{"version":"v1","le"#).unwrap();
        assert_eq!(Registrations::open(dir.path()).before(Timestamp(1)), Before::default());
    }

    #[test]
    fn the_format_stays_readable() {
        let dir = tempfile::tempdir().unwrap();
        let text = r#"{"version":"v1","left":5,"targets":[{"group":"arn:web","id":"10.0.0.1","port":80,"zone":"all","quic_server_id":null}]}"#;
        std::fs::write(dir.path().join(FILE), text).unwrap();
        let known = Registrations::open(dir.path()).before(Timestamp(5));
        assert_eq!(known, Before { left: Some(Duration::ZERO), targets: vec![target(80, "all")] });
    }
}
