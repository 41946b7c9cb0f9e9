//! Gives each effect to the world of its side, and looks whether there is room for a second release.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use model::{
    Timestamp,
    host::{Effect, Event, Process, Side},
};
use tokio::time::timeout;

use super::{prestart_checks::LOOK_LIMIT, world::World};
use crate::{checks, clock};

/// A balancer's objection is asked about again after so long: it may be put right at any moment.
const OBJECTION_FRESH: Duration = Duration::from_secs(10);

const COLLIDES: &str =
    "the two sides share ports with instances that the service had before: move beside further away";

/// The outside of each side of one service.
pub struct Worlds {
    /// Side A, which also stages and migrates.
    pub first: Arc<World>,
    /// Side B.
    pub second: Option<Arc<World>>,
    /// Side B is no longer configured: the next start is on side A.
    returns: bool,
    /// One side still deregisters ports of former instances that are the other one's now.
    collides: bool,
    /// When the balancer was last asked about two targets of a host, and its objection.
    objection: Mutex<Option<(Timestamp, Option<String>)>>,
}

impl Worlds {
    /// Of a service with one side or two.
    pub fn new(first: Arc<World>, second: Option<Arc<World>>, returns: bool, collides: bool) -> Self {
        Self { first, second, returns, collides, objection: Mutex::default() }
    }

    fn of(&self, side: Side) -> &World {
        match side {
            Side::A => &self.first,
            Side::B => self.second.as_ref().expect("the machine was set up with this side"),
        }
    }

    pub(super) async fn perform(&self, effect: Effect) -> Option<Event> {
        let (side, effect) = effect.by_side();
        let beside = if let Effect::LookAhead { beside, .. } = &effect { *beside } else { None };
        let mut event = self.of(side).perform(effect).await?;
        if let (Event::LookedAhead { outlook, .. }, Some(age)) = (&mut event, beside) {
            let (room, objection) = tokio::join!(timeout(LOOK_LIMIT, self.room(side)), self.objection(age));
            let found = room.ok().flatten().or(objection).or(self.collides.then(|| COLLIDES.to_owned()));
            outlook.beside = found.map(|why| format!("{why}, or use a policy with beside = false"));
        }
        if let (Event::LookedAhead { outlook, .. }, Side::B, true) = (&mut event, side, self.returns) {
            outlook.host = outlook.host.take().or(timeout(LOOK_LIMIT, self.room(side)).await.ok().flatten());
        }
        Some(event)
    }

    /// What keeps the service from starting opposite the side that serves.
    async fn room(&self, serving: Side) -> Option<String> {
        let seen = self.first.supervisor.observe().await.ok()?;
        // What is left of our own there is stopped before the start.
        let is_empty = seen.of(serving.other()).nothing_runs();
        let addresses = if is_empty { self.of(serving.other()).site.addresses.clone() } else { Vec::new() };
        let seen = seen.of(serving);
        let pids = seen.instances.iter().chain([&seen.process]).filter_map(|process| match process {
            Process::Running { pid, .. } => Some(*pid),
            Process::Stopped | Process::Exited { .. } => None,
        });
        let pids = pids.filter(|_| !self.returns).collect();
        tokio::task::spawn_blocking(move || checks::for_room(&addresses, pids)).await.ok()?
    }

    /// What the balancer has against it, as of at most `age` ago. One that does not answer has not changed its mind.
    async fn objection(&self, age: Duration) -> Option<String> {
        let (balancer, _) = self.first.balancer.as_ref()?;
        let known = || self.objection.lock().unwrap_or_else(PoisonError::into_inner);
        let (at, before) = known().clone().unzip();
        let before = before.flatten();
        let age = if before.is_some() { age.min(OBJECTION_FRESH) } else { age };
        if at.is_some_and(|at| clock::now().since(at) < age) {
            return before;
        }
        let now = timeout(LOOK_LIMIT, balancer.two_targets_obstacle())
            .await
            .ok()
            .and_then(Result::ok)
            .unwrap_or(before);
        *known() = Some((clock::now(), now.clone()));
        now
    }
}
