//! An in-memory prober for tests, with a scripted result for each address.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use super::{ProbeFailure, ProbeSpec, Prober};

/// An in-memory prober. Clones share their state. An address without a scripted result refuses the
/// connection.
#[derive(Debug, Clone, Default)]
pub struct FakeProber {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    answers: BTreeMap<SocketAddr, Result<(), ProbeFailure>>,
    calls: Vec<(ProbeSpec, SocketAddr)>,
}

impl FakeProber {
    /// Creates a prober for which every address refuses the connection.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes probes of this address pass.
    pub fn pass(&self, address: SocketAddr) {
        self.lock().answers.insert(address, Ok(()));
    }

    /// Makes probes of this address fail with `text`.
    pub fn fail(&self, address: SocketAddr, text: impl Into<String>) {
        self.lock().answers.insert(address, Err(ProbeFailure::Failed(text.into())));
    }

    /// Makes probes of this address time out.
    pub fn time_out(&self, address: SocketAddr) {
        self.lock().answers.insert(address, Err(ProbeFailure::TimedOut("no answer".into())));
    }

    /// Makes this address refuse the connection.
    pub fn forget(&self, address: SocketAddr) {
        self.lock().answers.remove(&address);
    }

    /// Every probe that was made.
    #[must_use]
    pub fn calls(&self) -> Vec<(ProbeSpec, SocketAddr)> {
        self.lock().calls.clone()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait::async_trait]
impl Prober for FakeProber {
    async fn probe(&self, spec: &ProbeSpec, address: SocketAddr) -> Result<(), ProbeFailure> {
        let mut state = self.lock();
        state.calls.push((spec.clone(), address));
        let refused = || Err(ProbeFailure::Unreachable("connect: connection refused".into()));
        state.answers.get(&address).cloned().unwrap_or_else(refused)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        task::{Context, Poll, Waker},
        time::Duration,
    };

    use super::*;

    #[test]
    fn fake_returns_scripted_results() {
        let prober = FakeProber::new();
        let spec = ProbeSpec::Tcp { timeout: Duration::from_secs(1) };
        let one = ([127, 0, 0, 1], 1).into();
        let two = ([127, 0, 0, 1], 2).into();
        let probe = |address| match pin!(prober.probe(&spec, address))
            .poll(&mut Context::from_waker(Waker::noop()))
        {
            Poll::Ready(answer) => answer.map_err(|failure| failure.to_string()),
            Poll::Pending => panic!("the fake should never block"),
        };
        prober.pass(one);
        assert_eq!(probe(one), Ok(()));
        assert_eq!(probe(two), Err("connect: connection refused".into()));
        prober.fail(one, "GET / answered 503");
        assert_eq!(probe(one), Err("GET / answered 503".into()));
        prober.forget(one);
        assert_eq!(probe(one), Err("connect: connection refused".into()));
        assert_eq!(prober.calls().len(), 4);
    }
}
