//! Runs the prestart checks for the host machine, and keeps another program's responses from passing as the service's.
//!
//! A listener counts as foreign only if none of the service's processes can have opened it: the service has never run
//! on this host, or the running process was started for another port. A listener that appears with a start (`docker run
//! -p`, a systemd socket) belongs to the service.

use std::{collections::BTreeSet, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use model::{
    Release,
    host::{Denied, FaultKind, ObservedFault, PrestartResult, ProbeError},
};
use ports::{
    ProbeSpec,
    fault::Chain,
    supervisor::{Observation, Process},
};
use tokio::time::timeout;

use super::world::World;
use crate::{
    checks::{self, Listener, variable},
    metadata_firewall,
    resolved::Resolver,
};

/// Timeout for the checks. A hung file system or user database is not an obstacle, and does not block a rollout.
pub(super) const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

impl World {
    /// Finds the problems that are certain to make a start fail.
    pub(super) async fn look_ahead(&self, releases: Vec<Release>, first: bool) -> PrestartResult {
        let untried = if first { self.site.addresses.clone() } else { self.untried().await };
        {
            let mut foreign = self.site.lock();
            (foreign.first, foreign.untried) = (first, untried.clone());
        }
        if let Some(secrets) = &self.secrets
            && let Err(fault) = secrets.check().await
        {
            return PrestartResult { host: Some(Chain(&fault).to_string()), ..PrestartResult::default() };
        }
        if let Some(rule) = &self.metadata
            && let Err(fault) = rule.renew(metadata_firewall::RENEW_INTERVAL).await
        {
            return PrestartResult { host: Some(Chain(&fault).to_string()), ..PrestartResult::default() };
        }
        let Ok(guard) = Arc::clone(&self.site.check_running).try_lock_owned() else {
            return PrestartResult::default();
        };
        let listens = self.listens();
        let assigned = self.site.assignments.borrow().clone();
        let world = self.clone();
        let check = move || {
            let _guard = guard;
            let resolver = world.resolver();
            let Resolver { programs, directories, release_variables, .. } = &resolver;
            // The keeper may restart the service with newer values.
            world.masks.with(&programs.environment_files);
            let taken = if listens {
                foreign_listeners(&untried, first, world.site.keepers.as_deref())
            } else {
                Vec::new()
            };
            let taken = taken.first().map(checks::taken);
            let host = checks::check_host(programs, directories).and(checks::check_directories(directories));
            let of_release = |release: Release| {
                let root = resolver.staged(&release);
                let found = checks::check_release(&resolver, &release, &root, release.migrates);
                // A release that completed under older agents stays usable.
                let is_new = root.is_dir() && !assigned.completed.contains(&release.id);
                let matches = || {
                    release_variables
                        .check_schema(&release, &root)
                        .and_then(|()| release_variables.check_definition(&release, &root))
                };
                let mismatch = is_new.then(|| matches().err()).flatten();
                let obstacle = mismatch
                    .or(found.obstacles.into_iter().next())
                    .or_else(|| world.definitions.obstacle(&release))
                    // A taken inner port must not block a restart or a rollback.
                    .or_else(|| {
                        is_new.then(|| world.definitions.exposed_port_obstacle(&release, &root)).flatten()
                    })
                    .or_else(|| world.space_obstacle(&release, is_new))?;
                Some((release.id, obstacle))
            };
            PrestartResult {
                host: host.obstacles.into_iter().next().or(taken),
                beside: None,
                releases: releases.into_iter().filter_map(of_release).collect(),
            }
        };
        match timeout(CHECK_TIMEOUT, tokio::task::spawn_blocking(check)).await {
            Ok(Ok(outlook)) => outlook,
            Ok(Err(_)) | Err(_) => {
                tracing::warn!("the prestart checks did not finish; any problem will show at the start");
                PrestartResult::default()
            }
        }
    }

    /// The disk reserve is for restarts and rollbacks. It covers neither a new release nor the creation of a mirror.
    fn space_obstacle(&self, release: &Release, is_new: bool) -> Option<String> {
        let is_current = self.definitions.front().is_some_and(|(current, _)| current.id == release.id);
        if is_current || (!is_new && self.resolver().root(release).exists()) {
            return None;
        }
        checks::needs_reserve(&self.site.directories.state)
    }

    /// Whether a balancer, held socket or probe is known to use the service's port. Otherwise the service may not need it.
    fn listens(&self) -> bool {
        let probe = self.prober.clone().map(|(_, spec)| spec).or_else(|| self.definitions.front()?.1.probe);
        let uses_port = |spec| !matches!(spec, ProbeSpec::Command { .. });
        self.balancer.is_some() || self.programs.holds_socket || probe.is_some_and(uses_port)
    }

    /// The addresses that the running processes were not started for, because the port changed or instances were added.
    async fn untried(&self) -> Vec<SocketAddr> {
        let seen = timeout(CHECK_TIMEOUT, self.supervisor.observe()).await;
        let Ok(Ok(seen)) = seen else { return Vec::new() };
        let Some(tried) = ports_of(seen.of(self.site.side)) else { return Vec::new() };
        self.site.addresses.iter().copied().filter(|address| !tried.contains(&address.port())).collect()
    }

    /// Records the foreign listeners on the ports that the service is about to use.
    ///
    /// # Errors
    /// This is the service's first start on this host, and a port is taken.
    pub(super) async fn record_foreign_listeners(&self) -> Result<(), Denied> {
        let (first, untried) = {
            let mut foreign = self.site.lock();
            foreign.before_start.clear();
            (std::mem::take(&mut foreign.first), std::mem::take(&mut foreign.untried))
        };
        if untried.is_empty() || !self.listens() {
            return Ok(());
        }
        let keepers = self.site.keepers.clone();
        let found =
            tokio::task::spawn_blocking(move || foreign_listeners(&untried, first, keepers.as_deref()))
                .await
                .unwrap_or_default();
        if let Some(listener) = found.first().filter(|_| first) {
            return Err(Denied::Fault(ObservedFault {
                kind: FaultKind::Permanent,
                text: checks::taken(listener),
            }));
        }
        self.site.lock().before_start = found;
        Ok(())
    }

    /// Fails if a foreign listener from before the start would answer the probe.
    pub(super) fn check_responder(&self) -> Result<(), ProbeError> {
        let before = self.site.lock().before_start.clone();
        if before.is_empty() {
            return Ok(());
        }
        let now: BTreeSet<u64> =
            checks::listeners_at(&self.site.addresses).iter().map(|found| found.socket).collect();
        match before.iter().find(|listener| now.contains(&listener.socket)) {
            Some(listener) => Err(ProbeError::NotRun(checks::taken(listener))),
            None => Ok(()),
        }
    }
}

/// The ports that the running processes were started for. `None` if a process is not running, or its environment is unreadable.
fn ports_of(seen: &Observation) -> Option<BTreeSet<u16>> {
    let of_process = |process: &Process| match process {
        Process::Running { pid, .. } => variable(*pid, "PORT")?.parse().ok(),
        Process::Stopped | Process::Exited { .. } => None,
    };
    seen.processes().iter().map(of_process).collect()
}

/// The listeners at these addresses that cannot belong to the service.
fn foreign_listeners(addresses: &[SocketAddr], first: bool, keepers: Option<&Path>) -> Vec<Listener> {
    let found = checks::listeners_at(addresses).into_iter().map(checks::with_owner);
    let is_foreign = |found: &Listener| match &found.owner {
        _ if found.is_passed_to_service(keepers) => false,
        _ if first => true,
        // A running service may listen on ports other than its configured one.
        Some(owner) => variable(owner.pid, "DEPLOYINATOR_RELEASE").is_none(),
        None => false,
    };
    found.filter(is_foreign).collect()
}

#[cfg(test)]
mod tests;
