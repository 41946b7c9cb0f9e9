//! What is seen outside: processes, migrations, and this host behind its balancer. The ports report it, keepers write it down, and agents tell it
//! each other as JSON.

use serde::{Deserialize, Serialize};

use crate::host::Side;
use crate::{Fence, ReleaseId};

/// How an adapter classifies what went wrong; retries and limits are policy and decided elsewhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    /// The other side asked us to slow down.
    Throttled,
    /// It may work when tried again. What is not known is transient.
    Transient,
    /// Trying again changes nothing.
    Permanent,
}

/// What the balancer says of a target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TargetHealth {
    /// It does not know the target; no request reaches it, none is in flight.
    Absent,
    /// Registered, not yet found healthy.
    Initial,
    /// It gets requests.
    InService,
    /// Registered, and found unhealthy.
    Unhealthy {
        /// The balancer's own words.
        reason: String,
    },
    /// Registered, and sent nothing, whatever runs there: its group is behind no listener, say, or its zone is shut off.
    Unused {
        /// The balancer's own words.
        reason: String,
    },
    /// No new requests; those in flight go on.
    Draining,
}

fn yes() -> bool {
    true
}

/// How a process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Exit {
    /// It ended by itself with this code.
    Code(i32),
    /// A signal ended it.
    Signal(i32),
    /// It is gone, and nobody saw how.
    Unknown,
}

/// The service's process as the supervisor sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Process {
    /// Nothing was started, or it was stopped as asked.
    Stopped,
    /// It runs.
    Running {
        /// The release.
        release: ReleaseId,
        /// The grant it was started under.
        fence: Fence,
        /// Its process id.
        pid: u32,
        /// How often the keeper restarted it by itself under this grant.
        restarts: u32,
        /// Whether it is ready: it runs, and where its readiness asks for a word, it has said so and has not said since
        /// that it stops. Keepers that did not know of readiness started only what is ready when it runs.
        #[serde(default = "yes")]
        ready: bool,
        /// What it said of itself last (`STATUS=`), at most a few hundred bytes.
        #[serde(default)]
        status: Option<String>,
        /// It may have said that it is ready while nobody listened: its keeper died, and another one took its place.
        #[serde(default)]
        unheard: bool,
    },
    /// It ended unasked. The keeper starts it again after a pause, but only if it was told to keep it running.
    Exited {
        /// The release.
        release: ReleaseId,
        /// The grant it was started under.
        fence: Fence,
        /// How it ended.
        exit: Exit,
        /// How often the keeper restarted it by itself under this grant.
        restarts: u32,
        /// What else there is to say of its end, in words.
        #[serde(default)]
        note: Option<String>,
    },
}

impl Process {
    /// Whether it runs.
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

/// What is known of `bin/migrate` of one release on this host, from what was written to disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MigrationRun {
    /// No record: it did not start.
    NotStarted,
    /// It runs.
    Running {
        /// The grant it was started under.
        fence: Fence,
        /// Its process id.
        pid: u32,
    },
    /// It ended.
    Ended {
        /// The grant it was started under.
        fence: Fence,
        /// How. [`Exit::Unknown`] is a record without an end and without a process.
        exit: Exit,
    },
}

/// All that the supervisor knows of one service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observation {
    /// Counts changes; a wait for the next one names the last one seen.
    pub change: u64,
    /// The service's process.
    pub process: Process,
    /// The last migration, with its release.
    pub migration: Option<(ReleaseId, MigrationRun)>,
    /// The newest fence seen for the service. Migrations have a newest one of their own, as they have a lock of their own.
    pub fence: Option<Fence>,
    /// The processes of all instances, in order, where the service has more than one; `process` is what they are as one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub instances: Vec<Process>,
    /// The same of side B, where the service has one. Its changes are counted in `change`, too.
    #[serde(skip)]
    pub beside: Option<Box<Observation>>,
}

impl Observation {
    /// Both sides as one.
    #[must_use]
    pub fn with(self, beside: Self) -> Self {
        Self { change: self.change + beside.change, beside: Some(Box::new(beside)), ..self }
    }

    /// What is known of one side.
    #[must_use]
    pub fn of(&self, side: Side) -> &Self {
        self.beside.as_deref().filter(|_| side == Side::B).unwrap_or(self)
    }

    /// The process of each instance of this side.
    #[must_use]
    pub fn processes(&self) -> &[Process] {
        if self.instances.is_empty() { std::slice::from_ref(&self.process) } else { &self.instances }
    }

    /// Whether no instance of this side runs.
    #[must_use]
    pub fn nothing_runs(&self) -> bool {
        !self.process.is_running() && !self.instances.iter().any(Process::is_running)
    }
}
