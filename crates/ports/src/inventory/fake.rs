//! An in-memory inventory for tests, with fault injection.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use model::HostId;

use super::{Inventory, ListedHost, ListedState};
use crate::{Fault, FaultKind};

/// An in-memory inventory. Clones share their state, as all agents query the same cloud.
#[derive(Debug, Clone, Default)]
pub struct FakeInventory {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    hosts: Vec<ListedHost>,
    failures: VecDeque<FaultKind>,
    outage: Option<FaultKind>,
    calls: usize,
}

impl FakeInventory {
    /// Creates an inventory that lists `hosts` and does not fail.
    #[must_use]
    pub fn new(hosts: Vec<ListedHost>) -> Self {
        let inventory = Self::default();
        inventory.set(hosts);
        inventory
    }

    /// Replaces the listed hosts.
    pub fn set(&self, hosts: Vec<ListedHost>) {
        self.lock().hosts = hosts;
    }

    /// Lists the host as terminated.
    pub fn terminate(&self, host: &HostId) {
        for listed in self.lock().hosts.iter_mut().filter(|listed| listed.host == *host) {
            listed.state = ListedState::Terminated;
        }
    }

    /// Removes the host from the list, which is not evidence of termination.
    pub fn forget(&self, host: &HostId) {
        self.lock().hosts.retain(|listed| listed.host != *host);
    }

    /// Makes the next calls fail with these kinds, in order.
    pub fn fail(&self, kinds: impl IntoIterator<Item = FaultKind>) {
        self.lock().failures.extend(kinds);
    }

    /// Makes every call fail with `kind`. `None` ends the outage.
    pub fn outage(&self, kind: Option<FaultKind>) {
        self.lock().outage = kind;
    }

    /// The number of calls, including failed ones.
    #[must_use]
    pub fn calls(&self) -> usize {
        self.lock().calls
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait::async_trait]
impl Inventory for FakeInventory {
    async fn list(&self) -> Result<Vec<ListedHost>, Fault> {
        let mut state = self.lock();
        state.calls += 1;
        match state.failures.pop_front().or(state.outage) {
            Some(kind) => Err(Fault::new(kind, "list the hosts", "scripted failure")),
            None => Ok(state.hosts.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        task::{Context, Poll, Waker},
    };

    use super::*;

    fn list(inventory: &FakeInventory) -> Result<Vec<ListedHost>, FaultKind> {
        match pin!(inventory.list()).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(listed) => listed.map_err(|fault| fault.kind),
            Poll::Pending => panic!("the fake should never block"),
        }
    }

    fn listed(host: &str) -> ListedHost {
        ListedHost {
            host: host.parse().expect("valid name"),
            address: ([127, 0, 0, 1], 7400).into(),
            zone: None,
            group: None,
            launched: 0,
            state: ListedState::Present,
        }
    }

    #[test]
    fn listing_recovers_after_scripted_faults() {
        let inventory = FakeInventory::new(vec![listed("h1")]);
        inventory.fail([FaultKind::Throttled]);
        inventory.outage(Some(FaultKind::Transient));
        assert_eq!(list(&inventory), Err(FaultKind::Throttled));
        assert_eq!(list(&inventory), Err(FaultKind::Transient));
        inventory.outage(None);
        assert_eq!(list(&inventory), Ok(vec![listed("h1")]));
        assert_eq!(inventory.calls(), 3);
    }

    #[test]
    fn terminated_host_stays_listed() {
        let inventory = FakeInventory::new(vec![listed("h1"), listed("h2")]);
        inventory.terminate(&listed("h1").host);
        inventory.forget(&listed("h2").host);
        assert_eq!(
            list(&inventory),
            Ok(vec![ListedHost { state: ListedState::Terminated, ..listed("h1") }])
        );
    }
}
