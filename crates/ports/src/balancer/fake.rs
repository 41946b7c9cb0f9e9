//! An in-memory balancer for tests. It passes the same contract test as the real ones, and supports
//! fault injection.
//!
//! It has no clock. A health query returns the target's current state, and then advances it.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use super::{Balancer, Target, TargetHealth};
use crate::{Fault, FaultKind};

/// A call that reached the balancer. Calls with a scripted failure are not recorded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Call {
    /// The target was registered.
    Join(Target),
    /// The target was deregistered.
    Leave(Target),
    /// The target's health was queried.
    Health(Target),
    /// The target was checked with [`Balancer::check`].
    Check(Target),
}

/// An in-memory balancer. Clones share their state, as two agents share one balancer.
#[derive(Debug, Clone, Default)]
pub struct FakeBalancer {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    members: BTreeMap<Target, Phase>,
    unhealthy: BTreeSet<Target>,
    in_flight: BTreeMap<Target, u32>,
    stalled: bool,
    drain: Option<Duration>,
    failures: VecDeque<FaultKind>,
    outage: Option<FaultKind>,
    lost_answers: u32,
    calls: Vec<Call>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Initial,
    Checked,
    Draining,
}

impl FakeBalancer {
    /// Creates a balancer with no targets, no requests in flight and no failures. Targets are
    /// healthy by default.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets whether the target passes its health checks.
    pub fn set_healthy(&self, target: &Target, healthy: bool) {
        let mut state = self.lock();
        if healthy {
            state.unhealthy.remove(target);
        } else {
            state.unhealthy.insert(target.clone());
        }
    }

    /// Sets the number of requests in flight to the target. A drain lasts until there are none.
    pub fn set_in_flight(&self, target: &Target, count: u32) {
        self.lock().in_flight.insert(target.clone(), count);
    }

    /// Sets the drain time that the balancer reports, if any. A drain still ends as soon as no
    /// request is in flight.
    pub fn set_drain_time(&self, drain: Option<Duration>) {
        self.lock().drain = drain;
    }

    /// While stalled, no target advances: initial targets stay initial, and no drain ends.
    pub fn stall(&self, stalled: bool) {
        self.lock().stalled = stalled;
    }

    /// Makes the next calls fail with these kinds, in order and without effect.
    pub fn fail(&self, kinds: impl IntoIterator<Item = FaultKind>) {
        self.lock().failures.extend(kinds);
    }

    /// Makes every call fail with `kind`, without effect. `None` ends the outage.
    pub fn outage(&self, kind: Option<FaultKind>) {
        self.lock().outage = kind;
    }

    /// Makes the next `count` calls take effect but lose their responses, which shows as a
    /// transient fault.
    pub fn lose_answers(&self, count: u32) {
        self.lock().lost_answers = count;
    }

    /// Removes the target without a drain, as if a third party had deregistered it.
    pub fn forget(&self, target: &Target) {
        self.lock().members.remove(target);
    }

    /// The target's current health. Never fails, and does not advance the target.
    #[must_use]
    pub fn peek_health(&self, target: &Target) -> TargetHealth {
        self.lock().health(target)
    }

    /// Every call that reached the balancer, in order.
    #[must_use]
    pub fn calls(&self) -> Vec<Call> {
        self.lock().calls.clone()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Performs one call, with any scripted failure or lost response.
    fn call<T>(
        &self,
        attempted: String,
        call: Call,
        apply: impl FnOnce(&mut State) -> T,
    ) -> Result<T, Fault> {
        let mut state = self.lock();
        if let Some(kind) = state.failures.pop_front().or(state.outage) {
            return Err(Fault::new(kind, attempted, "scripted failure"));
        }
        state.calls.push(call);
        let output = apply(&mut state);
        if state.lost_answers > 0 {
            state.lost_answers -= 1;
            return Err(Fault::new(FaultKind::Transient, attempted, "scripted loss of the answer"));
        }
        Ok(output)
    }
}

impl State {
    fn health(&self, target: &Target) -> TargetHealth {
        match self.members.get(target) {
            None => TargetHealth::Absent,
            Some(Phase::Initial) => TargetHealth::Initial,
            Some(Phase::Draining) => TargetHealth::Draining,
            Some(Phase::Checked) if self.unhealthy.contains(target) => {
                TargetHealth::Unhealthy { reason: "health checks failed".to_owned() }
            }
            Some(Phase::Checked) => TargetHealth::InService,
        }
    }

