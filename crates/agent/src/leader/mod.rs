//! The leader's tasks: planning, managing the voters, polling release channels and alarms, and sending notifications.
//!
//! No task assumes that it is the only leader: the fleet machine validates every step again, and each plan names the
//! revision it is based on.

mod bans;
pub(crate) mod gates;
mod host_drift;
mod release_channels;
mod target_sweep;
mod voters;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::future::OptionFuture;
use model::{
    HostId, Revision, ServiceName, Timestamp,
    fleet::{Act, Fleet, Reply},
    host::Sighting,
    planner::{self, Hold, Plan, Sightings, Successors, TimedHold},
};
use raft::{RaftStatus, Role};
use tls::Expiry;
use tokio::sync::{Notify, watch};
use tracing::{info, warn};

pub(crate) use self::host_drift::{HostProfile, HostProfiles};
pub(crate) use self::release_channels::{TASK_PREFIX as CHANNEL_TASK_PREFIX, followed};
use crate::{
    cluster::{link::Link, recovery::announce::Announcement, throttle::Throttle},
    context::Context,
    distribution::Distribution,
    monitoring::notifications,
    tasks::Task,
};
use host::clock;

/// Timeout of the leader's own proposals.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before retrying a fully rejected plan, if the state has not changed.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);

/// Pause before retrying an uncommitted plan, if the state has not changed.
const UNCOMMITTED_PAUSE: Duration = Duration::from_millis(200);

/// A host's status report for each of its services. The values are in `Arc`s because a `BTreeMap` allocates room for
/// eleven even if it has one.
pub(crate) type ServiceReports = BTreeMap<ServiceName, Arc<Sighting>>;

/// The leader's in-memory state; empty while this agent is not the leader. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Leadership {
    inner: Arc<Mutex<Option<LeaderState>>>,
    replan: Arc<Notify>,
}

struct LeaderState {
    sightings: Sightings,
    holds: Vec<(Hold, Option<Duration>)>,
    reports: BTreeMap<HostId, (Timestamp, ServiceReports)>,
    troubles: BTreeMap<ServiceName, String>,
    setups: HostProfiles,
    /// Hosts that were refused because their certificates have expired.
    expired: BTreeMap<HostId, Expiry>,
}

impl LeaderState {
    fn new(sightings: Sightings) -> Self {
        let (holds, reports, troubles, setups, expired) = Default::default();
        Self { sightings, holds, reports, troubles, setups, expired }
    }
}

/// A snapshot of the leader's unreplicated state.
pub(crate) struct View {
    /// The reasons why rollouts are waiting.
    pub(crate) holds: Vec<TimedHold>,
    /// The age and content of each host's last status report.
    pub(crate) hosts: BTreeMap<HostId, (Duration, ServiceReports)>,
    /// The silent hosts, and how long each has been silent.
    pub(crate) silent: BTreeMap<HostId, Duration>,
    /// The error of each service whose channel cannot be read.
    pub(crate) troubles: BTreeMap<ServiceName, String>,
    pub(crate) setups: HostProfiles,
    /// Hosts that were refused because their certificates have expired.
    pub(crate) expired: BTreeMap<HostId, Expiry>,
}

impl Leadership {
    /// Records a host's status report. Returns `false`, and ignores the report, if this agent is not the leader.
    pub(crate) fn record_report(&self, host: &HostId, reports: ServiceReports, profile: HostProfile) -> bool {
        let now = clock::now();
        let mut inner = self.lock();
        let Some(leadership) = inner.as_mut() else { return false };
        let was_silent = !leadership.sightings.heard(host) || leadership.sightings.is_silent(host, now);
        leadership.sightings.hear(host, now);
        leadership.reports.insert(host.clone(), (now, reports));
        leadership.setups.0.insert(host.clone(), profile);
        leadership.expired.remove(host);
        if was_silent {
            self.replan.notify_one();
        }
        true
    }

    /// The profiles of the fleet's current hosts; empty if this agent is not the leader.
    pub(crate) fn setups(&self, fleet: &Fleet) -> HostProfiles {
        self.lock().as_ref().map(|state| state.setups.present(fleet)).unwrap_or_default()
    }

    pub(crate) fn is_silent(&self, host: &HostId) -> bool {
        self.lock().as_ref().is_some_and(|state| state.sightings.is_silent(host, clock::now()))
    }

    fn reported_within(&self, limit: Duration) -> BTreeSet<HostId> {
        let (now, inner) = (clock::now(), self.lock());
        let reports = inner.iter().flat_map(|leadership| &leadership.reports);
        reports.filter(|(_, (at, _))| now.since(*at) < limit).map(|(host, _)| host.clone()).collect()
    }

    /// Whether this agent is the leader.
    pub(crate) fn is_leader(&self) -> bool {
        self.lock().is_some()
    }

    /// Returns `None` if this agent is not the leader.
    pub(crate) fn view(&self) -> Option<View> {
        let now = clock::now();
        let mut inner = self.lock();
        let LeaderState { sightings, holds, reports, troubles, setups, expired } = inner.as_mut()?;
        let holds = sightings.time(holds, now);
        let hosts =
            reports.iter().map(|(host, (at, reports))| (host.clone(), (now.since(*at), reports.clone())));
        let (silent, troubles, setups) = (sightings.silences(now), troubles.clone(), setups.clone());
        Some(View { holds, hosts: hosts.collect(), silent, troubles, setups, expired: expired.clone() })
    }

    /// Notes that a host has called with an expired certificate. A new leader would otherwise see only its silence.
    pub(crate) fn note_expired(&self, host: HostId, expiry: Expiry) {
        if let Some(state) = self.lock().as_mut() {
            state.expired.insert(host, expiry);
        }
    }

