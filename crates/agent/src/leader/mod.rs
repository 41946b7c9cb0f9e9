//! The leader's tasks: planning, managing the voters, polling release channels and alarms, and
//! sending notifications.
//!
//! No task assumes that it is the only leader: the fleet machine validates every step again, and
//! each plan names the revision it is based on.

mod announcement;
pub(crate) mod former_bans;
pub(crate) mod gates;
mod jobs;
mod lost_cluster;
mod release_channels;
mod replicas;
mod target_sweep;
mod voters;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::OptionFuture;
use model::{
    Revision, ServiceName, Timestamp,
    fleet::{Fleet, Mutation, Reply},
    planner::{self, Plan, Sightings, Successors},
};
use raft::{RaftStatus, Role};
use tokio::sync::{Notify, watch};
use tracing::{info, warn};

use self::announcement::Announcement;
pub(crate) use self::release_channels::TASK_PREFIX as CHANNEL_TASK_PREFIX;
use crate::{
    cluster::{
        leadership::{LeaderState, Leadership},
        link::Link,
        throttle::Throttle,
    },
    context::Context,
    distribution::Distribution,
    notifications,
    tasks::Task,
};
use host::clock;

/// Timeout of the leader's own proposals.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before retrying a fully rejected plan, if the state has not changed.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);

/// Pause before retrying an uncommitted plan, if the state has not changed.
const UNCOMMITTED_PAUSE: Duration = Duration::from_millis(200);

/// Runs the leader's tasks whenever this node is the leader, until the agent stops.
pub(crate) async fn run(context: Arc<Context>, link: Link, distribution: Arc<Distribution>) {
    let Context { leadership, inventory, stop, tasks, .. } = &*context;
    let silent_after = context.settings.timers.silent_after;
    let mut status = link.node().status();
    let mut behind = link.behind();
    while !link.is_outdated() {
        tokio::select! {
            () = stop.cancelled() => return,
            elected = status.wait_for(|status| status.role == Role::Leader) => if elected.is_err() { return },
        }
        // The local role may be stale, so a quorum must confirm it.
        if !link.node().confirm_leader(Duration::from_secs(2)).await {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        }

        // The benchmarks parse this message.
        info!("this agent leads");
        leadership.begin(first_sightings(&link, silent_after));
        inventory.set_leading(true);
        let sweep = context.adapters.balancer_groups().map(|groups| {
            tasks.repeat(target_sweep::Sweep::new(link.clone(), leadership.clone(), groups))
        });
        let lost_cluster = context.adapters.lifecycle(&context.settings).map(|cloud| {
            tasks.repeat(lost_cluster::LostCluster {
                link: link.clone(),
                leadership: leadership.clone(),
                inventory: inventory.clone(),
                cloud,
                created: BTreeMap::new(),
                retries: 0,
            })
        });
        tokio::select! {
            () = stop.cancelled() => return,
            _ = behind.wait_for(Option::is_some) => (),
            () = tasks.run("planner".into(), |task| adopt_and_plan(task, &context, &link)) => (),
            () = tasks.run("job planner".into(), |task| jobs::run(task, &link, leadership)) => (),
            () = tasks.repeat(voters::Voters::new(link.clone(), inventory.clone(), leadership.clone())) => (),
            () = tasks.repeat(replicas::Replicas::new(link.clone(), leadership.clone())) => (),
            Some(()) = OptionFuture::from(sweep) => (),
            Some(()) = OptionFuture::from(lost_cluster) => (),
            () = tasks.repeat(Announcement { context: context.clone(), link: link.clone() }) => (),
            () = tasks.repeat(gates::WindowRefresh { link: link.clone(), leadership: leadership.clone() }) => (),
            () = tasks.run("alarms".into(), |_| gates::alarms::run(&context, &link)) => (),
            () = notifications::run(&context, &link) => (),
            () = tasks.run("channels".into(), |_| release_channels::run(&link, leadership, &context, &distribution)) => (),
        }

        leadership.end();
        link.set_successors(Successors::default());
        inventory.set_leading(false);
        info!("this agent lost leadership");
    }
}

/// Counts each host's silence from the election, and not from the first plan. A status awaits a
/// dead host for the same time, so `status --check` cannot pass in between.
fn first_sightings(link: &Link, silent_after: Duration) -> Sightings {
    let fleet = link.node().state().borrow().clone();
    let now = clock::now();
    let mut sightings = Sightings::new(silent_after, now);
    sightings.observe(&fleet, now);
    sightings
}

async fn adopt_and_plan(task: Task, context: &Context, link: &Link) {
    if former_bans::adopt(context, link).await {
        plan(task, link, &context.leadership).await;
    }
}

