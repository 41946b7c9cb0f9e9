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

/// The kind of system releases that a host takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A NixOS system, or an index of them.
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
    /// It can be installed.
    Ready {
        /// This host's system: a store path, or the id of a script release.
        system: String,
    },
    /// It is an index without an entry for this host.
    Unnamed,
    /// It is wrong for this host.
    Refused(String),
    /// It cannot be fetched, or lacks signatures.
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
    /// The kind of releases that it takes.
    pub kind: Kind,
    /// The last release that it kept.
    pub current: Option<Release>,
    /// The system that it runs, if that is also its boot default.
    pub installed: Option<String>,
    /// Its system was changed by hand after the last release.
    pub drifted: bool,
    /// A failed release could not be undone.
    pub damaged: bool,
    /// The fleet level that the agent of its previous system supports.
    pub fallback_level: Option<u32>,
    /// The last grant that has ended. It tells a delayed report from a current one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_grant: Option<Fence>,
    /// Its verdicts on the releases that the fleet wants staged.
    pub verdicts: BTreeMap<ReleaseId, Verdict>,
}

/// The part of an assignment that only `@system` has.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SystemAssignment {
    /// The host's last report.
    pub state: SystemState,
    /// The grant includes the slots of all services. Without them, the host may only confirm that it has nothing to do.
    pub has_services: bool,
    /// The grant is for a reboot.
    pub reboot: Option<Reboot>,
    /// The grant is for a rollback.
    pub rolls_back: bool,
    /// The releases that the rollback undoes, if its index does not name this host.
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
        /// The grant.
        fence: Fence,
        /// The longest time that the trial can keep the host silent.
        silence_limit: Duration,
    },
    /// The change has reached another phase.
    Moved {
        /// The grant.
        fence: Fence,
        /// The phase.
        to: PhaseKind,
        /// Why the host goes back, or is stuck.
        reason: Option<String>,
    },
    /// The change is over. Frees all slots of the host.
    Ended {
        /// The grant.
        fence: Fence,
        /// The result.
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
    /// The host runs and boots the wanted system.
    Changed,
    /// The system was not touched.
    Abandoned(String),
    /// The host went back because the fleet asked for it.
    Reverted,
    /// The trial failed. The host is on its old system, unless its state says *damaged*.
    Failed(Failure),
}
