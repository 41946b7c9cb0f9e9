//! The system machine's ledger. An older agent reads it after a revert, so new fields need
//! defaults.

use std::{collections::BTreeSet, time::Duration};

use serde::{Deserialize, Serialize};

use super::End;
use crate::{Fence, Release, ReleaseId, ServiceName};

/// The number of earlier systems to remember. Allows for several superseded pushes between two
/// completed ones.
const HISTORY_KEPT: usize = 8;

/// The durable state of a host's system machine.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Ledger {
    /// The last release that passed its trial.
    pub current: Option<Release>,
    /// This host's system in that release; `None` if the release has no entry for this host.
    pub system: Option<String>,
    /// The systems that the host had under earlier releases, or before any, oldest first.
    pub history: Vec<(Option<ReleaseId>, String)>,
    /// A failed release could not be undone.
    pub damaged: bool,
    /// The fleet level that the previous system's agent supports.
    pub fallback_level: Option<u32>,
    /// The change in progress.
    pub change: Option<Change>,
    /// The result of the last grant.
    pub ended: Option<(Fence, End)>,
}

/// A system change in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    pub fence: Fence,
    /// The target release.
    pub to: Option<Release>,
    /// The services that were in service before the change. Only their failures count against the
    /// new system.
    pub required: BTreeSet<ServiceName>,
    /// The fleet level that the agent supported when the change began.
    pub level: u32,
    /// The result of the last attempt to confirm the new system.
    pub witness: Option<Result<(), String>>,
    /// The host was still unhealthy after reverting to the old system.
    pub was_stuck: bool,
    /// The policy's `soak`. A restarted agent has no policy until it finds a leader.
    pub soak: Duration,
}

impl Ledger {
    /// The newest grant that was acted on.
    #[must_use]
    pub fn fence(&self) -> Option<Fence> {
        self.change
            .as_ref()
            .map(|change| change.fence)
            .or(self.ended.as_ref().map(|(fence, _)| *fence))
    }

    /// The systems to protect from garbage collection.
    pub fn systems(&self) -> impl Iterator<Item = &String> {
        self.history.iter().map(|(_, system)| system).chain(&self.system)
    }

    #[must_use]
    pub fn has_run(&self, system: &str) -> bool {
        self.systems().any(|known| known == system)
    }

    /// The system that the host had under `release`. A host that never had that release, because it
    /// joined later or was excluded, goes back to its last system before the `undone` releases.
    pub(super) fn system_under(
        &self,
        release: Option<&Release>,
        undone: &BTreeSet<ReleaseId>,
    ) -> Option<&String> {
        let id = release.map(|release| &release.id);
        let recorded = self.history.iter().find(|(other, _)| other.as_ref() == id);
        let earlier = || {
            self.current.as_ref().filter(|current| undone.contains(&current.id))?;
            self.history
                .iter()
                .rfind(|(other, _)| other.as_ref().is_none_or(|other| !undone.contains(other)))
        };
        recorded.or_else(earlier).map(|(_, system)| system)
    }

    /// Records that `release` has changed the host's system from `old` to `new`.
    pub(super) fn record_change(
        &mut self,
        release: Option<Release>,
        old: Option<String>,
        new: Option<String>,
    ) {
        let before = std::mem::replace(&mut self.current, release).map(|release| release.id);
        self.history.retain(|(release, _)| *release != before);
        self.history.extend(old.map(|old| (before, old)));
        self.history.drain(..self.history.len().saturating_sub(HISTORY_KEPT));
        self.damaged &= new.is_none();
        self.system = new.filter(|_| self.current.is_some());
    }
}