/// Plans after every change and proposes the result, while this node is the leader.
async fn plan(task: Task, link: &Link, leadership: &Leadership) {
    let mut status = link.node().status();
    let mut state = link.node().state();
    let mut refused = BTreeMap::new();
    loop {
        if status.borrow_and_update().role != Role::Leader {
            return;
        }
        let fleet = state.borrow_and_update().clone();
        let Plan { mutations, mut wake, successors, .. } = decide(link, leadership, &fleet);
        link.set_successors(successors);
        let throttle = Throttle::after_scan(&fleet);
        drop(fleet);

        let mut error = None;
        for mutation in mutations {
            // After a stall, hundreds of hosts may look silent, but report again before their
            // `MarkSilent` is proposed. Marking such a host would cost two log entries,
            // and it would count as out of service in between. Drop the rest of the
            // plan too: it assumed that the host is silent, and the report has already triggered a
            // new plan.
            if matches!(&mutation, Mutation::MarkSilent { host } if !leadership.is_silent(host)) {
                break;
            }
            if let Some(retry_time) = retry_at(&refused, &mutation) {
                wake = wake.into_iter().chain([retry_time]).min();
                continue;
            }
            if let Err(why) = propose(link, mutation, &mut refused).await {
                error = Some(why);
                wake = wake.into_iter().chain([clock::now() + UNCOMMITTED_PAUSE]).min();
            }
        }

        task.record(error);
        throttle.wait().await;
        wait(&mut state, &mut status, &leadership.replan, wake).await;
    }
}

async fn wait<A>(
    state: &mut watch::Receiver<A>,
    status: &mut watch::Receiver<RaftStatus>,
    replan: &Notify,
    wake: Option<Timestamp>,
) {
    tokio::select! {
        _ = state.changed() => (),
        // The status changes with each heartbeat; only the loss of leadership matters here.
        _ = status.wait_for(|status| status.role != Role::Leader) => (),
        () = replan.notified() => (),
        () = clock::sleep_until(wake) => (),
    }
}

fn decide(link: &Link, leadership: &Leadership, fleet: &Fleet) -> Plan {
    // Read the windows before taking the lock, because looking up a time zone may read a file.
    let windows: Vec<_> =
        planner::wanted_windows(fleet).into_iter().map(|it| (it, gates::read_window(it))).collect();
    let now = clock::now();
    let planned = leadership.update(|LeaderState { sightings, holds, .. }| {
        sightings.set_voters(link.host().clone(), link.voter_hosts());
        sightings.observe(fleet, now);
        for (window, reading) in windows {
            sightings.record_window(window, reading, now);
        }
        let mut plan = planner::plan(fleet, sightings, now);
        sightings.time_holds(&plan.holds, now);
        *holds = std::mem::take(&mut plan.holds);
        plan
    });
    planned.unwrap_or_default()
}

/// Plans that the fleet machine rejected entirely. They are retried after a pause, so that a
/// disagreement with the planner shows in the log without causing a busy loop.
type RefusedPlans = BTreeMap<ServiceName, (Revision, Timestamp)>;

fn retry_at(refused: &RefusedPlans, mutation: &Mutation) -> Option<Timestamp> {
    let Mutation::Plan { service, planned_at, .. } = mutation else { return None };
    let (revision, until) = refused.get(service)?;
    (revision == planned_at && clock::now() < *until).then_some(*until)
}

/// Fails if the command was not committed.
async fn propose(
    link: &Link,
    mutation: Mutation,
    refused: &mut RefusedPlans,
) -> Result<(), String> {
    let plan = match &mutation {
        Mutation::Plan { service, planned_at, steps } => {
            Some((service.clone(), *planned_at, steps.clone()))
        }
        _ => None,
    };
    let command = link.command(mutation);
    match link.propose_locally(&command, PROPOSAL_TIMEOUT).await {
        Ok((_, Reply::Planned(results))) => {
            let Some((service, planned_at, steps)) = plan else { return Ok(()) };
            for (step, refusal) in steps
                .iter()
                .zip(&results)
                .filter_map(|(step, result)| Some((step, result.as_ref().err()?)))
            {
                warn!(%service, ?step, %refusal, "a step was refused");
            }
            if results.iter().all(Result::is_err) {
                refused.insert(service, (planned_at, clock::now() + REFUSED_PAUSE));
            }
        }
        // The service changed while the plan was in flight. The next plan uses the new state.
        Ok((_, Reply::Refused(refusal))) => tracing::debug!(%refusal, "plan refused"),
        Ok(_) => (),
        Err(redirect) => {
            tracing::debug!(why = redirect.why, "plan not committed");
            return Err(redirect.why);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
