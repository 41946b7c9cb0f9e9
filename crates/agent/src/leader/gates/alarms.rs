//! Polls the alarms that the planner wants. Each has its own task, so a source that hangs delays no
//! other.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use config::{Alarms, AllowedSource};
use host::clock;
use model::{
    planner::{AlarmQuery, AlarmReading, wanted_alarms},
    policy::AlarmSource,
};
use tokio::{
    sync::watch,
    task::{AbortHandle, JoinSet},
    time::sleep,
};
use tracing::info;

use crate::{cluster::link::Link, context::Context};

/// Minimum time between two scans of the fleet.
const MIN_SCAN_INTERVAL: Duration = Duration::from_millis(200);
/// A reading stays valid for as long as this many polls would take if each timed out.
const VALID_POLLS: u32 = 3;

/// Aborts the task when dropped, which also kills any alarm program that is running.
struct Poller {
    query: watch::Sender<AlarmQuery>,
    task: AbortHandle,
}

impl Drop for Poller {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Runs a poller for each wanted alarm while this node is the leader.
pub(crate) async fn run(context: &Arc<Context>, link: &Link) {
    let mut state = link.node().state();
    let mut tasks = JoinSet::new();
    let mut pollers = BTreeMap::new();
    loop {
        let wanted = wanted_alarms(&state.borrow_and_update());
        let mut previous = std::mem::take(&mut pollers);
        for query in wanted {
            let key = (query.service.clone(), query.rollout, query.alarm.name.clone());
            let poller = previous.remove(&key).unwrap_or_else(|| {
                let name = format!("alarm {} of {}", query.alarm.name, query.service);
                let (query, queries) = watch::channel(query.clone());
                let task =
                    context.tasks.run(name, |_| poll(context.clone(), link.clone(), queries));
                Poller { query, task: tasks.spawn(task) }
            });
            poller.query.send_replace(query);
            pollers.insert(key, poller);
        }
        drop(previous);
        sleep(MIN_SCAN_INTERVAL).await;
        while tasks.try_join_next().is_some() {}
        if state.changed().await.is_err() {
            return;
        }
    }
}

/// Polls one alarm. A changed query does not cancel a read in progress, or a slow source would
/// never be read during a fast wave.
async fn poll(context: Arc<Context>, link: Link, queries: watch::Receiver<AlarmQuery>) {
    let mut logged: Option<AlarmReading> = None;
    loop {
        let query = queries.borrow().clone();
        let settings = context.configuration.settings();
        let settings = &settings.alarms;
        let asked_at = clock::now();
        let fleet = link.node().state().borrow().clone();
        let (reading, value) = context.adapters.read_alarm(&query, &fleet, settings).await;
        drop(fleet);
        if logged.as_ref() != Some(&reading) {
            info!(service = %query.service, alarm = query.alarm.name, ?reading, "an alarm has a new state");
            logged = Some(reading.clone());
        }
        let valid_for = (settings.poll + time_limit(settings, &query.alarm.source)) * VALID_POLLS;
        context.leadership.update(|state| {
            state.sightings.record_alarm(&query, reading, asked_at, valid_for);
            state.sightings.record_alarm_value(&query, value);
        });
        context.leadership.replan.notify_one();
        sleep(settings.poll).await;
    }
}

fn time_limit(settings: &Alarms, source: &AlarmSource) -> Duration {
    match settings.allowed(source) {
        Ok(AllowedSource::Program(_, program)) => program.timeout,
        _ => settings.timeout,
    }
}
