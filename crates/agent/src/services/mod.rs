//! This host's services. Each has a runner. Reloading the configuration starts and stops runners as
//! needed.

pub(crate) mod data_stops;
mod definitions;
pub(crate) mod disk_space;
pub(crate) mod first_policy;
pub(crate) mod host_termination;
pub(crate) mod jobs;
pub(crate) mod launch_hook;
pub(crate) mod logs;
pub(crate) mod missed_migrations;
mod outages;
mod removals;
mod runner;
pub(crate) mod standalone;

use std::{collections::BTreeMap, sync::Arc};

use model::{
    ServiceName,
    fleet::{Assignment, Declaration},
};
use ports::fault::Chain;
use supervisor::responder::ResponderClient;
use tokio::{
    sync::{Notify, watch},
    task::JoinSet,
};
use tracing::error;

use self::runner::Runner;
use crate::{
    adapters,
    cluster::link::Link,
    configuration::{
        Keys, Version,
        service::{Scope, Table},
    },
    context::Context,
    distribution::Distribution,
    services::host_termination::Drainable,
    state_dir::StateError,
};
use host::wiring::WiringError;
use host::{isolation, orphans, start_order::ServiceSightings, state_file::FileError};

/// Why the services could not be started.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServiceError {
    #[error("start the services")]
    State(#[from] StateError),
    #[error("start the services")]
    Ledger(#[from] FileError),
    #[error(transparent)]
    Wiring(#[from] WiringError),
}

/// A service that this agent runs, as the rest of the agent sees it.
#[derive(Clone)]
pub(crate) struct RunningService {
    /// The service's status report and balancer targets.
    pub(crate) drainable: Drainable,
    /// The service's adapters, used to start one-off commands.
    pub(crate) world: Arc<host::driver::World>,
    pub(crate) failures: watch::Receiver<host::driver::FailureCounts>,
    responder: Option<Arc<ResponderClient>>,
    /// The settings in use.
    pub(crate) table: Table,
    /// The configuration keys and values with which the running process was started.
    started_with: Keys,
    assignments: watch::Receiver<Arc<Assignment>>,
}

impl RunningService {
    /// Whether another host has the service's data.
    pub(crate) fn stands_by(&self) -> bool {
        self.assignments.borrow().standby.contains(&self.drainable.service)
    }
}

/// The services that this agent runs.
pub(crate) type RunningServices = BTreeMap<ServiceName, RunningService>;

/// The runners' shared dependencies.
#[derive(Clone)]
pub(crate) struct Services {
    pub(crate) context: Arc<Context>,
    pub(crate) link: Link,
    pub(crate) distribution: Arc<Distribution>,
    pub(crate) assignments: watch::Receiver<Arc<Assignment>>,
    /// Notified when the leader should get a status report immediately.
    pub(crate) status_changed: Arc<Notify>,
    pub(crate) running_services: watch::Sender<RunningServices>,
}

impl Services {
    /// Opens all services. The returned future runs them, and any that a reload adds.
    pub(crate) fn start(self) -> Result<impl Future<Output = ()> + Send + 'static, ServiceError> {
        let mut reloads = self.context.configuration.reloads();
        let version = reloads.borrow_and_update().clone();
        let first: Vec<Runner> = self.open_new(&version).into_iter().collect::<Result<_, _>>()?;
        let interrupted = host::transfer::Restore::interrupted(self.context.state.path());
        tokio::task::spawn_blocking(move || drop(interrupted));
        Ok(async move {
            let state = self.context.settings.agent.state_dir.clone();
            tokio::task::spawn_blocking(move || host::images::remove_unused_roots(&state));
            let mut runners: JoinSet<()> = first.into_iter().map(Runner::run).collect();
            loop {
                let settings = self.context.configuration.settings();
                orphans::retire_responders(&settings);
                atomicfile::blocking(|| isolation::update(&settings, None));
                let attempted = self
                    .context
                    .stop
                    .run_until_cancelled(self.run_removals())
                    .await
                    .unwrap_or_default();
                tokio::select! {
                    Ok(()) = reloads.changed() => (),
                    () = self.removals_due(&attempted) => (),
                    Some(ended) = runners.join_next() => if let Err(error) = ended && error.is_panic() {
                        std::panic::resume_unwind(error.into_panic());
                    },
                    () = self.context.stop.cancelled() => return drop(runners.join_all().await),
                }
                let version = reloads.borrow_and_update().clone();
                for opened in self.open_new(&version) {
                    match opened {
                        Ok(runner) => drop(runners.spawn(runner.run())),
                        Err(error) => error!(error = %Chain(&error), "cannot load a new service"),
                    }
                }
            }
        })
    }

    /// Opens the services that are not running yet.
    fn open_new(&self, version: &Arc<Version>) -> Vec<Result<Runner, ServiceError>> {
        let known: ServiceSightings = self
            .running_services
            .borrow()
            .iter()
            .map(|(name, it)| (name.clone(), it.drainable.sighting.clone()))
            .collect();
        let names = version.settings.services.keys().filter(|name| !known.contains_key(*name));
        let new: Vec<_> = names.map(|name| (name.clone(), watch::Sender::new(None))).collect();
        let all_reports = new
            .iter()
            .map(|(name, sighting)| (name.clone(), sighting.subscribe()))
            .chain(known)
            .collect();
        new.into_iter()
            .map(|(name, sighting)| {
                Runner::open(self.clone(), name, version, sighting, &all_reports)
            })
            .collect()
    }
}

/// The part of a service's configuration that this host declares to the fleet. Hosts are compared
/// by port, probe and balancer before a rollout, so these come from `next`: the settings that the
/// rollout would apply.
pub(crate) fn declaration(applied: &config::Service, next: &config::Service) -> Declaration {
    Declaration {
        port: next.address.port(),
        probe: next.probe.as_ref().map(ToString::to_string),
        balancer: next.balancer.as_ref().map(adapters::declared),
        channel: applied.channel.as_ref().map(|channel| channel.url.to_string()),
        backs_up: applied.programs.before_migrate.is_some(),
        notifies: next.readiness == ports::supervisor::Readiness::Notify,
        beside_fallback: next.beside_fallback,
        declines_jobs: !applied.allows_jobs() || !next.allows_jobs(),
    }
}

/// These services' declarations to the fleet. Uses the configuration files on disk, because the
/// next rollout applies them even without a reload.
pub(crate) fn declarations(
    context: &Context,
    running_services: &RunningServices,
) -> BTreeMap<ServiceName, Declaration> {
    let (disk, _) = context.configuration.on_disk();
    let declare = |(name, running): (&ServiceName, &RunningService)| {
        let applied = &running.table.settings;
        (name.clone(), declaration(applied, disk.settings.services.get(name).unwrap_or(applied)))
    };
    running_services.iter().map(declare).collect()
}

/// The balancers of this host's services that `select` returns.
pub(crate) fn balancers(
    context: &Context,
    running_services: &RunningServices,
    select: fn(&ResponderClient) -> Vec<String>,
) -> Vec<api::v1::SilentBalancer> {
    let mut balancers = Vec::new();
    for (name, running) in running_services {
        let Some(responder) = &running.responder else { continue };
        let is_site = responder.is_site();
        // Skip a site that was removed from the configuration. Its responder runs until the new
        // settings apply.
        if is_site && !context.configuration.has_site(name) {
            continue;
        }
        let sources = select(responder).into_iter();
        balancers.extend(sources.map(|source| api::v1::SilentBalancer {
            service: name.to_string(),
            source,
            is_site,
        }));
    }
    balancers
}

/// Describes how this host differs from its configuration files. `status` prints each notice after
/// the host's name.
pub(crate) fn notices(context: &Context, running_services: &RunningServices) -> Vec<String> {
    let mut notices = Vec::from_iter(context.termination_notice.borrow().clone());
    notices.extend(disk_space::notice(context.state.path()));
    notices.extend(context.configuration.notices());
    let (disk, _) = context.configuration.on_disk();
    let loaded = context.configuration.settings();
    for (name, running) in running_services {
        let Some(on_disk) = Table::of(&disk, name) else { continue };
        notices.extend(definitions::override_notice(name, running, &on_disk.settings));
        notices.extend(definitions::unshared_notice(&disk.settings, name, running_services));
        notices.extend(definitions::unused_data_notice(
            &loaded.agent.state_dir,
            name,
            running_services,
        ));
        notices.extend(definitions::kept_folders_notice(&loaded.agent.state_dir, name));
        notices.extend(running.world.assets_notice());
        notices.extend(running.world.disk_problem().map(|it| disk_space::data_notice(name, &it)));
        notices.extend(definitions::limits_notice(name, running, &on_disk.settings));
        let has_process = running
            .drainable
            .sighting
            .borrow()
            .as_ref()
            .is_some_and(|sighting| sighting.pid.is_some());
        let started_with = if has_process { &running.started_with } else { &on_disk.keys };
        let pending = running.table.pending(started_with, &on_disk);
        let changes_placement = pending.iter().any(|key| Scope::of(key) == Scope::Placement);
        let qualifier = if changes_placement && running.table.settings.beside.is_some() {
            " that stops first (policy: beside = false)"
        } else {
            ""
        };
        if !pending.is_empty() {
            notices.push(format!(
                "applies new settings of {name} at its next change{qualifier}: {}",
                pending.join(", ")
            ));
        }
    }
    notices.extend(
        running_services
            .values()
            .filter_map(|running| running.responder.as_ref())
            .flat_map(|it| it.notices()),
    );
    let missing = loaded.services.keys().filter(|name| !running_services.contains_key(*name));
    notices
        .extend(missing.map(|name| format!("could not load service {name}; see its agent's log")));
    notices.extend(orphans::notices(&loaded));
    notices.extend(isolation::notice());
    notices.extend(config::token_notices(&loaded.people));
    // Report a pending reboot only for script systems. On NixOS, the running system differs from
    // the boot default whenever a new system is being tried, and `status` already shows a
    // lasting difference as drift.
    let script = loaded
        .system
        .as_ref()
        .map(|system| system.kind)
        .filter(|kind| *kind == model::system::Kind::Script);
    notices.extend(script.and_then(host::system::pending_reboot).map(|why| {
        format!("needs a reboot, because {why}: `deployinator system reboot --if-needed`")
    }));
    notices
}
