//! One agent of a fleet.

use std::{net::SocketAddr, path::PathBuf, process::Child};

/// The launch settings, files and process of one agent.
#[derive(Debug)]
pub struct Agent {
    pub host: String,
    /// The listen address.
    pub address: SocketAddr,
    /// The address that peers connect to: the listen address, or that of a proxy.
    pub advertised: SocketAddr,
    /// A wrapper command, such as `unshare` with its arguments. Usually empty.
    pub wrapper: Vec<String>,
    /// Overrides the fleet's agent executable, for example with an earlier release.
    pub program: Option<PathBuf>,
    /// Additional environment variables.
    pub environment: Vec<(String, String)>,
    /// The configuration file.
    pub config: PathBuf,
    /// The log file, which is kept across restarts.
    pub log: PathBuf,
    /// The state directory.
    pub state: PathBuf,
    pub(super) child: Option<Child>,
}

impl Agent {
    /// Whether the agent has been started and not stopped. Does not detect a crash.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }
}
