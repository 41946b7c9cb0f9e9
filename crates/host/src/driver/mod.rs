//! Runs one host machine: hands it events, and carries out its effects, each in a task of its own; only the ledger is written before whatever
//! follows it begins. Every choice is the machine's.

mod convert;
mod effects;
mod launch;
mod prestart_checks;
mod preverify;
mod sides;
mod staging_progress;
mod world;

use std::{path::PathBuf, sync::Arc, time::Duration};

use model::{
    ServiceName,
    fleet::{Assignment, Availability, Report},
    host::{Answer, Effect, Event, Host, Ledger, Side, Sighting},
};
use ports::{fault::Chain, supervisor::Process};
use tokio::{
    sync::{Notify, mpsc, watch},
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

pub(crate) use self::launch::surroundings;
pub use self::{
    preverify::PreVerification,
    sides::Worlds,
    staging_progress::StagingProgress,
    world::{Site, World},
};
use crate::{clock, ledger, secrets, state_file::FileError};

/// Pause before the supervisor is asked again after it did not answer.
const WATCH_PAUSE: Duration = Duration::from_millis(500);

/// Least time between two warnings that a service is down.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Delivers a host machine's reports to the fleet.
#[ports::async_trait]
pub trait Reporter: Send + Sync {
    /// Retries until the fleet has accepted or refused the report.
    async fn report(&self, service: ServiceName, report: Report) -> Answer;
}

/// What one host machine needs besides its world.
pub struct MachineDeps {
    /// The service it is for.
    pub service: ServiceName,
    /// The service's directory.
    pub dir: PathBuf,
    /// Delivers its reports.
    pub reporter: Arc<dyn Reporter>,
    /// What this host is to do.
    pub assignments: watch::Receiver<Arc<Assignment>>,
    /// What it looks like, after each event.
    pub sighting: watch::Sender<Option<Sighting>>,
    /// Told when its phase has changed, so that the leader hears of it at once.
    pub moved: Arc<Notify>,
    /// Ends it, at once: the next run goes on from the ledger.
    pub stop: CancellationToken,
}

/// Where a machine is when its settings are looked at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// It is about to start `bin/serve`.
    Start,
    /// It is about to check that a start would work, or to start `bin/migrate`.
    Preparation,
    /// It has handled an event.
    Between,
}

/// Decides when a machine has to make way for one with other settings.
pub trait Reconfigure: Send {
    /// Returns when the wanted settings may have changed.
    fn changed(&mut self) -> impl Future<Output = ()> + Send;
    /// Whether the machine ends here.
    fn ends_machine(&mut self, ledger: &Ledger, moment: Moment) -> bool;
}

fn moment_of(effect: &Effect) -> Option<Moment> {
    match effect {
        Effect::VerifyAndStart { .. } => Some(Moment::Start),
        Effect::LookAhead { .. } | Effect::Migrate { .. } => Some(Moment::Preparation),
        Effect::Beside(effect) => moment_of(effect),
        _ => None,
    }
}

