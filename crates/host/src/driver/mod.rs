//! Runs one host machine: feeds it events and performs its effects. The machine makes all
//! decisions.
//!
//! Each effect runs in its own task, except for a ledger write, which completes before any later
//! effect begins.

mod assets;
mod assignments;
mod convert;
mod definitions;
mod effects;
mod failure_counts;
mod full_disk;
mod image;
mod launch;
mod prestart_checks;
mod preverify;
mod probe_context;
mod probing;
mod sides;
mod staging_progress;
mod visitor;
mod world;

use std::{collections::BTreeSet, path::PathBuf, sync::Arc, time::Duration};

use model::{
    ServiceName,
    fleet::{Assignment, Availability, Report},
    host::{Answer, Effect, Event, HostMachine, Ledger, Side, Sighting},
};
use ports::{fault::Chain, supervisor::Process};
use tokio::{
    sync::{Notify, mpsc, watch},
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

pub(crate) use self::launch::LaunchPurpose;
pub use self::{
    definitions::{DefinedChecks, Definitions, MakeProber, ReadSettings},
    failure_counts::FailureCounts,
    preverify::PreVerification,
    probe_context::ProbeContext,
    sides::{Select, Worlds},
    staging_progress::StagingProgress,
    world::{SideContext, World},
};
use crate::{clock, current_link, ledger, state_file::FileError, system::Suspensions};

/// Delay before the supervisor is called again after an error.
const WATCH_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Minimum time between two warnings that a service is down.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Delivers a host machine's reports to the fleet.
#[ports::async_trait]
pub trait Reporter: Send + Sync {
    /// Retries until the fleet has accepted or refused the report.
    async fn report(&self, service: ServiceName, report: Report) -> Answer;
}

/// The dependencies of one host machine, other than its [`Worlds`].
pub struct MachineDeps {
    pub service: ServiceName,
    /// The service's directory.
    pub dir: PathBuf,
    pub reporter: Arc<dyn Reporter>,
    /// This host's assignment.
    pub assignments: watch::Receiver<Arc<Assignment>>,
    /// Receives the machine's status after each event.
    pub sighting: watch::Sender<Option<Sighting>>,
    /// Counts failed effects. It outlives the machine, which a reload may replace.
    pub failures: watch::Sender<FailureCounts>,
    /// Notified when the phase changes, so that the leader is told at once.
    pub phase_changed: Arc<Notify>,
    /// The connection to the state machine for system releases, which can suspend this service.
    pub suspensions: Suspensions,
    /// The services that must stop without a grant, because their data has moved away.
    pub moved_data: watch::Receiver<BTreeSet<ServiceName>>,
    /// Stops the machine at once. The next run resumes from the ledger.
    pub stop: CancellationToken,
}

/// The point at which a machine's settings are checked for changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReloadPoint {
    /// The machine is about to start `bin/serve`.
    Start,
    /// The machine is about to run the prestart checks, or to start `bin/migrate`.
    Preparation,
    /// The machine has handled an event.
    AfterEvent,
}

/// Decides when a machine must be replaced by one with new settings.
pub trait Reconfigure: Send {
    /// Returns when the wanted settings may have changed.
    fn changed(&mut self) -> impl Future<Output = ()> + Send;
    /// Whether the machine must stop at this point.
    fn should_stop_machine(&mut self, ledger: &Ledger, point: ReloadPoint) -> bool;
    /// Whether the host should decline a blue-green update, because its new settings apply only
    /// after a stop.
    fn awaits_stop(&self) -> bool;
}

fn reload_point_of(effect: &Effect) -> Option<ReloadPoint> {
    match effect {
        Effect::VerifyAndStart { .. } => Some(ReloadPoint::Start),
        Effect::PrestartCheck { .. } | Effect::Migrate { .. } => Some(ReloadPoint::Preparation),
        Effect::Beside(effect) | Effect::Only(_, effect) => reload_point_of(effect),
        _ => None,
    }
}

