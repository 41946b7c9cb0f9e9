//! The adapters and settings with which the effects of one service's host machine are performed.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::AtomicBool},
};

use config::Programs;
use model::{Release, fleet::Assignment, host::Side};
use ports::{
    Balancer, ProbeSpec, Prober, ReleaseStore, Supervisor, Target,
    supervisor::{EnvironmentFile, Readiness},
};
use supervisor::cgroup::{CgroupError, Delegation};
use supervisor::responder::ResponderClient;
use tokio::sync::watch;

use super::{
    assets::AssetStagings, definitions::Definitions, preverify::PreVerification,
    staging_progress::StagingProgress,
};
use crate::{
    checks::{Directories, Listener},
    environment::ReleaseVariables,
    instances::{LastChecks, Selection},
    masking::{Mask, Masks},
    metadata_firewall::MetadataRule,
    resolved::Resolver,
    secrets::{Secrets, store::Store},
};

/// The adapters and settings of one side of a service on this host.
#[derive(Clone)]
pub struct World {
    /// Where the service listens.
    pub address: SocketAddr,
    /// The balancer with this host's target; none for a headless service.
    pub balancer: Option<(Arc<dyn Balancer>, Target)>,
    pub store: Arc<dyn ReleaseStore>,
    pub supervisor: Arc<dyn Supervisor>,
    /// The prober, and the probe from the host's configuration. If the host sets no probe, a
    /// release may define one.
    pub prober: Option<(Arc<dyn Prober>, ProbeSpec)>,
    /// The last results of the prober and the balancer for each instance.
    pub last_checks: Arc<LastChecks>,
    /// The check responder, which must learn that an instance is not ready.
    pub responder: Option<Arc<ResponderClient>>,
    /// The environment variables that do not depend on the release.
    pub environment: BTreeMap<String, String>,
    /// When the service counts as ready.
    pub readiness: Readiness,
    /// The settings for running the service's programs.
    pub programs: Programs,
    /// The settings that releases add to the host's.
    pub definitions: Definitions,
    /// The environment variables that are read from AWS. `None` if the service has no secrets.
    pub secrets: Option<Arc<Secrets>>,
    /// The values to mask in the service's output.
    pub masks: Masks,
    /// The firewall rule that blocks the metadata service.
    pub metadata: Option<Arc<MetadataRule>>,
    /// The progress of the release that is being staged.
    pub staging: StagingProgress,
    /// The verification that runs while the host drains.
    pub preverification: Arc<PreVerification>,
    /// The service's directories and addresses on this host.
    pub context: Arc<SideContext>,
    /// The instances that the balancer, supervisor and prober apply to.
    pub selected: Selection,
    /// Where cgroups are created, or why they are unavailable.
    pub cgroups: Result<Delegation, CgroupError>,
}

impl World {
    pub(crate) fn resolver(&self) -> Resolver {
        Resolver {
            service: self.definitions.service.clone(),
            host_keys: self.definitions.host_keys.clone(),
            programs: self.programs.clone(),
            variables: self.environment.clone(),
            release_variables: self.context.release_variables.clone(),
            directories: self.context.directories.clone(),
        }
    }

    /// Reads the service's secret values, and returns all that are known.
    pub fn mask(&self) -> Arc<Mask> {
        self.masks.add_files(&self.secret_store().map(|store| store.files()).unwrap_or_default());
        self.masks.add_files(&self.programs.environment_files)
    }

    fn secret_store(&self) -> Option<Store> {
        Some(Store::of(&self.context.directories.state, self.definitions.service.as_ref()?))
    }

    /// The file with the fleet's secrets for this release. It overrides the host's environment
    /// files.
    pub(super) fn secrets_file(&self, release: &Release) -> Option<EnvironmentFile> {
        Some(self.secret_store()?.file(release.secrets?))
    }

    /// Whether health requires more than a running process.
    #[must_use]
    pub fn is_probed(&self) -> bool {
        self.prober.is_some() || self.definitions.checks.probes || self.notifies()
    }

    pub(crate) fn notifies(&self) -> bool {
        self.readiness == Readiness::Notify || self.definitions.checks.notifies
    }
}

/// The directories and addresses of one side of a service on this host.
#[derive(Debug)]
pub struct SideContext {
    pub(crate) side: Side,
    pub(crate) release_variables: ReleaseVariables,
    pub(crate) assignments: watch::Receiver<Arc<Assignment>>,
    pub(crate) directories: Directories,
    /// The listen addresses of the instances.
    pub(crate) addresses: Vec<SocketAddr>,
    /// The keepers' directory, if they hold the service's sockets.
    pub(crate) keepers: Option<PathBuf>,
    pub(super) foreign: Mutex<ForeignListeners>,
    /// Held while the prestart checks run. A hung check outlives its timeout, and a second check
    /// would only hang too.
    pub(super) check_running: Arc<tokio::sync::Mutex<()>>,
    /// Held while assets are shared, for the same reason.
    pub(super) sharing_assets: Arc<tokio::sync::Mutex<()>>,
    pub(super) asset_stagings: Mutex<AssetStagings>,
    /// Whether the last check of the balancer passed. Both sides share this flag.
    pub(crate) is_balancer_usable: Arc<AtomicBool>,
}

/// Other programs on the service's ports.
#[derive(Debug, Default)]
pub(super) struct ForeignListeners {
    /// Whether the service had never run on this host at the last prestart check.
    pub(super) is_first_start: bool,
    /// The addresses that were new at the last prestart check: the service had not yet been
    /// started on them.
    pub(super) new_addresses: Vec<SocketAddr>,
    /// The foreign listeners right before the last start.
    pub(super) before_start: Vec<Listener>,
    pub(super) stop: Option<super::prestart_checks::Stop>,
}

impl SideContext {
    /// Treats any listener that exists before the next start as foreign. Call it when the service
    /// has moved to new ports.
    pub fn distrust_listeners(&self) {
        self.lock().new_addresses.clone_from(&self.addresses);
    }

    pub(crate) fn new(releases: PathBuf, state: PathBuf, addresses: Vec<SocketAddr>) -> Self {
        Self {
            side: Side::A,
            release_variables: ReleaseVariables::default(),
            assignments: watch::channel(Arc::default()).1,
            directories: Directories { releases, state },
            addresses,
            keepers: None,
            foreign: Mutex::default(),
            check_running: Arc::default(),
            sharing_assets: Arc::default(),
            asset_stagings: Mutex::default(),
            is_balancer_usable: Arc::default(),
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, ForeignListeners> {
        self.foreign.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