    /// Simulates the time until the next query.
    fn advance(&mut self, target: &Target) {
        let idle = self.in_flight.get(target).copied().unwrap_or(0) == 0;
        match self.members.get_mut(target) {
            _ if self.stalled => (),
            Some(phase @ Phase::Initial) => *phase = Phase::Checked,
            Some(Phase::Draining) if idle => {
                self.members.remove(target);
            }
            Some(Phase::Draining | Phase::Checked) | None => (),
        }
    }
}

#[async_trait::async_trait]
impl Balancer for FakeBalancer {
    async fn join(&self, target: &Target) -> Result<(), Fault> {
        self.call(format!("register {}", target.host), Call::Join(target.clone()), |state| {
            let phase = state.members.entry(target.clone()).or_insert(Phase::Initial);
            if *phase == Phase::Draining {
                *phase = Phase::Initial;
            }
        })
    }

    async fn leave(&self, target: &Target) -> Result<Option<Duration>, Fault> {
        self.call(format!("deregister {}", target.host), Call::Leave(target.clone()), |state| {
            if let Some(phase) = state.members.get_mut(target) {
                *phase = Phase::Draining;
            }
            state.drain
        })
    }

    async fn health(&self, target: &Target) -> Result<TargetHealth, Fault> {
        self.call(format!("describe {}", target.host), Call::Health(target.clone()), |state| {
            let health = state.health(target);
            state.advance(target);
            health
        })
    }

    async fn check(&self, target: &Target) -> Result<(), Fault> {
        self.call(
            format!("check that {} can be admitted", target.host),
            Call::Check(target.clone()),
            |_| (),
        )
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        task::{Context, Poll, Waker},
    };

    use super::*;
    use crate::balancer::contract::{self, Fixture};

    /// The fake never blocks, so one poll is enough.
    fn poll_once<T>(future: impl Future<Output = T>) -> T {
        match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(output) => output,
            Poll::Pending => panic!("the fake should never block"),
        }
    }

    fn target(host: &str, port: u16) -> Target {
        Target { host: host.parse().unwrap(), address: ([127, 0, 0, 1], port).into() }
    }

    impl Fixture for FakeBalancer {
        type Balancer = Self;
        fn balancer(&self) -> &Self {
            self
        }
        fn targets(&self) -> [Target; 2] {
            [target("h1", 1), target("h2", 2)]
        }
        async fn set_healthy(&self, target: &Target, healthy: bool) {
            Self::set_healthy(self, target, healthy);
        }
        async fn begin_request(&self, target: &Target) {
            self.set_in_flight(target, 1);
        }
        async fn end_request(&self, target: &Target) {
            self.set_in_flight(target, 0);
        }
        async fn fail_next(&self, kind: FaultKind) {
            self.fail([kind]);
        }
        async fn lose_next_answer(&self) {
            self.lose_answers(1);
        }
        async fn pass_time(&self) {}
    }

    #[test]
    fn obeys_the_contract() {
        poll_once(contract::check(&FakeBalancer::new()));
    }

    #[test]
    fn calls_during_outage_fail_without_effect() {
        let balancer = FakeBalancer::new();
        let h1 = target("h1", 1);
        balancer.outage(Some(FaultKind::Throttled));
        for _ in 0..3 {
            assert_eq!(poll_once(balancer.join(&h1)).unwrap_err().kind, FaultKind::Throttled);
        }
        balancer.outage(None);
        assert_eq!(balancer.peek_health(&h1), TargetHealth::Absent);
        poll_once(balancer.join(&h1)).unwrap();
        assert_eq!(balancer.calls(), [Call::Join(h1)]);
    }

    #[test]
    fn stalled_balancer_keeps_target_health_unchanged() {
        let balancer = FakeBalancer::new();
        let h1 = target("h1", 1);
        balancer.stall(true);
        poll_once(balancer.join(&h1)).unwrap();
        for _ in 0..3 {
            assert_eq!(poll_once(balancer.health(&h1)).unwrap(), TargetHealth::Initial);
        }
        poll_once(balancer.leave(&h1)).unwrap();
        for _ in 0..3 {
            assert_eq!(poll_once(balancer.health(&h1)).unwrap(), TargetHealth::Draining);
        }
        balancer.forget(&h1);
        assert_eq!(poll_once(balancer.health(&h1)).unwrap(), TargetHealth::Absent);
    }
}
