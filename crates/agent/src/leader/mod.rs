//! What only the leader does: plan, keep the group's voters right, and read the channels.
//!
//! Nothing here is trusted to be the only leader: the fleet machine checks every step again, and a plan names the revision it was made at.

mod bans;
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
    tasks::Task,
};
use host::clock;

/// Longest wait for one of the leader's own proposals.
const PROPOSAL: Duration = Duration::from_secs(5);
/// Pause before a plan that was refused whole is made again, when nothing has changed.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);

/// Pause before a plan that was not committed is made again, when nothing has changed.
const LOST_PAUSE: Duration = Duration::from_millis(200);

/// The services of a host as it sees them. Behind pointers, as a map of one has room for eleven.
pub(crate) type ServiceReports = BTreeMap<ServiceName, Arc<Sighting>>;

/// What this agent knows while it leads. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Leadership {
    inner: Arc<Mutex<Option<Now>>>,
    heard: Arc<Notify>,
}

struct Now {
    sightings: Sightings,
    holds: Vec<(Hold, Option<Duration>)>,
    seen: BTreeMap<HostId, (Timestamp, ServiceReports)>,
    troubles: BTreeMap<ServiceName, String>,
    setups: HostProfiles,
    /// Hosts that were refused because their certificates have expired.
    expired: BTreeMap<HostId, Expiry>,
}

impl Now {
    fn with(sightings: Sightings) -> Self {
        let (holds, seen, troubles, setups, expired) = Default::default();
        Self { sightings, holds, seen, troubles, setups, expired }
    }
}

/// What the leader knows that is not replicated.
pub(crate) struct View {
    /// Why whatever waits does.
    pub(crate) holds: Vec<TimedHold>,
    /// How long ago each host was heard of, and what it said.
    pub(crate) hosts: BTreeMap<HostId, (Duration, ServiceReports)>,
    /// The hosts that have said nothing for too long, and for how long.
    pub(crate) silent: BTreeMap<HostId, Duration>,
    /// Why channels cannot be read, service by service.
    pub(crate) troubles: BTreeMap<ServiceName, String>,
    /// How each host is set up.
    pub(crate) setups: HostProfiles,
    /// Hosts that were refused because their certificates have expired.
    pub(crate) expired: BTreeMap<HostId, Expiry>,
}

impl Leadership {
    /// A host said what it looks like. Returns whether this agent leads, so that it matters.
    pub(crate) fn hear(&self, host: &HostId, seen: ServiceReports, setup: HostProfile) -> bool {
        let now = clock::now();
        let mut inner = self.lock();
        let Some(leadership) = inner.as_mut() else { return false };
        let was_silent = !leadership.sightings.heard(host) || leadership.sightings.is_silent(host, now);
        leadership.sightings.hear(host, now);
        leadership.seen.insert(host.clone(), (now, seen));
        leadership.setups.0.insert(host.clone(), setup);
        leadership.expired.remove(host);
        if was_silent {
            self.heard.notify_one();
        }
        true
    }

    /// How the hosts are set up that are in the fleet now; none while another agent leads.
    pub(crate) fn setups(&self, fleet: &Fleet) -> HostProfiles {
        self.lock().as_ref().map(|now| now.setups.present(fleet)).unwrap_or_default()
    }

    fn is_silent(&self, host: &HostId) -> bool {
        self.lock().as_ref().is_some_and(|now| now.sightings.is_silent(host, clock::now()))
    }

    fn heard_within(&self, limit: Duration) -> BTreeSet<HostId> {
        let (now, inner) = (clock::now(), self.lock());
        let seen = inner.iter().flat_map(|leadership| &leadership.seen);
        seen.filter(|(_, (at, _))| now.since(*at) < limit).map(|(host, _)| host.clone()).collect()
    }

    /// Whether this agent leads.
    pub(crate) fn is_now(&self) -> bool {
        self.lock().is_some()
    }

    /// What is known now; nothing while another one leads.
    pub(crate) fn view(&self) -> Option<View> {
        let now = clock::now();
        let mut inner = self.lock();
        let Now { sightings, holds, seen, troubles, setups, expired } = inner.as_mut()?;
        let holds = sightings.time(holds, now);
        let hosts = seen.iter().map(|(host, (at, seen))| (host.clone(), (now.since(*at), seen.clone())));
        let (silent, troubles, setups) = (sightings.silences(now), troubles.clone(), setups.clone());
        Some(View { holds, hosts: hosts.collect(), silent, troubles, setups, expired: expired.clone() })
    }

