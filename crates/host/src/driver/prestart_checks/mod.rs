//! Runs the prestart checks for the host machine, and keeps another program's responses from
//! passing as the service's.
//!
//! A listener counts as foreign only if none of the service's processes can have opened it: the
//! service has never run on this host, the running process was started for another port, or the
//! listener appeared while the service was stopped. A listener that appears with a start
//! (`docker run -p`, a systemd socket) belongs to the service.

mod stops;

use std::{collections::BTreeSet, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use config::Definition;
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

pub(super) use self::stops::Stop;
use super::world::World;
use crate::{
    checks::{self, Listener, process_variable},
    metadata_firewall,
    resolved::Resolver,
    writable,
};

/// Timeout for the checks. A hung file system or user database is not an obstacle, and does not
/// block a rollout.
pub(super) const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

impl World {
    /// Why this standby host could not start the service's last completed release.
    pub async fn start_obstacle(&self) -> Option<String> {
        let assignment = self.context.assignments.borrow().clone();
        let service = self.definitions.service.as_ref()?;
        let release = assignment.summaries.get(service)?.completed.last()?;
        if let Err(fault) = self.check_secrets(release) {
            return Some(Chain(&fault).to_string());
        }

        // A standby has no front release, whose probe would show that it needs the port.
        let probe = Definition::of(release, service, &BTreeSet::new()).ok().and_then(|it| it.probe);
        let needs_port = self.needs_port() || probe.as_ref().is_some_and(uses_port);
        let result = self.check_start(vec![release.clone()], true, needs_port).await;
        result.host.or(result.releases.into_iter().next().map(|(_, why)| why))
    }

    /// Finds the problems that are certain to make a start fail.
    pub(super) async fn run_prestart_checks(
        &self,
        releases: Vec<Release>,
        is_first_start: bool,
    ) -> PrestartResult {
        self.check_start(releases, is_first_start, self.needs_port()).await
    }

    async fn check_start(
        &self,
        releases: Vec<Release>,
        is_first_start: bool,
        needs_port: bool,
    ) -> PrestartResult {
        let new_addresses = if is_first_start {
            self.context.addresses.clone()
        } else {
            self.new_addresses().await
        };
        {
            let mut foreign = self.context.lock();
            (foreign.is_first_start, foreign.new_addresses) =
                (is_first_start, new_addresses.clone());
        }
        if let Some(secrets) = &self.secrets
            && let Err(fault) = secrets.check().await
        {
            return PrestartResult {
                host: Some(Chain(&fault).to_string()),
                ..PrestartResult::default()
            };
        }
        if let Some(rule) = &self.metadata
            && let Err(fault) = rule.renew(metadata_firewall::RENEW_INTERVAL).await
        {
            return PrestartResult {
                host: Some(Chain(&fault).to_string()),
                ..PrestartResult::default()
            };
        }
        let Ok(guard) = Arc::clone(&self.context.check_running).try_lock_owned() else {
            return PrestartResult::default();
        };
        let assigned = self.context.assignments.borrow().clone();
        let world = self.clone();
        let check = move || {
            let _guard = guard;
            let resolver = world.resolver();
            let Resolver { programs, directories, release_variables, .. } = &resolver;
            // Mask the files' current values in output, because the keeper may restart the service
            // with them.
            world.masks.add_files(&programs.environment_files);
            let taken = if needs_port {
                foreign_listeners(&new_addresses, is_first_start, world.context.keepers.as_deref())
            } else {
                Vec::new()
            };
            let taken = taken.first().map(checks::port_taken_message);
            let host = checks::check_host(programs, directories)
                .and(checks::check_directories(directories));
            let release_obstacle = |release: Release| {
                let root = resolver.staged(&release);
                let findings = checks::check_release(&resolver, &release, &root, release.migrates);
                // Compare only new releases with the fleet's record, so that a release that
                // completed under older agents stays usable.
                let is_new = root.is_dir() && !assigned.completed.contains(&release.id);
                let matches = || {
                    release_variables
                        .check_schema(&release, &root)
                        .and_then(|()| release_variables.check_definition(&release, &root))
                };
                let mismatch = is_new.then(|| matches().err()).flatten();
                let obstacle = mismatch
                    .or(findings.obstacles.into_iter().next())
                    .or_else(|| world.definitions.obstacle(&release))
                    // Only for new releases: a taken `EXPOSE` port must not block a restart or a
                    // rollback.
                    .or_else(|| {
                        is_new
                            .then(|| world.definitions.exposed_port_obstacle(&release, &root))
                            .flatten()
                    })
                    .or_else(|| is_new.then(|| world.replaced_link()).flatten())
                    .or_else(|| world.space_obstacle(&release, is_new))
                    // Staging ignores this obstacle, so it must not hide another.
                    .or_else(|| world.definitions.job_obstacle(&release))?;
                Some((release.id, obstacle))
            };
            PrestartResult {
                host: host.obstacles.into_iter().next().or(taken),
                beside: None,
                releases: releases.into_iter().filter_map(release_obstacle).collect(),
            }
        };
        match timeout(CHECK_TIMEOUT, tokio::task::spawn_blocking(check)).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) | Err(_) => {
                tracing::warn!(
                    "the prestart checks did not finish; any problem will show at the start"
                );
                PrestartResult::default()
            }
        }
    }

    /// A new release would not see the files that the current one has written there.
    fn replaced_link(&self) -> Option<String> {
        let (current, definition) = self.definitions.front()?;
        let service = self.definitions.service.as_ref()?;
        writable::replaced_link(&self.context.directories.state, service, &current.id, &definition)
    }

    /// Blocks a new release, or one whose mirror must be created, if only the disk reserve is left.
    /// That space is set aside for restarts and rollbacks.
    fn space_obstacle(&self, release: &Release, is_new: bool) -> Option<String> {
        let is_current =
            self.definitions.front().is_some_and(|(current, _)| current.id == release.id);
        if is_current || (!is_new && self.resolver().root(release).exists()) {
            return None;
        }
        checks::needs_reserve(&self.context.directories.state)
    }

    /// Whether a balancer, held socket or probe is known to use the service's port. Otherwise the
    /// service may not need it.
    fn needs_port(&self) -> bool {
        let probe =
            self.prober.clone().map(|(_, spec)| spec).or_else(|| self.definitions.front()?.1.probe);
        self.balancer.is_some()
            || self.programs.holds_socket
            || probe.as_ref().is_some_and(uses_port)
    }

    /// The addresses that the running processes were not started for, because the port changed or
    /// instances were added.
    async fn new_addresses(&self) -> Vec<SocketAddr> {
        let observation = timeout(CHECK_TIMEOUT, self.supervisor.observe()).await;
        let Ok(Ok(observation)) = observation else { return Vec::new() };
        let Some(start_ports) = ports_of(observation.side(self.context.side)) else {
            return Vec::new();
        };
        self.context
            .addresses
            .iter()
            .copied()
            .filter(|address| !start_ports.contains(&address.port()))
            .collect()
    }

    /// Records the foreign listeners on the ports that the service is about to use.
    ///
    /// # Errors
    /// This is the service's first start on this host, and a port is taken.
    pub(super) async fn record_foreign_listeners(&self) -> Result<(), Denied> {
        let (is_first_start, mut addresses) = {
            let mut foreign = self.context.lock();
            foreign.before_start.clear();
            (
                std::mem::take(&mut foreign.is_first_start),
                std::mem::take(&mut foreign.new_addresses),
            )
        };
        let stop = self.last_stop();
        let was_stopped = stop.is_some();
        if was_stopped {
            addresses.clone_from(&self.context.addresses);
        }
        if addresses.is_empty() || !self.needs_port() {
            self.forget_stop();
            return Ok(());
        }

        let keepers = self.context.keepers.clone();
        let mut listeners = tokio::task::spawn_blocking(move || {
            foreign_listeners(&addresses, is_first_start || was_stopped, keepers.as_deref())
        })
        .await
        .unwrap_or_default();
        if let Some(mut stop) = stop {
            listeners.retain(|it| is_first_start || !stop.has_left(it));
            if listeners.is_empty() {
                self.forget_stop();
            } else {
                // This start will fail, and the next one must notice the listener again.
                stop.foreign = listeners.iter().map(|it| it.socket).collect();
                self.save_stop(stop);
            }
        }
        if let Some(listener) = listeners.first().filter(|_| is_first_start) {
            return Err(Denied::Fault(ObservedFault {
                kind: FaultKind::Permanent,
                text: checks::port_taken_message(listener),
            }));
        }
        self.context.lock().before_start = listeners;
        Ok(())
    }

    /// Fails if a foreign listener from before the start would answer the probe.
    pub(super) fn check_foreign_listeners(&self) -> Result<(), ProbeError> {
        let mut foreign = self.last_stop().unwrap_or_default().foreign;
        foreign.extend(self.context.lock().before_start.iter().map(|it| it.socket));
        if foreign.is_empty() {
            return Ok(());
        }

        let mut open = checks::listeners_at(&self.context.addresses).into_iter();
        if let Some(listener) = open.find(|it| foreign.contains(&it.socket)) {
            let listener = checks::with_owner(listener);
            return Err(ProbeError::NotRun(checks::port_taken_message(&listener)));
        }
        self.context.lock().before_start.clear();
        self.forget_stop();
        Ok(())
    }
}

