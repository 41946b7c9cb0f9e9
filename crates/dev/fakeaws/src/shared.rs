//! State shared by all endpoints: the account and its history, faults, call counts and in-flight
//! requests.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant, SystemTime},
};

use localbalancer::Tasks;

use crate::{
    api_error::ApiError,
    cloud::{Cloud, Failure, MemberId, RegistrationId, Uptime},
    faults::{Faults, matches},
    keys::Keys,
    metadata::Tokens,
    plane::{DataPlane, health},
    rates::Rates,
    wire::{CallCount, FaultKind, InstanceAction, Settings},
};

/// How long snapshots are kept for stale responses.
const HISTORY_RETENTION: Duration = Duration::from_secs(300);
/// The interval at which time-driven changes are applied.
const TICK_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(crate) struct Shared {
    began: Instant,
    world: Mutex<World>,
    pub(crate) tasks: Tasks,
}

/// The mutable state.
#[derive(Debug)]
pub(crate) struct World {
    /// The current state of the account.
    cloud: Arc<Cloud>,
    /// Snapshots with their start times, oldest first.
    history: VecDeque<(Uptime, Arc<Cloud>)>,
    pub(crate) faults: Faults,
    pub(crate) rates: Rates,
    /// The IAM actions that roles may call. `None` allows all.
    pub(crate) allowed: Option<Vec<String>>,
    pub(crate) keys: Keys,
    pub(crate) tokens: Tokens,
    pub(crate) plane: DataPlane,
    calls: BTreeMap<(String, String), CallCount>,
}

impl Shared {
    pub(crate) fn new(settings: Settings) -> Arc<Self> {
        let mut rates = Rates::default();
        rates.set(settings.rates.clone(), Duration::ZERO);
        let cloud = Arc::new(Cloud::new(settings, SystemTime::now()));
        let world = World {
            history: [(Duration::ZERO, cloud.clone())].into(),
            cloud,
            faults: Faults::default(),
            rates,
            allowed: None,
            keys: Keys::default(),
            tokens: Tokens::default(),
            plane: DataPlane::default(),
            calls: BTreeMap::new(),
        };
        Arc::new(Self { began: Instant::now(), world: Mutex::new(world), tasks: Tasks::default() })
    }

    /// Applies time-driven changes until the server stops.
    pub(crate) async fn tick(self: Arc<Self>) {
        loop {
            tokio::time::sleep(TICK_INTERVAL).await;
            self.advance();
        }
    }

    fn advance(&self) {
        let now = self.now();
        let mut world = self.lock();
        if world.cloud.is_due(now) {
            let mut next = (*world.cloud).clone();
            let removed = next.advance(now);
            world.replace(next, now);
            world.abort_requests(removed);
        }
        world.sample(now);
    }

    pub(crate) fn now(&self) -> Uptime {
        self.began.elapsed()
    }

    /// The account's state as it was `ago` earlier, and the server's uptime at that moment.
    pub(crate) fn as_of(&self, ago: Duration) -> (Arc<Cloud>, Uptime) {
        let now = self.now();
        let then = now.saturating_sub(ago);
        let world = self.lock();
        let snapshot = world.history.iter().rev().find(|(since, _)| *since <= then);
        match snapshot {
            Some((_, cloud)) if !ago.is_zero() => (cloud.clone(), then),
            _ => (world.cloud.clone(), now),
        }
    }

    /// Updates the state, unless `mutate` fails.
    pub(crate) fn update<T>(
        &self,
        mutate: impl FnOnce(&mut Cloud, Uptime) -> Result<T, ApiError>,
    ) -> Result<T, ApiError> {
        let now = self.now();
        let mut world = self.lock();
        let mut next = (*world.cloud).clone();
        let result = mutate(&mut next, now)?;
        world.replace(next, now);
        world.sample(now);
        Ok(result)
    }