    /// Notes that a host has called with an expired certificate. A new leader would otherwise see only its silence.
    pub(crate) fn note_expired(&self, host: HostId, expiry: Expiry) {
        if let Some(now) = self.lock().as_mut() {
            now.expired.insert(host, expiry);
        }
    }

    /// A service's channel was read, or not, and why.
    fn read(&self, service: &ServiceName, trouble: Option<String>) {
        let mut inner = self.lock();
        let Some(Now { troubles, .. }) = inner.as_mut() else { return };
        match trouble {
            Some(why) => troubles.insert(service.clone(), why),
            None => troubles.remove(service),
        };
    }

    /// What was heard, to look ahead from, and the time that it is now; nothing while another one leads.
    pub(crate) fn sightings(&self) -> Option<(Sightings, Timestamp)> {
        let now = clock::now();
        self.lock().as_ref().map(|leadership| (leadership.sightings.clone(), now))
    }

    fn lock(&self) -> MutexGuard<'_, Option<Now>> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Leads whenever this node is the leader, until it is stopped.
pub(crate) async fn run(context: Arc<Context>, link: Link) {
    let Context { leadership, inventory, stop, tasks, .. } = &*context;
    let silent_after = context.settings.timers.silent_after;
    let mut group = link.node().status();
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            elected = group.wait_for(|now| now.role == Role::Leader) => if elected.is_err() { return },
        }
        // Believing to lead proves nothing; a quorum has to say so.
        if !link.node().confirm_leader(Duration::from_secs(2)).await {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        }
        info!("this agent leads");
        *leadership.lock() = Some(Now::with(Sightings::new(silent_after, clock::now())));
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
            () = tasks.run("channels".into(), |_| release_channels::keep(&link, leadership, &context)) => (),
        }
        *leadership.lock() = None;
        link.name(Successors::default());
        inventory.set_leading(false);
        info!("this agent no longer leads");
    }
}

/// Plans after every change, and proposes what was planned, while this node leads.
async fn plan(task: Task, link: &Link, leadership: &Leadership) {
    let mut group = link.node().status();
    let mut state = link.node().state();
    let mut refused = BTreeMap::new();
    loop {
        if group.borrow_and_update().role != Role::Leader {
            return;
        }
        let fleet = state.borrow_and_update().clone();
        let Plan { acts, mut wake, successors, .. } = decide(leadership, &fleet);
        link.name(successors);
        let pace = Throttle::of(&fleet);
        drop(fleet);
        let mut error = None;
        for act in acts {
            // After a stall hundreds are silent, and back before their turn. Each would cost two entries, and count as out in between.
            // The rest of the plan took this host for silent too, and hearing it has asked for a new one.
            if matches!(&act, Act::Silent { host } if !leadership.is_silent(host)) {
                break;
            }
            if let Some(pause) = too_soon(&refused, &act) {
                wake = wake.into_iter().chain([pause]).min();
                continue;
            }
            if let Err(why) = propose(link, act, &mut refused).await {
                error = Some(why);
                wake = wake.into_iter().chain([clock::now() + LOST_PAUSE]).min();
            }
        }
        task.record(error);
        pace.wait().await;
        wait(&mut state, &mut group, &leadership.heard, wake).await;
    }
}

async fn wait<A>(
    state: &mut watch::Receiver<A>,
    group: &mut watch::Receiver<RaftStatus>,
    heard: &Notify,
    wake: Option<Timestamp>,
) {
    tokio::select! {
        _ = state.changed() => (),
        // It changes with each heartbeat; all that matters here is its end.
        _ = group.wait_for(|now| now.role != Role::Leader) => (),
        () = heard.notified() => (),
        () = clock::sleep_until(wake) => (),
    }
}

fn decide(leadership: &Leadership, fleet: &Fleet) -> Plan {
    let now = clock::now();
    let mut inner = leadership.lock();
    let Some(Now { sightings, holds, .. }) = inner.as_mut() else { return Plan::default() };
    sightings.observe(fleet, now);
    let mut plan = planner::plan(fleet, sightings, now);
    sightings.time(&plan.holds, now);
    *holds = std::mem::take(&mut plan.holds);
    plan
}

/// Plans that the fleet machine refused whole, so that a disagreement of the two shows in the log and not as a busy loop.
type RefusedPlans = BTreeMap<ServiceName, (Revision, Timestamp)>;

fn too_soon(refused: &RefusedPlans, act: &Act) -> Option<Timestamp> {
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
    match link.offer_here(&command, PROPOSAL).await {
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
        // The service changed while the plan was on its way: the next one is made from what is there now.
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
