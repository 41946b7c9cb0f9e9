//! Runs the host state machine of one service, and replaces it when the service's settings change.
//!
//! To the machine, a replacement looks like an agent restart: it resumes from its ledger, and no
//! process is touched (P8 in docs/ARCHITECTURE.md).

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use host::ledger;
use model::{
    ServiceName,
    host::{HostMachine, Ledger, MigrationProgress, Sighting},
};
use ports::fault::Chain;
use supervisor::responder::ResponderClient;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use super::{
    RunningService, ServiceError, Services,
    definitions::{as_started, for_next_release, with_last_port},
    outages,
};
use crate::{
    adapters::FreshReadings,
    configuration::{
        Keys, Version,
        service::{Scope, Table, UpdateContext},
    },
    services::host_termination::Drainable,
};
use host::wiring::{self, HostContext, Wiring};
use host::{
    clock,
    driver::{self, FailureCounts, MachineDeps, Reconfigure, ReloadPoint, Worlds},
    signatures::Guard,
    start_order::{Order, ServiceSightings},
    state_file,
};

/// Stores the settings with which the process was started, so that a restarted agent can report
/// which have changed.
pub(super) const STARTED_FILE: &str = "started.json";

/// The machine of one service, ready to run.
pub(super) struct Runner {
    settings: ServiceSettings,
    machine: Machine,
    order: Order,
}

/// A host machine with its adapters.
struct Machine {
    host: HostMachine,
    worlds: Worlds,
    /// The task that keeps the check responder running. Aborting the task does not stop the
    /// responder's process.
    responder: Option<AbortOnDropHandle<()>>,
}

/// The active and pending settings of one service.
struct ServiceSettings {
    services: Services,
    name: ServiceName,
    dir: PathBuf,
    sighting: watch::Sender<Option<Sighting>>,
    failures: watch::Sender<FailureCounts>,
    reloads: watch::Receiver<Arc<Version>>,
    applied: Table,
    /// The settings from this host's configuration, without the release's. `None` once a reload
    /// has removed the service.
    wanted: Option<Table>,
    /// The settings for the next machine.
    next: Option<Table>,
    /// Settings for which building a machine failed.
    refused: Option<Table>,
    started_with: Keys,
}

impl Runner {
    pub(super) fn open(
        services: Services,
        name: ServiceName,
        version: &Arc<Version>,
        sighting: watch::Sender<Option<Sighting>>,
        all_reports: &ServiceSightings,
    ) -> Result<Self, ServiceError> {
        let applied = Table::of(version, &name).expect("the name comes from this version");
        let order = Order::new(&name, &applied.settings, all_reports);
        let dir = services.context.state.service(&name)?;
        let started_with: Option<Keys> = state_file::read(&dir.join(STARTED_FILE)).ok().flatten();
        let wanted = Some(applied.clone());
        let next = None;
        let refused = None;
        let applied = as_started(applied, &name, &ledger::load(&dir)?, started_with.as_ref());
        let started_with = started_with.unwrap_or_else(|| applied.keys.clone());
        let mut reloads = services.context.configuration.reloads();
        reloads.mark_changed();
        let update = UpdateContext {
            scope: Scope::Launch,
            started_with: &started_with,
            is_balancer_reloaded: true,
        };
        let applied = applied.updated_from(&applied, update);
        let settings = ServiceSettings {
            services,
            name,
            dir,
            sighting,
            failures: watch::Sender::default(),
            reloads,
            applied,
            wanted,
            next,
            refused,
            started_with,
        };
        Ok(Self { machine: settings.build(&settings.applied)?, settings, order })
    }

