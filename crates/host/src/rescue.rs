//! Restarts services when the agent itself cannot run, such as after a reboot with a full disk or
//! with unusable TLS files.
//!
//! Only the release that last served is started, and only if nothing is running. This needs neither
//! the fleet nor a writable disk.

use std::{fs, path::Path};

use crate::ledger;
use config::Definition;
use model::{
    Fence, Incarnation, Revision, ServiceName,
    host::{Denied, Side},
};
use ports::fault::Chain;
use tokio::sync::watch;
use tracing::{error, warn};

use crate::wiring::{self, HostContext, Wiring};

/// Starts each service that has served and is not running. Returns the services that must join
/// their balancer: these, and those whose join has failed at an earlier attempt.
pub async fn start_stopped(host_context: &HostContext<'_>) -> Vec<ServiceName> {
    let mut started = Vec::new();
    let mut services: Vec<_> = host_context.settings.services.iter().collect();
    // There is no wait for dependencies: a service that starts too early is restarted by its
    // keeper.
    services.sort_by_key(|(_, configured)| configured.after.len());
    for (service, configured) in services {
        match rescue_one(host_context, service, configured).await {
            Ok(true) => started.push(service.clone()),
            Ok(false) => (),
            Err(why) => error!(%service, why, "cannot start the service"),
        }
    }
    started
}

/// Returns whether the service runs, and must join its balancer.
async fn rescue_one(
    host_context: &HostContext<'_>,
    service: &ServiceName,
    configured: &config::Service,
) -> Result<bool, String> {
    let message = |error: &dyn std::error::Error| Chain(error).to_string();
    let dir = ledger::service_dir(&host_context.settings.agent.state_dir, service);
    let ledger = ledger::load(&dir).map_err(|error| message(&error))?;
    let Some(release) = ledger.last_served() else { return Ok(false) };
    let definition = Definition::of(release, service, &configured.host_keys)?;
    let configured = &configured.with_placement(&definition);
    if let Some(responder) = crate::responder::open(configured, &dir, &ledger, false) {
        responder.set_default_probe(definition.probe);
        let domains = crate::sites::served_domains(&host_context.settings.agent.state_dir, service);
        responder.set_domain(domains.into_iter().next());
        if let Err(fault) = responder.start().await {
            error!(%service, error = %Chain(&fault), "the balancer's health checks are not answered");
        }
    }
    let wiring = Wiring {
        balancer: None,
        responder: None,
        peers: None,
        assignments: watch::channel(Default::default()).1,
        checks: Default::default(),
        read_settings: None,
    };
    // Skip the signature guard: a host needs no signatures for the release that it already serves.
    let (worlds, _) =
        wiring::build(host_context, (service, configured), (&dir, &ledger), None, &wiring)
            .map_err(|it| message(&it))?;
    let world =
        worlds.second.as_ref().filter(|_| ledger.front() == Side::B).unwrap_or(&worlds.first);
    let observed = world.supervisor.observe().await.map_err(|error| message(&error))?;
    let observed = observed.side(ledger.front());
    let folder = configured
        .programs
        .working_directory
        .clone()
        .unwrap_or_else(|| world.resolver().root(release));
    if !observed.nothing_runs() || runs_unrecorded(service, &folder) {
        return Ok(ledger.returning && ledger::is_marked_returning(&dir));
    }
    ledger::mark_returning(&dir);
    let lowest = Fence { incarnation: Incarnation::default(), revision: Revision(0) };
    let fence = observed.fence.max(ledger.fence).unwrap_or(lowest);
    world.rescue(fence, release).await.map_err(|denied| match denied {
        Denied::Fault(fault) => fault.text,
        Denied::Exec { text } | Denied::Occupied { text } => text,
        Denied::Stale { newest } => format!("its supervisor has seen a newer fence, {newest}"),
    })?;
    warn!(%service, release = %release.id, "started the release that last served, although the agent cannot run");
    Ok(true)
}

/// Whether the service has a process that no keeper knows about. That happens if a keeper is killed
/// after starting the process, but before recording it.
fn runs_unrecorded(service: &ServiceName, folder: &Path) -> bool {
    let variable = format!("DEPLOYINATOR_SERVICE={service}");
    let folder = folder.canonicalize().ok();
    fs::read_dir("/proc").into_iter().flatten().flatten().map(|process| process.path()).any(
        |process| {
            let environment = || fs::read(process.join("environ")).unwrap_or_default();
            fs::read_link(process.join("cwd")).ok() == folder
                && environment().split(|byte| *byte == 0).any(|it| it == variable.as_bytes())
                && !environment()
                    .split(|byte| *byte == 0)
                    .any(|it| it.starts_with(b"DEPLOYINATOR_RUN="))
        },
    )
}
