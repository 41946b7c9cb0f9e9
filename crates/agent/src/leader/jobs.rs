//! Runs the job planner, and proposes its steps.

use std::time::Duration;

use host::clock;
use model::{
    fleet::{Fleet, Reply},
    planner::jobs::{JobPlan, JobPlanner},
};
use tokio::time::sleep;

use super::{PROPOSAL_TIMEOUT, REFUSED_PAUSE};
use crate::{
    cluster::{leadership::Leadership, link::Link},
    tasks::Task,
};

/// The wall clock can jump, so the task polls it instead of sleeping until a job is due.
const INTERVAL: Duration = Duration::from_secs(1);
/// Limits the work during a rollout, when the state changes constantly.
const MIN_PAUSE: Duration = Duration::from_millis(100);

/// Runs until the future is dropped.
pub(super) async fn run(task: Task, link: &Link, leadership: &Leadership) {
    let mut state = link.node().state();
    loop {
        let fleet = state.borrow_and_update().clone();
        let JobPlan { mutations, forecasts } = plan(leadership, &fleet).unwrap_or_default();
        drop(fleet);
        let has_jobs = !forecasts.is_empty();
        leadership.update(|leader| leader.jobs = forecasts);
        let mut error = None;
        for mutation in mutations {
            match link.propose_locally(&link.command(mutation), PROPOSAL_TIMEOUT).await {
                Ok((_, Reply::Refused(refusal))) => error = Some(refusal.to_string()),
                Ok(_) => (),
                Err(redirect) => {
                    error = Some(redirect.why);
                    break;
                }
            }
        }
        task.record(error.as_ref());
        sleep(if error.is_some() { REFUSED_PAUSE } else { MIN_PAUSE }).await;
        tokio::select! {
            _ = state.changed() => (),
            () = sleep(INTERVAL), if has_jobs => (),
        }
    }
}

fn plan(leadership: &Leadership, fleet: &Fleet) -> Option<JobPlan> {
    let mut services = fleet.services.iter();
    if services.all(|(name, service)| {
        service.jobs().is_empty() && fleet.defined_jobs(name).next().is_none()
    }) {
        return None;
    }
    // Plan with copies instead of under the lock, because looking up a time zone may read a file.
    let (sightings, holds) =
        leadership.update(|leader| (leader.sightings.clone(), leader.holds.clone()))?;
    let planner = JobPlanner {
        fleet,
        sightings: &sightings,
        holds: holds.iter().map(|(hold, _)| hold).collect(),
        now: clock::now(),
        wall: clock::wall(),
        calendar: &|cron, at| schedule::due_times(cron, at).map_err(|error| error.to_string()),
    };
    Some(planner.plan())
}
