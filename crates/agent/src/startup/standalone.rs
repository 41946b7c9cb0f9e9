//! Stops and starts services while no agent runs: when the host shuts down, and when the agent
//! cannot start.

use std::sync::Arc;

use host::{masking::ServiceMasks, shutdown::Service, store::HostStore, wiring::HostContext};
use model::ServiceName;
use ports::fault::Chain;
use supervisor::cgroup::{CgroupError, Delegation};
use tracing::warn;

use super::run::{RunError, cgroups, open_store};
use crate::{
    adapters::Adapters,
    configuration::{Configuration, Version, service::Table},
    services::standalone,
    state_dir::StateDir,
};

/// Drains and stops all services. Fails while an agent runs, because that agent holds the state
/// directory's lock.
pub(super) async fn shut_down(configuration: &Configuration) -> Result<(), RunError> {
    let settings = configuration.settings();
    let state = StateDir::open(&settings.agent.state_dir, &settings.agent.host)?;
    let adapters = Adapters::open(&settings).await?;
    let resources = Resources::open(configuration, &state, Delegation::find(), adapters)?;
    let services: Vec<_> =
        settings.services.keys().filter_map(|name| resources.service(name)).collect();
    if host::shutdown::run(&services).await && services.len() == settings.services.len() {
        Ok(())
    } else {
        Err(RunError::Failed("some services may still run; the warnings above say why".into()))
    }
}

/// Starts stopped services when the agent itself cannot run, so that they do not stay down after a
/// reboot.
pub(super) async fn rescue(
    configuration: &Configuration,
    state: &StateDir,
    open_files: Option<u64>,
) {
    let steps = async {
        let settings = configuration.settings();
        // A service that needs nothing from AWS must start even if AWS is unreachable.
        let has_secrets = settings.services.values().any(|service| !service.secrets.is_empty());
        let adapters =
            if has_secrets { Adapters::open(&settings).await? } else { Adapters::default() };
        let mut resources = Resources::open(configuration, state, cgroups(), adapters)?;
        let started =
            host::rescue::start_stopped(&HostContext { open_files, ..resources.context() }).await;
        if !started.is_empty() && !has_secrets {
            resources.adapters = Adapters::open(&settings).await?;
        }
        for service in started.iter().filter_map(|name| resources.service(name)) {
            service.rejoin().await;
        }
        Ok::<_, RunError>(())
    };
    if let Err(error) = steps.await {
        warn!(error = %Chain(&error), "cannot return the stopped services to service");
    }
}

/// The owned parts of a [`HostContext`].
struct Resources {
    version: Arc<Version>,
    adapters: Adapters,
    store: Arc<HostStore>,
    cgroups: Result<Delegation, CgroupError>,
    masks: ServiceMasks,
}

impl Resources {
    fn open(
        configuration: &Configuration,
        state: &StateDir,
        cgroups: Result<Delegation, CgroupError>,
        adapters: Adapters,
    ) -> Result<Self, RunError> {
        let store = open_store(configuration, state, &adapters)?;
        let version = configuration.reloads().borrow().clone();
        Ok(Self { version, adapters, store, cgroups, masks: ServiceMasks::default() })
    }

    fn context(&self) -> HostContext<'_> {
        HostContext {
            settings: &self.version.settings,
            store: &self.store,
            secrets: self.adapters.secrets(),
            cgroups: &self.cgroups,
            open_files: None,
            masks: &self.masks,
        }
    }

    fn service(&self, name: &ServiceName) -> Option<Service> {
        standalone::open(&self.context(), &self.adapters, name, Table::of(&self.version, name)?)
            .inspect_err(
                |error| warn!(service = %name, error = %Chain(error), "cannot load the service"),
            )
            .ok()
    }
}