    /// Registers targets, and begins to check their health.
    pub(crate) fn register(
        self: &Arc<Self>,
        arn: &str,
        targets: &[(String, Option<u16>)],
    ) -> Result<(), ApiError> {
        let registrations = self.update(|cloud, now| cloud.register(arn, targets, now))?;
        for registration_id in registrations {
            self.tasks.spawn(health::check(self.clone(), arn.to_owned(), registration_id));
        }
        Ok(())
    }

    /// Records a health check. `None` means that the target cannot be checked.
    pub(crate) fn record_check(
        &self,
        arn: &str,
        registration_id: RegistrationId,
        outcome: Option<Result<(), Failure>>,
    ) {
        let now = self.now();
        let mut world = self.lock();
        let mut next = (*world.cloud).clone();
        if next.record_check(arn, registration_id, outcome, now) {
            world.replace(next, now);
            world.sample(now);
        } else {
            // Only counters changed, which the API does not show, so no snapshot is needed.
            world.cloud = Arc::new(next);
        }
    }

    /// Terminates, stops, starts or forgets an instance. A terminated instance's targets start
    /// draining.
    pub(crate) fn apply_action(&self, id: &str, act: InstanceAction) -> Result<(), ApiError> {
        let removed = self.update(|cloud, now| {
            cloud.apply_action(id, act, now)?;
            Ok(cloud.advance(now))
        })?;
        self.lock().abort_requests(removed);
        Ok(())
    }

    /// Removes a target immediately, and aborts its requests.
    pub(crate) fn drop_target(&self, arn: &str, id: &str, port: u16) -> Result<(), ApiError> {
        let removed = self.update(|cloud, _| cloud.drop_target(arn, id, port))?;
        self.lock().abort_requests(removed);
        Ok(())
    }

    /// Counts a call, and returns the fault to apply. `is_expired` refers to the caller's
    /// credentials.
    pub(crate) fn record_call(
        &self,
        action: &str,
        caller: &str,
        is_expired: bool,
    ) -> Option<FaultKind> {
        let now = self.now();
        let mut world = self.lock();
        let fault = world.faults.take(action, caller, now);
        let is_throttled = fault.is_none() && !world.rates.admit(action, now);
        let key = (caller.to_owned(), action.to_owned());
        let count = world.calls.entry(key).or_insert_with(|| CallCount {
            caller: caller.to_owned(),
            action: action.to_owned(),
            calls: 0,
            faulted: 0,
            throttled: 0,
            expired: 0,
        });
        count.calls += 1;
        count.faulted += u64::from(fault.is_some());
        count.throttled += u64::from(is_throttled);
        count.expired += u64::from(is_expired);
        if is_throttled { Some(FaultKind::Throttle) } else { fault }
    }

    /// Whether callers with an IAM role may call `action`.
    pub(crate) fn is_allowed(&self, action: &str) -> bool {
        let world = self.lock();
        world
            .allowed
            .as_ref()
            .is_none_or(|allowed| allowed.iter().any(|pattern| matches(pattern, action)))
    }

    pub(crate) fn calls(&self) -> Vec<CallCount> {
        self.lock().calls.values().cloned().collect()
    }

    pub(crate) fn reset_calls(&self) {
        self.lock().calls.clear();
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, World> {
        self.world.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl World {
    pub(crate) fn cloud(&self) -> &Cloud {
        &self.cloud
    }

    /// Borrows the account and the data plane together.
    pub(crate) fn with_plane(&mut self) -> (&Cloud, &mut DataPlane) {
        (&self.cloud, &mut self.plane)
    }

    fn replace(&mut self, next: Cloud, now: Uptime) {
        self.cloud = Arc::new(next);
        self.history.push_back((now, self.cloud.clone()));
        // Keep the snapshot that was current at the start of the retention period.
        while self.history.get(1).is_some_and(|(since, _)| *since + HISTORY_RETENTION < now) {
            self.history.pop_front();
        }
    }

    fn sample(&mut self, now: Uptime) {
        self.plane.sample(&self.cloud, now);
    }

    fn abort_requests(&mut self, removed: Vec<MemberId>) {
        for member in removed {
            self.plane.abort_requests(member);
        }
    }
}