    /// Sets or clears the error of a service's channel.
    fn set_channel_error(&self, service: &ServiceName, error: Option<String>) {
        let mut inner = self.lock();
        let Some(LeaderState { troubles, .. }) = inner.as_mut() else { return };
        match error {
            Some(why) => troubles.insert(service.clone(), why),
            None => troubles.remove(service),
        };
    }

    /// The status report history and the current time, for planning ahead. Returns `None` if this agent is not the
    /// leader.
    pub(crate) fn sightings(&self) -> Option<(Sightings, Timestamp)> {
        let now = clock::now();
        self.lock().as_ref().map(|leadership| (leadership.sightings.clone(), now))
    }

    fn lock(&self) -> MutexGuard<'_, Option<LeaderState>> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs the leader's tasks whenever this node is the leader, until the agent stops.
pub(crate) async fn run(context: Arc<Context>, link: Link, distribution: Arc<Distribution>) {
    let Context { leadership, inventory, stop, tasks, .. } = &*context;
    let silent_after = context.settings.timers.silent_after;
    let mut status = link.node().status();
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            elected = status.wait_for(|now| now.role == Role::Leader) => if elected.is_err() { return },
        }
        // The local role may be stale, so a quorum must confirm it.
        if !link.node().confirm_leader(Duration::from_secs(2)).await {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        }
        // The benchmarks parse this message.
        info!("this agent leads");
        *leadership.lock() = Some(LeaderState::new(Sightings::new(silent_after, clock::now())));
        inventory.set_leading(true);
        let sweep = context
            .adapters
            .balancer_groups()
            .map(|groups| tasks.repeat(target_sweep::Sweep::new(link.clone(), groups)));
        tokio::select! {
            () = stop.cancelled() => return,
            () = tasks.run("planner".into(), |task| plan(task, &link, leadership)) => (),
            () = tasks.repeat(voters::Voters::new(link.clone(), inventory.clone(), leadership.clone())) => (),
            Some(()) = OptionFuture::from(sweep) => (),
            () = tasks.repeat(Announcement { context: context.clone(), link: link.clone() }) => (),
            () = tasks.repeat(gates::WindowRefresh { link: link.clone(), leadership: leadership.clone() }) => (),
            () = tasks.run("alarms".into(), |_| gates::alarms::run(&context, &link)) => (),
            () = notifications::run(&context, &link) => (),
            () = tasks.run("channels".into(), |_| release_channels::run(&link, leadership, &context, &distribution)) => (),
        }
        *leadership.lock() = None;
        link.set_successors(Successors::default());
        inventory.set_leading(false);
        info!("this agent lost leadership");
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
        let Plan { acts, mut wake, successors, .. } = decide(link, leadership, &fleet);
        link.set_successors(successors);
        let throttle = Throttle::of(&fleet);
        drop(fleet);
        let mut error = None;
        for act in acts {
            // After a stall, hundreds of hosts are silent but report again before their act is proposed. Each would
            // cost two log entries and count as out of service in between. The rest of the plan also assumed that this
            // host is silent, and its report has already triggered a new plan.
            if matches!(&act, Act::Silent { host } if !leadership.is_silent(host)) {
                break;
            }
            if let Some(pause) = retry_at(&refused, &act) {
                wake = wake.into_iter().chain([pause]).min();
                continue;
            }
            if let Err(why) = propose(link, act, &mut refused).await {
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
        _ = status.wait_for(|now| now.role != Role::Leader) => (),
        () = replan.notified() => (),
        () = clock::sleep_until(wake) => (),
    }
}

fn decide(link: &Link, leadership: &Leadership, fleet: &Fleet) -> Plan {
    // Before the lock is taken, because looking up a zone may read a file.
    let windows: Vec<_> =
        planner::wanted_windows(fleet).into_iter().map(|it| (it, gates::sight_window(it))).collect();
    let now = clock::now();
    let mut inner = leadership.lock();
    let Some(LeaderState { sightings, holds, .. }) = inner.as_mut() else { return Plan::default() };
    sightings.set_voters(link.host().clone(), link.voter_hosts());
    sightings.observe(fleet, now);
    for (window, reading) in windows {
        sightings.see_window(window, reading, now);
    }
    let mut plan = planner::plan(fleet, sightings, now);
    sightings.time(&plan.holds, now);
    *holds = std::mem::take(&mut plan.holds);
    plan
}

/// Plans that the fleet machine rejected entirely. They are retried after a pause, so that a disagreement with the
/// planner shows in the log without causing a busy loop.
type RefusedPlans = BTreeMap<ServiceName, (Revision, Timestamp)>;

fn retry_at(refused: &RefusedPlans, act: &Act) -> Option<Timestamp> {
    let Act::Plan { service, planned_at, .. } = act else { return None };
    let (revision, until) = refused.get(service)?;
    (revision == planned_at && clock::now() < *until).then_some(*until)
}

/// Fails if the command was not committed.
async fn propose(link: &Link, act: Act, refused: &mut RefusedPlans) -> Result<(), String> {
    let plan = match &act {
        Act::Plan { service, planned_at, steps } => Some((service.clone(), *planned_at, steps.clone())),
        _ => None,
    };
    let command = link.command(act);
    match link.propose_locally(&command, PROPOSAL_TIMEOUT).await {
        Ok((_, Reply::Planned(results))) => {
            let Some((service, planned_at, steps)) = plan else { return Ok(()) };
            for (step, refusal) in
                steps.iter().zip(&results).filter_map(|(step, result)| Some((step, result.as_ref().err()?)))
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
