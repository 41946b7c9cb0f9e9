//! Reserves disk space in the state directory for restarts and rollbacks, and reports a full or missing disk.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use api::v1::Notice;
use atomicfile::reserve;
use host::{checks::has_room, transfer::DiskProblem};
use model::ServiceName;

use crate::tasks::Periodic;

/// The task that refills the reserve, unless the space left afterwards would count as a full disk.
pub(crate) struct DiskReserve {
    pub(crate) state_dir: PathBuf,
}

impl Periodic for DiskReserve {
    const NAME: &'static str = "disk reserve";
    const INTERVAL: Duration = Duration::from_secs(10);

    async fn run_once(&mut self) -> Result<(), String> {
        let dir = &self.state_dir;
        let is_complete = reserve::bytes_left(dir) >= reserve::BYTES
            && reserve::inodes_left(dir) == reserve::INODES;
        if is_complete || !has_room(dir, 2) {
            return Ok(());
        }
        atomicfile::blocking(|| reserve::fill(dir))
            .map_err(|error| format!("reserve disk space in {}: {error}", dir.display()))
    }
}

/// The notice about a full disk. It makes `status --check` fail.
pub(super) fn notice(state_dir: &Path) -> Option<String> {
    (!has_room(state_dir, 1)).then(|| {
        format!(
            "{} at {}, and takes no new release: free some space or inodes there. The agent's reserve for restarts \
             and rollbacks has {} of {} MiB left",
            Notice::FULL_DISK,
            state_dir.display(),
            reserve::bytes_left(state_dir) >> 20,
            reserve::BYTES >> 20
        )
    })
}

/// The notice about the separate disk of a service's data. It makes `status --check` fail too.
pub(super) fn data_notice(name: &ServiceName, problem: &DiskProblem) -> String {
    match problem {
        DiskProblem::Missing(why) => format!(
            "{} of {name}: {why}. If {name} is running, first stop it, and move aside what it has written to that folder since",
            Notice::MISSING_DISK
        ),
        DiskProblem::Full(point) => format!(
            "{} at {}, with the data of {name}: free some space or inodes there",
            Notice::FULL_DISK,
            point.display()
        ),
    }
}