    pub(super) async fn run(self) {
        let Self { mut settings, mut machine, order } = self;
        let context = settings.services.context.clone();
        let report_waiting = |waits_for| {
            let sighting = machine.host.sighting(clock::now());
            settings
                .sighting
                .send_replace(Some(Sighting { waits_for: Some(waits_for), ..sighting }));
        };
        tokio::select! {
            () = order.wait(machine.host.ledger(), &*machine.worlds.first.supervisor, report_waiting) => (),
            () = context.stop.cancelled() => return,
        }
        let failure = loop {
            let Machine { host, worlds, responder } = machine;
            let result = driver::run(host, worlds, settings.deps(), &mut settings).await;
            drop(responder);
            if let Err(error) = result {
                break ServiceError::from(error);
            }
            if context.stop.is_cancelled() {
                return;
            }
            let Some(next) = settings.next.take() else {
                info!(service = %settings.name, "the service is not in the configuration; its processes keep running");
                return settings
                    .services
                    .running_services
                    .send_modify(|running_services| drop(running_services.remove(&settings.name)));
            };
            machine = match settings.replace(next) {
                Ok(machine) => machine,
                Err(error) => break error,
            };
        };
        // The machine must not act without its ledger, so the agent exits. Its services keep
        // running.
        let cause = std::error::Error::source(&failure).unwrap_or(&failure);
        context.failed.send_replace(Some(format!("service {}: {}", settings.name, Chain(cause))));
    }
}

impl ServiceSettings {
    /// Builds a machine from the ledger on disk, and adds the service to the running services.
    fn build(&self, table: &Table) -> Result<Machine, ServiceError> {
        let Services { context, link, assignments, running_services, .. } = &self.services;
        let ledger = ledger::load(&self.dir)?;
        let mut settings = (*context.configuration.settings()).clone();
        settings.services.insert(self.name.clone(), table.settings.clone());
        let guard = Guard::open(&settings, &self.name, &self.dir, &ledger, assignments.clone())?;
        let host_context = HostContext {
            settings: &settings,
            store: &context.store,
            secrets: context.adapters.secrets(),
            cgroups: &context.cgroups,
            open_files: context.open_files,
            masks: &context.masks,
        };
        let is_site = context.configuration.has_site(&self.name);
        let responder = host::responder::open(&table.settings, &self.dir, &ledger, is_site);
        let balancer = |settings: &config::Balancer, port, dir: &Path| {
            let leader = Arc::new(FreshReadings::new(link.clone(), assignments.clone()));
            context.adapters.balancer(&self.name, settings, port, dir, (leader, responder.as_ref()))
        };
        let configuration = context.configuration.clone();
        let wiring = Wiring {
            balancer: Some(&balancer),
            responder: responder.clone(),
            peers: Some(self.services.distribution.clone()),
            assignments: assignments.clone(),
            checks: table.checks,
            read_settings: Some(Arc::new(move || configuration.on_disk().0.settings.clone())),
        };
        let (worlds, setup) = wiring::build(
            &host_context,
            (&self.name, &table.settings),
            (&self.dir, &ledger),
            guard,
            &wiring,
        )?;
        let targets = std::iter::once(&worlds.first)
            .chain(&worlds.second)
            .filter_map(|it| it.balancer.clone());
        let drainable = Drainable {
            service: self.name.clone(),
            sighting: self.sighting.subscribe(),
            targets: targets.collect(),
        };
        let running = RunningService {
            assignments: assignments.clone(),
            drainable,
            world: worlds.first.clone(),
            failures: self.failures.subscribe(),
            responder: responder.clone(),
            table: table.clone(),
            started_with: self.started_with.clone(),
        };
        running_services.send_modify(|running_services| {
            drop(running_services.insert(self.name.clone(), running));
        });
        let keep_running = |responder: Arc<ResponderClient>| {
            let name = self.name.clone();
            let assignments = assignments.clone();
            let link = link.clone();
            tokio::spawn(async move {
                let outages = outages::forward(&name, assignments, &link, &responder);
                tokio::join!(responder.keep_running(), outages);
            })
        };
        let responder = responder.map(keep_running).map(AbortOnDropHandle::new);
        Ok(Machine { host: HostMachine::new(setup, ledger), worlds, responder })
    }

    /// A machine with new settings, or with the old ones if the new ones cannot be used.
    fn replace(&mut self, next: Table) -> Result<Machine, ServiceError> {
        match self.build(&next) {
            Ok(machine) => {
                info!(service = %self.name, "applied the new settings");
                if next.settings.address != self.applied.settings.address {
                    machine.worlds.first.context.distrust_listeners();
                }
                self.applied = next;
                Ok(machine)
            }
            Err(error) => {
                warn!(service = %self.name, error = %Chain(&error), "cannot apply the new settings; keeping the old ones");
                self.refused = Some(next);
                self.build(&self.applied)
            }
        }
    }