/// The ports that the running processes were started for. `None` if a process is not running, or
/// its environment is unreadable.
fn ports_of(observation: &Observation) -> Option<BTreeSet<u16>> {
    let port_of = |process: &Process| match process {
        Process::Running { pid, .. } => process_variable(*pid, "PORT")?.parse().ok(),
        Process::Stopped | Process::Exited { .. } => None,
    };
    observation.processes().iter().map(port_of).collect()
}

fn uses_port(probe: &ProbeSpec) -> bool {
    !matches!(probe, ProbeSpec::Command { .. })
}

/// The listeners at these addresses that cannot belong to the service.
fn foreign_listeners(
    addresses: &[SocketAddr],
    is_idle: bool,
    keepers: Option<&Path>,
) -> Vec<Listener> {
    let listeners = checks::listeners_at(addresses).into_iter().map(checks::with_owner);
    let is_foreign = |listener: &Listener| match &listener.owner {
        _ if listener.is_passed_to_service(keepers) => false,
        _ if is_idle => true,
        // A running service may listen on ports other than its configured one.
        Some(owner) => process_variable(owner.pid, "DEPLOYINATOR_RELEASE").is_none(),
        None => false,
    };
    listeners.filter(is_foreign).collect()
}

#[cfg(test)]
mod tests;
