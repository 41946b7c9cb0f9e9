//! Connects the state machine that updates this host's operating system (`@system`) to the cluster.

pub(crate) mod witness;

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    sync::Arc,
    time::Duration,
};

use host::{
    store::SystemStore,
    system::{Agent, Confirmation, SystemDeps},
};
use model::{ServiceName, fleet::Declaration, host::Sighting};
use ports::fault::Chain;

use crate::services::Services;

/// This host's declaration of `@system`.
pub(crate) fn declaration(system: &config::System) -> Declaration {
    let channel = system.channel.as_ref().map(|channel| channel.url.to_string());
    Declaration {
        port: 0,
        probe: None,
        balancer: None,
        channel,
        backs_up: false,
        notifies: false,
        beside_fallback: false,
        declines_jobs: false,
    }
}

/// Runs the system machine until the agent stops. Start it after the services.
pub(crate) async fn run(services: Services) {
    let context = services.context.clone();
    if let Some(Err(error)) = context.stop.run_until_cancelled(drive(services)).await {
        context.failed.send_replace(Some(format!("@system: {}", Chain(&*error))));
    }
}

async fn drive(services: Services) -> Result<(), Box<dyn Error + Send + Sync>> {
    let Services { context, link, distribution, assignments, .. } = services.clone();
    let settings = context.settings.clone();
    let state_dir = context.state.path();
    let Some(system) = settings.system.clone() else {
        // A system release that is being tried may have removed the [system] table. The guard
        // process then rolls it back, and expects the services to stay suspended until it
        // has finished.
        while supervisor::guard::is_running(&host::system::dir(state_dir)) {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        context.suspensions.request(BTreeMap::new());
        return Ok(());
    };
    let ledger = host::system::load_ledger(state_dir)?;
    let deps = SystemDeps {
        store: SystemStore::open(
            &context.store,
            &settings,
            &ledger,
            assignments.clone(),
            Some(distribution),
        )?,
        settings,
        system,
        config_path: context.configuration.path().to_owned(),
        assignments,
        reporter: Arc::new(link),
        suspensions: context.suspensions.clone(),
        agent: Box::new(services),
    };
    Ok(host::system::run(deps, ledger).await?)
}

#[ports::async_trait]
impl Agent for Services {
    async fn confirm(&self, checks: &Confirmation) -> Result<Vec<String>, String> {
        witness::confirm(&self.context, &self.link, checks).await
    }

    fn services(&self) -> BTreeMap<ServiceName, BTreeSet<ServiceName>> {
        self.running_services
            .borrow()
            .iter()
            .map(|(name, it)| (name.clone(), it.table.settings.after.clone()))
            .collect()
    }

    fn publish(&self, sighting: Sighting) {
        let step = Some(sighting.waits_for.clone());
        if self.context.system_status.send_replace(Some(sighting)).map(|before| before.waits_for)
            != step
        {
            self.status_changed.notify_one();
        }
    }
}
