//! The outside of one service on one host: what its host machine's effects are carried out with.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use config::Programs;
use model::host::Side;
use ports::{Balancer, ProbeSpec, Prober, ReleaseStore, Supervisor, Target, supervisor::Readiness};
use supervisor::cgroup::{Delegation, NoCgroups};

use super::{preverify::PreVerification, staging_progress::StagingProgress};
use crate::{
    checks::{Listener, Places},
    masking::{Mask, Masks},
    metadata_firewall::MetadataRule,
    secrets::Secrets,
};

/// The outside of one service on one host.
pub struct World {
    /// Where the service listens.
    pub address: SocketAddr,
    /// The balancer with this host's target; none for a headless service.
    pub balancer: Option<(Arc<dyn Balancer>, Target)>,
    /// The release store.
    pub store: Arc<dyn ReleaseStore>,
    /// The supervisor.
    pub supervisor: Box<dyn Supervisor>,
    /// The prober, and what it asks; none where a process that is up is enough.
    pub prober: Option<(Box<dyn Prober>, ProbeSpec)>,
    /// What its programs find in their environment, whichever the release.
    pub environment: BTreeMap<String, String>,
    /// When the service counts as ready.
    pub readiness: Readiness,
    /// How its programs are run.
    pub programs: Programs,
    /// What AWS keeps of their environment; none where that is nothing.
    pub secrets: Option<Arc<Secrets>>,
    /// The values that its output must not show.
    pub masks: Masks,
    /// Its rule about the metadata service.
    pub metadata: Option<Arc<MetadataRule>>,
    /// How far the release that is being staged is.
    pub stages: StagingProgress,
    /// What is verified while the host leaves the balancer.
    pub ahead: PreVerification,
    /// Where the service is at home on this host.
    pub site: Site,
    /// Where cgroups are made, or why there are none.
    pub cgroups: Result<Delegation, NoCgroups>,
}

impl World {
    /// Reads the service's secret values, and returns all that are known.
    pub(super) fn mask(&self) -> Arc<Mask> {
        self.masks.with(&self.programs.environment_files)
    }

    /// Whether there is more to being healthy than to run.
    #[must_use]
    pub fn is_probed(&self) -> bool {
        self.prober.is_some() || self.readiness == Readiness::Notify
    }
}

/// Where a service is at home on this host.
#[derive(Debug)]
pub struct Site {
    /// Which of its sides this is.
    pub(crate) side: Side,
    /// Where its programs come from, and what a start writes.
    pub(crate) places: Places,
    /// Where its instances are to listen.
    pub(crate) addresses: Vec<SocketAddr>,
    /// The directory of its keepers, if they listen for it.
    pub(crate) keepers: Option<PathBuf>,
    pub(super) strange: Mutex<ForeignListeners>,
    /// Held by the look under way. One that hangs goes on after its limit, and a second would only hang beside it.
    pub(super) looking: Arc<tokio::sync::Mutex<()>>,
}

/// What is known of other programs on the service's ports.
#[derive(Debug, Default)]
pub(super) struct ForeignListeners {
    /// Nothing of the service had run here when that was looked at last.
    pub(super) first: bool,
    /// Ports that none of its processes was started for by then.
    pub(super) untried: Vec<SocketAddr>,
    /// Who listened there right before the last start.
    pub(super) there_before: Vec<Listener>,
}

impl Site {
    /// The service has moved to these ports, so a listener that is there before its start is another program.
    pub fn distrust_listeners(&self) {
        self.lock().untried.clone_from(&self.addresses);
    }

    pub(crate) fn new(releases: PathBuf, state: PathBuf, addresses: Vec<SocketAddr>) -> Self {
        Self {
            side: Side::A,
            places: Places { releases, state },
            addresses,
            keepers: None,
            strange: Mutex::default(),
            looking: Arc::default(),
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, ForeignListeners> {
        self.strange.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
