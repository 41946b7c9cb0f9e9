//! The keeper's protocol: newline-delimited JSON over a Unix socket, with one request per
//! connection.
//!
//! The client sends [`Hello`] and a [`KeeperRequest`]; the keeper responds with [`Welcome`] and a
//! [`KeeperReply`]. Keepers outlive agent upgrades, so a keeper rejects an unsupported version
//! before it reads the request.

use std::{path::PathBuf, time::Duration};

use model::{Fence, ReleaseId};
use ports::supervisor::{Launch, Observation};
use serde::{Deserialize, Serialize};

/// Bump this only if an older keeper would misread `Observe` or `Stop`, which must always work. For
/// other incompatible changes, add a new request.
pub(crate) const VERSION: u32 = 1;

/// Bounds a peer's memory use, and is large enough for an environment.
pub(crate) const LINE_LIMIT_BYTES: u64 = 4 << 20;

/// The client's first line. The keeper checks `version` before it parses the rest.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) version: u32,
    pub(crate) log_limit_bytes: u64,
}

/// The fields common to all versions of [`Hello`].
#[derive(Debug, Deserialize)]
pub(crate) struct AnyHello {
    pub(crate) version: u32,
}

/// The keeper's first line.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Welcome {
    /// The version is supported.
    Ready { version: u32, pid: u32, program: PathBuf },
    /// The keeper does not speak the client's version.
    Refused {
        offered: u32,
        #[serde(rename = "spoken")]
        supported: u32,
    },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum KeeperRequest {
    Observe,
    /// Returns when the change counter exceeds `seen`, or after `wait`.
    Changed {
        seen: u64,
        wait: Duration,
    },
    Start(Box<Launch>),
    KeepRunning {
        fence: Fence,
        #[serde(rename = "keep")]
        auto_restart: bool,
    },
    Stop {
        fence: Fence,
        grace: Duration,
    },
    /// Close the held socket. An older keeper rejects this, and closes the socket after its idle
    /// timeout.
    CloseSocket,
    /// Like `Start`, but the service starts even if the record cannot be written, and is restarted
    /// when it exits.
    Rescue(Box<Launch>),
    Migrate(Box<Launch>),
    /// `Start` with exec options. It is a separate request so that an older keeper rejects it
    /// instead of ignoring them.
    #[serde(rename = "start_in_manner")]
    StartWithOptions(Box<Launch>),
    /// `Migrate` with exec options; see `StartWithOptions`.
    #[serde(rename = "migrate_in_manner")]
    MigrateWithOptions(Box<Launch>),
    StopMigration {
        fence: Fence,
        grace: Duration,
    },
    Tail {
        fence: Fence,
        migration: bool,
        limit: usize,
    },
    /// Exit if idle, so that a newer keeper can take over.
    Retire,
    /// Stop the service and the migration, whatever the fence, and exit.
    Quit {
        grace: Duration,
    },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum KeeperReply {
    Observed(Box<Observation>),
    Tail(String),
    /// The keeper is exiting.
    Leaving,
    Stale {
        offered: Fence,
        newest: Fence,
    },
    Occupied {
        release: ReleaseId,
        fence: Fence,
    },
    Exec {
        program: PathBuf,
        os_error: Option<i32>,
        problem: String,
    },
    Fault {
        permanent: bool,
        attempted: String,
        problem: String,
    },
}

/// The value of `attempted` in the fault for a request that the keeper cannot parse. Clients
/// compare it with the replies of older keepers, so the text must not change.
pub(crate) const PARSE_REQUEST: &str = "understand the request";

impl KeeperRequest {
    /// The request that starts `bin/serve`, chosen so that an older keeper cannot silently ignore
    /// exec options.
    pub(crate) fn start(launch: &Launch) -> Self {
        let launch = Box::new(launch.clone());
        if launch.options.is_plain() { Self::Start(launch) } else { Self::StartWithOptions(launch) }
    }

    /// Like [`Self::start`], for `bin/migrate`.
    pub(crate) fn migrate(launch: &Launch) -> Self {
        let launch = Box::new(launch.clone());
        if launch.options.is_plain() {
            Self::Migrate(launch)
        } else {
            Self::MigrateWithOptions(launch)
        }
    }
}

impl KeeperReply {
    /// Whether the keeper rejected the request as unknown.
    pub(crate) fn is_unknown(&self) -> bool {
        matches!(self, Self::Fault { permanent: true, attempted, .. } if attempted == PARSE_REQUEST)
    }

    /// A one-line error message.
    pub(crate) fn message(&self) -> String {
        match self {
            Self::Exec { program, problem, .. } => format!("{}: {problem}", program.display()),
            Self::Fault { attempted, problem, .. } => format!("{attempted}: {problem}"),
            other => format!("{other:?}"),
        }
    }

    /// A transient fault.
    pub(crate) fn fault(attempted: impl Into<String>, source: &dyn std::error::Error) -> Self {
        Self::Fault {
            permanent: false,
            attempted: attempted.into(),
            problem: ports::fault::Chain(source).to_string(),
        }
    }
}
