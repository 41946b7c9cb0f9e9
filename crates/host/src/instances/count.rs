//! Tracks how many instances a service has on this host, and how many may still be registered with
//! the balancer.

use std::{
    ops::Range,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
};

use serde::{Deserialize, Serialize};

use super::LastChecks;
use crate::state_file::{self, FileError};

/// The file in the service's directory that stores the count. Without it the count is 1.
const FILE: &str = "instances.json";

/// The current number of instances, and the number that applies from the next start.
#[derive(Debug)]
pub struct Count {
    file: PathBuf,
    wanted: usize,
    upper_bound: usize,
    current: AtomicUsize,
    /// The number of targets that may be registered.
    max_registered: AtomicUsize,
    write_lock: Mutex<()>,
    /// The results from all probers and balancers that share this count.
    pub(crate) last_checks: Arc<LastChecks>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "version", rename_all = "snake_case")]
enum Stored {
    V1 {
        /// The number of instances at the last start.
        instances: usize,
        /// The number of targets that may be registered. Defaults to `instances`.
        #[serde(default)]
        #[serde(rename = "most")]
        max_registered: usize,
    },
}

impl Count {
    /// Reads the stored count from the service's directory. `wanted` is the configured count.
    ///
    /// # Errors
    /// The file is damaged or unreadable.
    pub fn open(service: &Path, wanted: usize) -> Result<Arc<Self>, FileError> {
        let file = service.join(FILE);
        let (current, max_registered) = state_file::read(&file)?
            .map_or((1, 1), |Stored::V1 { instances, max_registered }| (instances, max_registered));
        let current = current.max(1);
        let wanted = wanted.max(1);
        let max_registered = max_registered.max(current);
        Ok(Arc::new(Self {
            file,
            wanted,
            upper_bound: wanted.max(max_registered),
            current: AtomicUsize::new(current),
            max_registered: AtomicUsize::new(max_registered),
            write_lock: Mutex::default(),
            last_checks: Arc::default(),
        }))
    }

    /// The number of instances at the last start. These are the ones being monitored.
    #[must_use]
    pub fn current(&self) -> usize {
        self.current.load(Ordering::Acquire)
    }

    /// The configured number of instances.
    #[must_use]
    pub fn wanted(&self) -> usize {
        self.wanted
    }

    /// An upper bound on the number of instances, now and after the next start. Constant while the
    /// agent runs.
    #[must_use]
    pub fn upper_bound(&self) -> usize {
        self.upper_bound
    }

    /// Switches to the configured count, and stores it before returning. All instances must be
    /// stopped.
    ///
    /// # Errors
    /// The file cannot be written. The count is then unchanged.
    pub(super) fn apply_wanted(&self) -> Result<(), FileError> {
        let _guard = self.write_lock.lock().unwrap_or_else(PoisonError::into_inner);
        if self.current() != self.wanted {
            let max_registered = self.max_registered.load(Ordering::Acquire).max(self.wanted);
            state_file::write(&self.file, &Stored::V1 { instances: self.wanted, max_registered })?;
            self.max_registered.store(max_registered, Ordering::Release);
            self.current.store(self.wanted, Ordering::Release);
        }
        Ok(())
    }

    /// Removed instances whose targets may still be registered. After a reboot with a lower count,
    /// they were never drained.
    pub(super) fn stale_targets(&self) -> Range<usize> {
        self.current().max(self.wanted)..self.max_registered.load(Ordering::Acquire)
    }

    /// Records that the removed instances have been deregistered.
    ///
    /// # Errors
    /// The file cannot be written. The instances are then deregistered again later.
    pub(super) fn clear_stale_targets(&self) -> Result<(), FileError> {
        let _guard = self.write_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let current = self.current();
        let max_registered = self.current().max(self.wanted);
        state_file::write(&self.file, &Stored::V1 { instances: current, max_registered })?;
        self.max_registered.store(max_registered, Ordering::Release);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_started_count_survives_a_configuration_change() {
        let dir = tempfile::tempdir().unwrap();
        let first = Count::open(dir.path(), 3).unwrap();
        assert_eq!(
            (first.current(), first.upper_bound()),
            (1, 3),
            "the new count should not apply yet"
        );
        first.apply_wanted().unwrap();
        let second = Count::open(dir.path(), 2).unwrap();
        assert_eq!((second.current(), second.wanted(), second.upper_bound()), (3, 2, 3));
        second.apply_wanted().unwrap();
        assert_eq!(
            (second.current(), second.upper_bound()),
            (2, 3),
            "removed instances should be remembered"
        );
        assert_eq!(second.stale_targets(), 2..3, "the third may still be registered");
        let third = Count::open(dir.path(), 2).unwrap();
        assert_eq!(
            (third.upper_bound(), third.stale_targets()),
            (3, 2..3),
            "the count survives an agent restart"
        );
        third.clear_stale_targets().unwrap();
        assert!(third.stale_targets().is_empty());
        assert_eq!(Count::open(dir.path(), 2).unwrap().upper_bound(), 2);
    }

    #[test]
    fn single_instance_writes_no_file() {
        let dir = tempfile::tempdir().unwrap();
        Count::open(dir.path(), 1).unwrap().apply_wanted().unwrap();
        assert!(!dir.path().join(FILE).exists());
    }

    #[test]
    fn v1_format_is_readable_unless_truncated() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(FILE), r#"{"version":"v1","instances":4}"#).unwrap();
        assert_eq!(Count::open(dir.path(), 1).unwrap().current(), 4);
        std::fs::write(dir.path().join(FILE), r#"{"version":"v1","inst"#).unwrap();
        assert!(matches!(Count::open(dir.path(), 1), Err(FileError::Damaged { .. })));
    }
}
