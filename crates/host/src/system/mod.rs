//! Stages and checks system releases, and runs the system machine of `model`. The guard, in
//! `supervisor`, makes the change itself.

mod description;
mod driver;
mod nixos;
mod prepare;
mod program;
mod staging;
mod suspensions;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

use config::{Settings, SshLogin};
use model::{ServiceName, fleet::Assignment, system::ledger::Ledger};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub use self::{
    description::Description, driver::run, nixos::precheck, prepare::pending_reboot,
    suspensions::Suspensions,
};
use crate::{
    driver::Reporter,
    state_file::{self, FileError},
    store::SystemStore,
};

const LEDGER_FILE: &str = "ledger.json";
const CONFIRMATION_FILE: &str = "confirmation.json";

/// The checks that confirm a host. They are saved before the trial, so that a new system cannot
/// weaken them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirmation {
    /// Whether another machine must reach the host.
    pub needs_witness: bool,
    /// SSH logins, at least one of which must be accepted.
    #[serde(with = "logins")]
    pub ssh: Vec<SshLogin>,
    /// The port of sshd.
    pub ssh_port: u16,
    /// The SSH host keys from before the trial.
    pub host_keys: Vec<String>,
}

/// Serializes SSH logins, because the `config` crate does not use serde.
mod logins {
    use config::SshLogin;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(
        logins: &[SshLogin],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(logins.iter().map(|login| (&login.user, &login.key)))
    }

    pub(super) fn deserialize<'d, D: Deserializer<'d>>(
        deserializer: D,
    ) -> Result<Vec<SshLogin>, D::Error> {
        Ok(Vec::deserialize(deserializer)?
            .into_iter()
            .map(|(user, key)| SshLogin { user, key })
            .collect())
    }
}

/// The parts of the agent that a system change needs.
#[ports::async_trait]
pub trait Agent: Send + Sync {
    /// Asks a witness to connect to this host. Returns the SSH host keys that the witness saw.
    async fn confirm(&self, checks: &Confirmation) -> Result<Vec<String>, String>;

    /// The running services, each with its `after` key.
    fn services(&self) -> BTreeMap<ServiceName, BTreeSet<ServiceName>>;

    /// Receives the system's status for the leader.
    fn publish(&self, sighting: model::host::Sighting);
}

/// The dependencies of the system machine.
pub struct SystemDeps {
    /// The host's settings at the agent's start.
    pub settings: Arc<Settings>,
    /// The `[system]` table of `settings`.
    pub system: config::System,
    /// The configuration file or directory.
    pub config_path: PathBuf,
    /// The store of system releases.
    pub store: SystemStore,
    /// This host's assignment.
    pub assignments: watch::Receiver<Arc<Assignment>>,
    /// Delivers reports to the fleet.
    pub reporter: Arc<dyn Reporter>,
    /// The connection to the services' machines.
    pub suspensions: Suspensions,
    /// The rest of the agent.
    pub agent: Box<dyn Agent>,
}

impl SystemDeps {
    fn dir(&self) -> PathBuf {
        dir(&self.settings.agent.state_dir)
    }
}

/// The directory of the system's ledger and the guard's record.
#[must_use]
pub fn dir(state_dir: &Path) -> PathBuf {
    state_dir.join("system")
}

/// Reads the system's ledger. It is empty if there is no file.
///
/// # Errors
/// The file is damaged or unreadable.
pub fn load_ledger(state_dir: &Path) -> Result<Ledger, FileError> {
    Ok(state_file::read(&dir(state_dir).join(LEDGER_FILE))?.unwrap_or_default())
}
