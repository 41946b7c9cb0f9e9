//! The messages between the fleet and a host's system machine.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{
    Fence, Release, ReleaseId, ServiceName,
    fleet::{Failure, PhaseKind},
};

/// The kind of system releases that a host accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A NixOS system, or an *index*: a set of NixOS systems from which each host selects its own
    /// by name.
    #[default]
    Nixos,
    /// A directory with `bin/apply`.
    Script,
}

/// The hosts that a rolling reboot applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reboot {
    /// All hosts.
    Always,
    /// Hosts that need a reboot to finish an update.
    IfNeeded,
}

/// A host's result of staging and checking a system release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The release can be installed.
    Ready {
        /// This host's system: a store path, or the id of a script release.
        system: String,
    },
    /// The release is an index without an entry for this host.
    Unnamed,
    /// The release is unsuitable for this host.
    Refused(String),
    /// The release cannot be fetched, or lacks signatures.
    Unavailable(String),
}

impl Verdict {
    pub(crate) fn problem(&self) -> Option<&str> {
        match self {
            Self::Ready { .. } | Self::Unnamed => None,
            Self::Refused(reason) | Self::Unavailable(reason) => Some(reason),
        }
    }
}

/// A host's system, as the host reports it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SystemState {
    pub kind: Kind,
    /// The last release that passed its trial on the host.
    pub current: Option<Release>,
    /// The running system, if it is also the boot default.
    pub installed: Option<String>,
    /// The system was changed manually after the last release.
    pub drifted: bool,
    /// A failed release could not be undone.
    pub damaged: bool,
    /// The fleet level that the previous system's agent supports.
    pub fallback_level: Option<u32>,
    /// The last grant that has ended. Used to detect stale reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_grant: Option<Fence>,
    /// The host's verdicts on the releases that the fleet wants staged.
    pub verdicts: BTreeMap<ReleaseId, Verdict>,
}

/// The part of an assignment that only `@system` has.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SystemAssignment {
    /// The host's last report.
    pub state: SystemState,
    /// The grant includes the slots of all services. Without them, the host may only confirm that
    /// it has nothing to do.
    pub has_services: bool,
    /// The grant is for a reboot.
    pub reboot: Option<Reboot>,
    /// The grant is for a rollback.
    pub rolls_back: bool,
    /// The releases that the rollback undoes. Set only if the rollback's target is an index
    /// without an entry for this host, which must then find its earlier system in its own
    /// history.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub undone: BTreeSet<ReleaseId>,
    /// How long the host may be silent during this change before it counts as lost.
    pub silence_limit: Duration,
}

/// A report of a host's system machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SystemReport {
    /// The host's state differs from the fleet's record.
    State(SystemState),
    /// Asks for permission to begin.
    Begin {
        fence: Fence,
        /// The longest time that the trial can keep the host silent.
        silence_limit: Duration,
    },
    /// The change has reached another phase.
    Moved {
        fence: Fence,
        to: PhaseKind,
        /// Why the host is reverting or stuck.
        reason: Option<String>,
    },
    /// The change is over. Frees all slots of the host.
    Ended {
        fence: Fence,
        end: End,
        /// The host's state afterwards.
        state: SystemState,
        /// The services that are in service.
        serving: BTreeSet<ServiceName>,
    },
}

/// The result of a system change on one host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum End {
    /// The target system is running and is the boot default.
    Changed,
    /// The system was not touched.
    Abandoned(String),
    /// The host reverted at the fleet's request.
    Reverted,
    /// The trial failed. The host is on its old system, unless [`SystemState::damaged`] is set.
    Failed(Failure),
}
