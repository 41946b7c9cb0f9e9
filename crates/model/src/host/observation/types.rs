//! The observed state of processes, migrations and balancer targets. Ports return these types,
//! keepers persist them, and agents exchange them as JSON.

use serde::{Deserialize, Serialize};

use crate::{Fence, ReleaseId, host::Side};

/// An adapter's classification of an error. The caller decides on retries and limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    /// The request was rate-limited.
    Throttled,
    /// A retry may succeed. Unrecognised errors count as transient.
    Transient,
    /// A retry will not help.
    Permanent,
    /// A permanent error of a balancer: a target group does not exist, and no other group has the
    /// target.
    MissingGroup,
}

impl FaultKind {
    /// Whether a retry will not help.
    #[must_use]
    pub fn is_permanent(self) -> bool {
        matches!(self, Self::Permanent | Self::MissingGroup)
    }
}

/// The state of a target, as reported by the balancer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TargetHealth {
    /// Not registered, with no requests in flight.
    Absent,
    /// Registered, and waiting for the first health checks.
    Initial,
    /// Receiving requests.
    InService,
    /// Registered, and failing health checks.
    Unhealthy { reason: String },
    /// Registered, but receiving no requests regardless of health, for example without a listener
    /// or in a disabled zone.
    Unused { reason: String },
    /// Receiving no new requests while those in flight finish.
    Draining,
}

fn yes() -> bool {
    true
}

/// How a process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Exit {
    Code(i32),
    Signal(i32),
    /// The process is gone, and its exit status was not observed.
    Unknown,
}

/// The service's process as the supervisor sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Process {
    /// Never started, or stopped on request.
    Stopped,
    Running {
        release: ReleaseId,
        fence: Fence,
        pid: u32,
        /// The number of automatic restarts under this fence.
        restarts: u32,
        /// If the service uses readiness notifications, it has signalled readiness and not yet
        /// shutdown; otherwise true. Defaults to true for records of keepers without
        /// readiness support.
        #[serde(default = "yes")]
        ready: bool,
        /// The service's last `STATUS=` message, at most a few hundred bytes.
        #[serde(default)]
        status: Option<String>,
        /// A readiness notification may have been lost, because the keeper died and was replaced.
        #[serde(default)]
        #[serde(rename = "unheard")]
        readiness_unknown: bool,
    },
    /// Exited unexpectedly. The keeper restarts the process after a delay if automatic restarts are
    /// enabled.
    Exited {
        release: ReleaseId,
        fence: Fence,
        exit: Exit,
        /// The number of automatic restarts under this fence.
        restarts: u32,
        /// Further details about the exit.
        #[serde(default)]
        note: Option<String>,
    },
}

impl Process {
    #[must_use]
    pub fn is_running(&self) -> bool {
        matches!(self, Self::Running { .. })
    }

    /// The fence and release that a running process was started with.
    #[must_use]
    pub fn started(&self) -> Option<(Fence, &ReleaseId)> {
        match self {
            Self::Running { release, fence, .. } => Some((*fence, release)),
            Self::Stopped | Self::Exited { .. } => None,
        }
    }

    /// The release that runs or has exited.
    pub(crate) fn release(&self) -> Option<&ReleaseId> {
        match self {
            Self::Running { release, .. } | Self::Exited { release, .. } => Some(release),
            Self::Stopped => None,
        }
    }
}

/// The state of a release's `bin/migrate` on this host, according to the supervisor's record on
/// disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MigrationRun {
    /// There is no record.
    NotStarted,
    Running {
        fence: Fence,
        pid: u32,
    },
    Ended {
        fence: Fence,
        /// [`Exit::Unknown`] if the process is gone and no exit status was recorded.
        exit: Exit,
    },
}

/// A snapshot of the supervisor's state for one service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observation {
    /// A change counter. Callers pass the last value that they saw to wait for the next change.
    #[serde(rename = "change")]
    pub change_count: u64,
    /// The merged state of all instances.
    pub process: Process,
    /// The last migration, with its release.
    pub migration: Option<(ReleaseId, MigrationRun)>,
    /// The newest fence seen for the service. Migrations use a separate lock, so their fence is
    /// tracked separately.
    pub fence: Option<Fence>,
    /// The process of each instance, in order. Empty if the service has only one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub instances: Vec<Process>,
    /// The observation of side B, if there is one. `change_count` includes its changes.
    #[serde(skip)]
    pub beside: Option<Box<Observation>>,
}

impl Observation {
    /// Attaches the observation of side B.
    #[must_use]
    pub fn with_side_b(self, beside: Self) -> Self {
        Self {
            change_count: self.change_count + beside.change_count,
            beside: Some(Box::new(beside)),
            ..self
        }
    }

    /// The observation of one side.
    #[must_use]
    pub fn side(&self, side: Side) -> &Self {
        self.beside.as_deref().filter(|_| side == Side::B).unwrap_or(self)
    }

    /// The process of each instance of this side.
    #[must_use]
    pub fn processes(&self) -> &[Process] {
        if self.instances.is_empty() {
            std::slice::from_ref(&self.process)
        } else {
            &self.instances
        }
    }

    /// Whether no instance of this side runs.
    #[must_use]
    pub fn nothing_runs(&self) -> bool {
        !self.process.is_running() && !self.instances.iter().any(Process::is_running)
    }
}
