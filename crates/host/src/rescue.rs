//! Brings services back when the agent itself cannot run: after a reboot with a full disk, say, or with unusable TLS files.
//!
//! Promise: only the release that last served is started, and only where nothing runs. No fleet is asked, and nothing has to be written.

use std::{fs, path::Path};

use crate::ledger;
use model::{
    Fence, Incarnation, Revision, ServiceName,
    host::{Denied, Side},
};
use ports::fault::Chain;
use tokio::sync::watch;
use tracing::{error, warn};

use crate::checks::service as checks;
use crate::wiring::{self, HostContext, Wiring};

/// Starts each service that served and does not run.
pub async fn start_stopped(host_context: &HostContext<'_>) {
    let mut services: Vec<_> = host_context.settings.services.iter().collect();
    // Nothing waits here: one that starts too early is restarted by its keeper.
    services.sort_by_key(|(_, mine)| mine.after.len());
    for (service, mine) in services {
        if let Err(why) = rescue_one(host_context, service, mine).await {
            error!(%service, why, "it is not started");
        }
    }
}

async fn rescue_one(
    host_context: &HostContext<'_>,
    service: &ServiceName,
    mine: &config::Service,
) -> Result<(), String> {
    let words = |error: &dyn std::error::Error| Chain(error).to_string();
    let dir = ledger::service_dir(&host_context.settings.agent.state_dir, service);
    let ledger = ledger::load(&dir).map_err(|error| words(&error))?;
    let Some(release) = ledger.last_served() else { return Ok(()) };
    let wiring = Wiring { balancer: None, assignments: watch::channel(Default::default()).1 };
    // No guard: a host needs no signatures for the release that it serves.
    let (worlds, _) = wiring::build(host_context, (service, mine), (&dir, &ledger), None, &wiring)
        .map_err(|it| words(&it))?;
    let world = worlds.second.as_ref().filter(|_| ledger.front() == Side::B).unwrap_or(&worlds.first);
    let observed = world.supervisor.observe().await.map_err(|error| words(&error))?;
    let observed = observed.of(ledger.front());
    let releases = checks::places(host_context.settings).releases;
    let folder =
        mine.programs.working_directory.clone().unwrap_or_else(|| releases.join(release.id.as_str()));
    if !observed.nothing_runs() || runs_unrecorded(service, &folder) {
        return Ok(());
    }
    let never = Fence { incarnation: Incarnation::default(), revision: Revision(0) };
    let fence = observed.fence.max(ledger.fence).unwrap_or(never);
    world.rescue(fence, release).await.map_err(|denied| match denied {
        Denied::Fault(fault) => fault.text,
        Denied::Exec { text } | Denied::Occupied { text } => text,
        Denied::Stale { newest } => format!("its keeper has seen fence {newest}"),
    })?;
    warn!(%service, release = %release.id, "the release that last served was started, though the agent cannot run");
    Ok(())
}

/// A keeper that was killed before it could write its record has left a process that the next keeper does not know.
fn runs_unrecorded(service: &ServiceName, folder: &Path) -> bool {
    let (variable, folder) = (format!("DEPLOYINATOR_SERVICE={service}"), folder.canonicalize().ok());
    fs::read_dir("/proc").into_iter().flatten().flatten().map(|process| process.path()).any(|process| {
        let environment = || fs::read(process.join("environ")).unwrap_or_default();
        fs::read_link(process.join("cwd")).ok() == folder
            && environment().split(|byte| *byte == 0).any(|it| it == variable.as_bytes())
    })
}
