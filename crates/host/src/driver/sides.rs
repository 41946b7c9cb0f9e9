//! Routes each effect to the [`World`] of its side or instances, and checks that a second release
//! can run beside the first.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use model::{
    Timestamp,
    advice::SetPolicy,
    fleet::PhaseKind,
    host::{Effect, Event, HostMachine, Observation, ProbeError, Process, Side},
};
use tokio::time::timeout;

use super::{prestart_checks::CHECK_TIMEOUT, world::World};
use crate::{checks, clock, instances::Selection};

/// Maximum age of a cached balancer obstacle, which an operator may fix at any moment.
const OBSTACLE_MAX_AGE: Duration = Duration::from_secs(10);

const PORT_COLLISION: &str = "the blue-green ports overlap with the ports of the service's former instances: set beside further from port";

/// Builds the adapters for the selected instances of side A.
pub type Select = Box<dyn Fn(Selection) -> World + Send + Sync>;

/// The adapters of each side of one service.
pub struct Worlds {
    /// Side A, which also stages and migrates.
    pub first: Arc<World>,
    /// Side B.
    pub second: Option<Arc<World>>,
    select: Select,
    /// Side B is still in use, although `beside` is no longer configured, so the next start is on
    /// side A.
    returns_to_a: bool,
    /// Whether the ports of one side's removed instances, which it still deregisters from the
    /// balancer, now belong to the other side.
    ports_collide: bool,
    /// When the balancer was last asked whether it supports two targets on a host, and the
    /// obstacle that it reported.
    balancer_obstacle: Mutex<Option<(Timestamp, Option<String>)>>,
}

impl Worlds {
    /// Combines the sides of a service. `second` is `None` if it has only one.
    pub fn new(
        first: Arc<World>,
        second: Option<Arc<World>>,
        select: Select,
        returns_to_a: bool,
        ports_collide: bool,
    ) -> Self {
        Self {
            first,
            second,
            select,
            returns_to_a,
            ports_collide,
            balancer_obstacle: Mutex::default(),
        }
    }

    fn of(&self, side: Side) -> &World {
        match side {
            Side::A => &self.first,
            Side::B => self.second.as_ref().expect("the machine was set up with this side"),
        }
    }

    /// The number of instances that serve.
    pub(super) fn serving(&self, machine: &HostMachine) -> u32 {
        let World { last_checks, prober, balancer, definitions, .. } =
            self.of(machine.ledger().front());
        last_checks.count_serving(
            &machine.stable_instances(clock::now()),
            prober.is_some() || definitions.front_is_probed(),
            balancer.is_some(),
        )
    }

    pub(super) async fn perform(&self, effect: Effect) -> Option<Event> {
        let (side, effect) = match effect.by_instances() {
            (Some(instances), effect) => {
                return (self.select)(Selection::only(instances)).perform(effect).await;
            }
            (None, effect) => effect.by_side(),
        };
        let beside =
            if let Effect::PrestartCheck { beside, .. } = &effect { *beside } else { None };
        let mut event = self.of(side).perform(effect).await?;
        if let (Event::PrestartChecked { obstacles: prestart, .. }, Some(age)) =
            (&mut event, beside)
        {
            let (capacity, balancer) = tokio::join!(
                timeout(CHECK_TIMEOUT, self.capacity_obstacle(side)),
                self.balancer_obstacle(age)
            );
            let obstacle = capacity
                .ok()
                .flatten()
                .or(balancer)
                .or(self.ports_collide.then(|| PORT_COLLISION.to_owned()));
            let service =
                self.first.definitions.service.as_ref().map_or("SERVICE", |name| name.as_str());
            prestart.beside =
                obstacle.map(|why| format!("{why}, or run `{}`", SetPolicy::StopFirst(service)));
        }
        if let (Event::PrestartChecked { obstacles: prestart, .. }, Side::B, true) =
            (&mut event, side, self.returns_to_a)
        {
            prestart.host =
                prestart
                    .host
                    .take()
                    .or(timeout(CHECK_TIMEOUT, self.capacity_obstacle(side)).await.ok().flatten());
        }
        if let Event::Probed { result: result @ Ok(()), .. } = &mut event
            && let Ok(Some(why)) = timeout(CHECK_TIMEOUT, self.missing_ports(side)).await
        {
            *result = Err(ProbeError::NotRun(why));
        }
        Some(event)
    }

    /// Returns a message if the new copy of the service, on `side`, listens on fewer ports than the
    /// old copy. Checks this only if the change's grant sets `compares_ports`.
    async fn missing_ports(&self, side: Side) -> Option<String> {
        let assignment = self.first.context.assignments.borrow().clone();
        let grant =
            assignment.services.get(self.first.definitions.service.as_ref()?)?.change.as_ref();
        let grant =
            grant.filter(|grant| grant.compares_ports && grant.phase <= PhaseKind::Probing)?;
        let observation = self.first.supervisor.observe().await.ok()?;
        if !matches!(observation.side(side).process, Process::Running { fence, .. } if fence == grant.fence)
        {
            return None;
        }
        let [old, new] = [side.other(), side].map(|side| pids_of(observation.side(side)));
        let addresses =
            self.first.context.addresses.iter().chain(&self.second.as_ref()?.context.addresses);
        let assigned: Vec<u16> = addresses.map(SocketAddr::port).collect();
        let service = self.first.definitions.service.clone()?;
        tokio::task::spawn_blocking(move || checks::missing_ports(&service, old, new, &assigned))
            .await
            .ok()?
    }

    /// Why the service cannot start on the side opposite `serving`, if it cannot.
    async fn capacity_obstacle(&self, serving: Side) -> Option<String> {
        let observation = self.first.supervisor.observe().await.ok()?;
        // Skip the port check if the service still has a process there: it is stopped before the
        // start.
        let is_empty = observation.side(serving.other()).nothing_runs();
        let addresses =
            if is_empty { self.of(serving.other()).context.addresses.clone() } else { Vec::new() };
        let pids =
            if self.returns_to_a { BTreeSet::new() } else { pids_of(observation.side(serving)) };
        tokio::task::spawn_blocking(move || checks::second_copy_obstacle(&addresses, pids))
            .await
            .ok()?
    }

    /// Why the balancer cannot have two targets on one host, cached for at most `age`. If the call
    /// fails, returns the previous result.
    async fn balancer_obstacle(&self, age: Duration) -> Option<String> {
        let (balancer, _) = self.first.balancer.as_ref()?;
        let cache = || self.balancer_obstacle.lock().unwrap_or_else(PoisonError::into_inner);
        let (checked_at, cached) = cache().clone().unzip();
        let cached = cached.flatten();
        let age = if cached.is_some() { age.min(OBSTACLE_MAX_AGE) } else { age };
        if checked_at.is_some_and(|checked_at| clock::now().since(checked_at) < age) {
            return cached;
        }
        let obstacle = timeout(CHECK_TIMEOUT, balancer.two_targets_obstacle())
            .await
            .ok()
            .and_then(Result::ok)
            .unwrap_or(cached);
        *cache() = Some((clock::now(), obstacle.clone()));
        obstacle
    }
}

fn pids_of(observation: &Observation) -> BTreeSet<u32> {
    let pids = observation.instances.iter().chain([&observation.process]).filter_map(|process| {
        match process {
            Process::Running { pid, .. } => Some(*pid),
            Process::Stopped | Process::Exited { .. } => None,
        }
    });
    pids.collect()
}