/// Runs the machine until it is cancelled, or `settings` ends it.
///
/// # Errors
/// The ledger could not be written. No effect that depended on the write was performed.
pub async fn run(
    mut machine: HostMachine,
    worlds: Worlds,
    deps: MachineDeps,
    settings: &mut impl Reconfigure,
) -> Result<(), FileError> {
    let MachineDeps {
        service,
        dir,
        reporter,
        assignments,
        sighting,
        failures,
        phase_changed,
        suspensions,
        mut moved_data,
        stop,
    } = deps;

    let world = worlds.first.clone();
    let worlds = Arc::new(worlds);
    let (event_tx, mut events) = mpsc::unbounded_channel();
    let mut running = JoinSet::new();
    running.spawn(watch_process(world.clone(), event_tx.clone()));
    running.spawn(world.clone().follow_assets(service.clone()));
    if let Some(rule) = &world.metadata {
        running.spawn(rule.clone().keep_installed());
    }
    current_link::update(&world, &service, machine.ledger());
    let mut assets = world.definitions.shared_assets.subscribe();
    let mut staging = world.staging.subscribe();
    let mut assignments = assignments::Assignments::new(service.clone(), assignments);
    let mut requests = suspensions.requests.subscribe();
    requests.mark_changed();
    moved_data.mark_changed();
    let mut next = Event::Booted;
    let mut last_warning = None;

    'events: loop {
        // Recheck the settings on a grant: the configuration files may have changed since the last
        // prestart check.
        let is_granted =
            matches!(&next, Event::Assigned { assignment, .. } if assignment.change.is_some());
        if is_granted && settings.should_stop_machine(machine.ledger(), ReloadPoint::Preparation) {
            break;
        }
        if let Event::PrestartChecked { obstacles: prestart, .. } = &mut next
            && settings.awaits_stop()
        {
            prestart.beside = Some(
                "its new port, instances or socket apply only after the old release has stopped"
                    .into(),
            );
        }

        let is_restoring = machine.ledger().returning;
        failures
            .send_modify(|counts| counts.record(&next, sighting.borrow().as_ref(), is_restoring));
        machine.set_hang_limit(world.definitions.hang_limit());
        for effect in machine.handle(next, clock::now()) {
            if reload_point_of(&effect)
                .is_some_and(|point| settings.should_stop_machine(machine.ledger(), point))
            {
                break 'events;
            }
            match effect {
                Effect::Persist(new_ledger) => {
                    ledger::save(&dir, (*new_ledger).clone())?;
                    world.track_releases(&new_ledger);
                    current_link::update(&world, &service, &new_ledger);
                }
                Effect::Log(text) => info!(%service, "{text}"),
                Effect::Propose { id, mut report } => {
                    full_disk::add_to_reason(&mut report, &world.context.directories.state);
                    // The handoff benchmark matches this message, which means that a report is
                    // being sent.
                    debug!(%service, ?report, "reports");
                    let reporter = reporter.clone();
                    let event_tx = event_tx.clone();
                    let service = service.clone();
                    running.spawn(async move {
                        let began = clock::now();
                        let answer = reporter.report(service, report).await;
                        let took = clock::now().since(began);
                        // The receiver is dropped only when the agent stops.
                        let _ = event_tx.send(Event::ReportAnswered { id, answer, took });
                    });
                }
                effect => {
                    let worlds = worlds.clone();
                    let event_tx = event_tx.clone();
                    running.spawn(async move {
                        if let Some(event) = worlds.perform(effect).await {
                            let _ = event_tx.send(event);
                        }
                    });
                }
            }
        }

        if settings.should_stop_machine(machine.ledger(), ReloadPoint::AfterEvent) {
            break;
        }
        suspensions.report(&service, &machine.status());
        let mut status = machine.sighting(clock::now());
        let recorded = machine.ledger();
        let is_down = status.availability == Availability::Out
            && recorded.last_served().is_some()
            && (!recorded.returning || status.restarts > 0);
        if is_down && last_warning.is_none_or(|last| clock::now().since(last) >= WARNING_INTERVAL) {
            last_warning = Some(clock::now());
            warn!(%service, why = status.problem, restarts = status.restarts, "the service is down on this host");
        }

        status.health.serving = Some(worlds.serving(&machine));
        status.health.misses_hangs = world.misses_hangs();
        status.health.probe_warning = world.probe_warning();
        status.health.shared_assets =
            world.definitions.front_has_assets().then(|| assets.borrow().releases.clone());
        status.staging_progress = world.staging.of(status.staging.as_ref());
        let urgent_fields = |status: &Sighting| {
            (
                status.phase,
                status.obstacle.clone(),
                status.obstacle_beside.clone(),
                status.health.other.clone(),
                status.health.shared_assets.clone(),
                status.health.probe_warning.clone(),
            )
        };
        let before = sighting.send_replace(Some(status));
        if before.as_ref().map(urgent_fields) != sighting.borrow().as_ref().map(urgent_fields) {
            phase_changed.notify_one();
        }

        next = tokio::select! {
            () = stop.cancelled() => break,
            () = settings.changed() => Event::DeadlinePassed,
            Some(event) = events.recv() => event,
            Some(assigned) = assignments.next() => {
                current_link::update(&world, &service, machine.ledger());
                match assigned.services.get(&service) {
                    Some(assignment) => {
                        if let Some(change) = &assignment.change {
                            let rollout = change.rollout.map(|rollout| rollout.0);
                            // The handoff benchmark matches this message.
                            debug!(%service, fence = %change.fence, rollout, "is assigned a change");
                        }
                        Event::Assigned { revision: assigned.revision, assignment: Box::new(assignment.clone()) }
                    }
                    None => Event::DeadlinePassed,
                }
            }
            Ok(()) = requests.changed() => match &*requests.borrow_and_update() {
                Some(suspended) => Event::Suspend(suspended.get(&service).copied()),
                None => Event::DeadlinePassed,
            },
            Ok(()) = moved_data.changed() => Event::DataMoved(moved_data.borrow_and_update().contains(&service)),
            // The machine has nothing to do, but the status report must be rebuilt.
            Ok(()) = staging.changed() => Event::DeadlinePassed,
            Ok(()) = assets.changed() => Event::DeadlinePassed,
            () = clock::sleep_until(machine.deadline()) => Event::DeadlinePassed,
            Some(joined) = running.join_next() => {
                if let Err(error) = joined && error.is_panic() {
                    // The task's event will never arrive. A new run resumes from the ledger and the
                    // observed state.
                    std::panic::resume_unwind(error.into_panic());
                }
                Event::DeadlinePassed
            }
        };
    }

    // Command probes are killed with their tasks. Requests already sent to the keeper continue.
    running.shutdown().await;
    Ok(())
}

async fn watch_process(world: Arc<World>, event_tx: mpsc::UnboundedSender<Event>) {
    let mut last_change = None;
    loop {
        let observed = match last_change {
            Some(last_change) => world.supervisor.changed(last_change).await,
            None => world.supervisor.observe().await,
        };
        match observed {
            Ok(observation) => {
                last_change = Some(observation.change_count);
                if let Some(secrets) = &world.secrets
                    && [Side::A, Side::B].into_iter().any(|side| {
                        matches!(observation.side(side).process, Process::Exited { .. })
                    })
                {
                    // A rotated secret may have caused the exit. The keeper restarts the service
                    // itself, with the values cached by then.
                    if let Err(fault) = secrets.after_exit() {
                        warn!(error = %Chain(&fault), "cannot refresh the secrets");
                    }
                }
                if event_tx.send(Event::ProcessChanged(observation)).is_err() {
                    return;
                }
            }
            Err(error) => {
                // A new keeper restarts its change counter.
                last_change = None;
                debug!(error = %Chain(&error), "cannot watch the supervisor");
                tokio::time::sleep(WATCH_RETRY_DELAY).await;
            }
        }
    }
}