/// Runs the machine until it is stopped, or `settings` ends it.
///
/// # Errors
/// The ledger could not be written: nothing was done that it should remember.
pub async fn run(
    mut machine: Host,
    worlds: Worlds,
    deps: MachineDeps,
    settings: &mut impl Reconfigure,
) -> Result<(), FileError> {
    let MachineDeps { service, dir, reporter, mut assignments, sighting, moved, stop } = deps;
    let (world, worlds) = (worlds.first.clone(), Arc::new(worlds));
    let (done, mut events) = mpsc::unbounded_channel();
    let mut running = JoinSet::new();
    running.spawn(watch_process(world.clone(), done.clone()));
    if let Some(rule) = &world.metadata {
        running.spawn(rule.clone().keep_installed());
    }
    let mut stages = world.stages.listen();
    assignments.mark_changed();
    let mut next = Event::Booted;
    let mut last_warning = None;
    'events: loop {
        // The last look ahead may be fresh, and still older than the files.
        let is_granted = matches!(&next, Event::Assigned { assignment, .. } if assignment.change.is_some());
        if is_granted && settings.ends_machine(machine.ledger(), Moment::Preparation) {
            break;
        }
        for effect in machine.handle(next, clock::now()) {
            if moment_of(&effect).is_some_and(|moment| settings.ends_machine(machine.ledger(), moment)) {
                break 'events;
            }
            match effect {
                Effect::Persist(remember) => ledger::save(&dir, *remember)?,
                Effect::Log(text) => info!(%service, "{text}"),
                Effect::Propose { id, report } => {
                    debug!(%service, ?report, "reports");
                    let (reporter, done, service) = (reporter.clone(), done.clone(), service.clone());
                    running.spawn(async move {
                        let began = clock::now();
                        let answer = reporter.report(service, report).await;
                        let took = clock::now().since(began);
                        // The loop is gone only when the agent stops.
                        let _ = done.send(Event::ReportAnswered { id, answer, took });
                    });
                }
                effect => {
                    let (worlds, done) = (worlds.clone(), done.clone());
                    running.spawn(async move {
                        if let Some(event) = worlds.perform(effect).await {
                            let _ = done.send(event);
                        }
                    });
                }
            }
        }
        if settings.ends_machine(machine.ledger(), Moment::Between) {
            break;
        }
        let mut seen = machine.sighting(clock::now());
        let remembered = machine.ledger();
        let is_down = seen.availability == Availability::Out
            && remembered.last_served().is_some()
            && (!remembered.returning || 0 < seen.restarts);
        if is_down && last_warning.is_none_or(|last| WARNING_INTERVAL <= clock::now().since(last)) {
            last_warning = Some(clock::now());
            warn!(%service, why = seen.trouble, restarts = seen.restarts, "the service is down on this host");
        }
        seen.staging_progress = world.stages.of(seen.staging.as_ref());
        let news = |seen: &Sighting| {
            (seen.phase, seen.obstacle.clone(), seen.obstacle_beside.clone(), seen.health.other.clone())
        };
        let before = sighting.send_replace(Some(seen));
        if before.as_ref().map(news) != sighting.borrow().as_ref().map(news) {
            moved.notify_one();
        }
        next = tokio::select! {
            () = stop.cancelled() => break,
            () = settings.changed() => Event::DeadlinePassed,
            Some(event) = events.recv() => event,
            Ok(()) = assignments.changed() => {
                let assigned = assignments.borrow_and_update().clone();
                match assigned.services.get(&service) {
                    Some(mine) => {
                        if let Some(change) = &mine.change {
                            let rollout = change.rollout.map(|rollout| rollout.0);
                            debug!(%service, fence = %change.fence, rollout, "is assigned a change");
                        }
                        Event::Assigned { revision: assigned.revision, assignment: Box::new(mine.clone()) }
                    }
                    None => Event::DeadlinePassed,
                }
            }
            // Nothing for the machine: what is sent to the leader is made anew.
            Ok(()) = stages.changed() => Event::DeadlinePassed,
            () = clock::sleep_until(machine.deadline()) => Event::DeadlinePassed,
            Some(ended) = running.join_next() => {
                if let Err(error) = ended && error.is_panic() {
                    // Its answer will never come. A new run goes on from the ledger and from what it finds.
                    std::panic::resume_unwind(error.into_panic());
                }
                Event::DeadlinePassed
            }
        };
    }
    // Programs that probe are killed with their tasks. What the keeper was asked to do goes on.
    running.shutdown().await;
    Ok(())
}

async fn watch_process(world: Arc<World>, done: mpsc::UnboundedSender<Event>) {
    let mut seen = None;
    loop {
        let news = match seen {
            Some(seen) => world.supervisor.changed(seen).await,
            None => world.supervisor.observe().await,
        };
        match news {
            Ok(observation) => {
                seen = Some(observation.change);
                if let Some(secrets) = &world.secrets
                    && [Side::A, Side::B]
                        .into_iter()
                        .any(|side| matches!(observation.of(side).process, Process::Exited { .. }))
                {
                    // It may have ended because one has changed. The keeper starts it again by itself, with what is known then.
                    let known = secrets.clone();
                    tokio::spawn(async move {
                        if let Err(fault) = known.renew(secrets::AFTER_AN_EXIT).await {
                            warn!(error = %Chain(&fault), "secrets are not renewed");
                        }
                    });
                }
                if done.send(Event::ProcessChanged(observation)).is_err() {
                    return;
                }
            }
            Err(error) => {
                // A new keeper counts from the start.
                seen = None;
                debug!(error = %Chain(&error), "watch the keeper");
                tokio::time::sleep(WATCH_PAUSE).await;
            }
        }
    }
}
