//! Opens a service's keepers and balancer without a cluster or a host machine.

use std::{path::Path, sync::Arc, time::Duration};

use host::{
    ledger,
    shutdown::Service,
    state_file,
    wiring::{self, HostContext, Wiring, WiringError},
};
use model::ServiceName;
use ports::{Fault, Target, TargetHealth};
use tokio::sync::watch;

use super::{definitions::as_started, runner::STARTED_FILE};
use crate::{
    adapters::{Adapters, LeaderHealth},
    configuration::{Keys, service::Table},
};

/// Opens the service as a restarted agent would.
pub(crate) fn open(
    host_context: &HostContext,
    adapters: &Adapters,
    name: &ServiceName,
    table: Table,
) -> Result<Service, WiringError> {
    let dir = ledger::service_dir(&host_context.settings.agent.state_dir, name);
    let ledger = ledger::load(&dir)?;
    let started: Option<Keys> = state_file::read(&dir.join(STARTED_FILE)).ok().flatten();
    let table = as_started(table, name, &ledger, started.as_ref());
    let responder = host::responder::open(&table.settings, &dir, &ledger, false);
    let balancer = |settings: &config::Balancer, port, dir: &Path| {
        adapters.balancer(name, settings, port, dir, (Arc::new(NoLeader), responder.as_ref()))
    };
    let wiring = Wiring {
        balancer: Some(&balancer),
        responder: responder.clone(),
        peers: None,
        assignments: watch::channel(Arc::default()).1,
        checks: table.checks,
        read_settings: None,
    };
    let (worlds, _) =
        wiring::build(host_context, (name, &table.settings), (&dir, &ledger), None, &wiring)?;
    Ok(Service { name: name.clone(), after: table.settings.after, ledger, worlds })
}

/// Makes the balancer's adapter query AWS itself.
struct NoLeader;

#[ports::async_trait]
impl LeaderHealth for NoLeader {
    async fn target_health(
        &self,
        _: &str,
        _: &Target,
        _: Duration,
    ) -> Result<Option<(TargetHealth, Duration)>, Fault> {
        Ok(None)
    }
}