    fn deps(&self) -> MachineDeps {
        let Services { context, link, assignments, status_changed, .. } = self.services.clone();
        MachineDeps {
            service: self.name.clone(),
            dir: self.dir.clone(),
            reporter: Arc::new(link),
            assignments,
            sighting: self.sighting.clone(),
            failures: self.failures.clone(),
            phase_changed: status_changed,
            suspensions: context.suspensions.clone(),
            moved_data: context.moved_data.subscribe(),
            stop: context.stop.clone(),
        }
    }

    fn record_start(&mut self) {
        let file = self.dir.join(STARTED_FILE);
        if self.started_with == self.applied.keys && file.exists() {
            return;
        }
        self.started_with = self.applied.keys.clone();
        self.services.running_services.send_modify(|running_services| {
            running_services
                .entry(self.name.clone())
                .and_modify(|running| running.started_with = self.started_with.clone());
        });
        if let Err(error) = state_file::write(&file, &self.started_with) {
            warn!(error = %Chain(&error), "cannot record the settings that the process starts with");
        }
    }
}

impl Reconfigure for ServiceSettings {
    async fn changed(&mut self) {
        // The sender lives as long as `services` does.
        let _ = self.reloads.changed().await;
        self.wanted = Table::of(&self.reloads.borrow_and_update(), &self.name);
    }

    fn awaits_stop(&self) -> bool {
        let falls_back = self
            .services
            .assignments
            .borrow()
            .services
            .get(&self.name)
            .is_some_and(|it| it.falls_back);
        let placement =
            |it: &config::Service| (it.address.port(), it.instances, it.programs.holds_socket);
        let applied = &self.applied.settings;
        // The keys that came from the release stay as they are.
        let mut defined = self.applied.keys.clone();
        defined.retain(|key, _| !applied.host_keys.contains(key));
        let wanted = self.wanted.clone().map(|table| table.with_placement(&defined).settings);
        falls_back
            && applied.beside.is_some()
            && wanted.is_some_and(|it| placement(&it) != placement(applied))
    }

    fn should_stop_machine(&mut self, ledger: &Ledger, moment: ReloadPoint) -> bool {
        if moment != ReloadPoint::AfterEvent && self.wanted.is_some() {
            let (disk, _) = self.services.context.configuration.on_disk();
            self.wanted = Table::of(&disk, &self.name).or(self.wanted.take());
        }
        let scope = Scope::allowed_now(ledger, moment == ReloadPoint::Start);
        let assigned = self.services.assignments.borrow().clone();
        let wanted = self.wanted.clone().map(|table| {
            for_next_release(table, &self.name, ledger, assigned.services.get(&self.name))
        });
        let wanted = wanted.map(|table| with_last_port(table, ledger, &self.started_with));
        let must_stop = match (&wanted, scope) {
            (_, None) => false,
            (Some(wanted), Some(_)) if *wanted == self.applied => false,
            (Some(wanted), Some(scope)) => {
                let reloaded = self
                    .reloads
                    .borrow()
                    .settings
                    .services
                    .get(&self.name)
                    .map(|it| it.balancer.clone());
                let is_balancer_reloaded =
                    reloaded.as_ref() == self.wanted.as_ref().map(|it| &it.settings.balancer);
                let update =
                    UpdateContext { scope, started_with: &self.started_with, is_balancer_reloaded };
                let next = Some(self.applied.updated_from(wanted, update));
                self.next = next
                    .filter(|next| *next != self.applied && self.refused.as_ref() != Some(next));
                self.next.is_some()
            }
            // A removed service first finishes its work in progress, or the fleet would keep
            // waiting for it.
            (None, Some(_)) => {
                let migrates = ledger
                    .migration
                    .as_ref()
                    .is_some_and(|it| it.state != MigrationProgress::Ended);
                (ledger.change.is_none() || ledger.is_idle())
                    && !migrates
                    && ledger.reports.is_empty()
            }
        };
        if !must_stop && moment == ReloadPoint::Start {
            self.record_start();
        }
        must_stop
    }
}
