//! The agents that are known, and a connection to each.

use std::{
    error::Error,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use tls::{ConnectError, Connector, Credentials};
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};

use super::{Address, Attempt, Patience, error::root};
use crate::{MESSAGE_LIMIT_BYTES, Signing, v1::deployinator_client::DeployinatorClient};

/// Time between two questions on a silent connection whether the other end is there.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Longest wait for the answer to that.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_millis(1500);
/// The same for a connection that no other agent can replace.
const PINNED_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(15);

/// Time for STS, or the issuer of a token, to answer both ends.
const PROVING: Duration = Duration::from_secs(15);

/// The agents that are known. The one that answered last is asked first.
pub(super) struct Agents {
    agents: Vec<(Address, Mutex<Option<Channel>>)>,
    first: AtomicUsize,
    answered: AtomicBool,
    tls: Option<Credentials>,
    keepalive_timeout: Duration,
    pub(super) patience: Patience,
}

impl Agents {
    pub(super) fn new(addresses: Vec<Address>, patience: Patience, tls: Option<Credentials>) -> Self {
        let agents = addresses.into_iter().map(|address| (address, Mutex::new(None))).collect();
        Self {
            agents,
            first: AtomicUsize::new(0),
            answered: AtomicBool::new(false),
            tls,
            keepalive_timeout: KEEPALIVE_TIMEOUT,
            patience,
        }
    }

    /// Only the agent at `address`, or else the preferred one.
    pub(super) fn pinned(&self, address: Option<Address>) -> Self {
        let address = address.or_else(|| self.in_turn().next().map(|agent| self.address(agent).clone()));
        let agents = Self::new(address.into_iter().collect(), self.patience, self.tls.clone());
        Self { keepalive_timeout: PINNED_KEEPALIVE_TIMEOUT, ..agents }
    }

    /// How much longer a first connection may take, while the two ends prove to each other who they are.
    pub(super) fn proving(&self) -> Duration {
        let is_first = (0..self.count()).all(|agent| self.slot(agent).is_none());
        if is_first && self.tls.as_ref().is_some_and(|tls| tls.own_key().is_some()) {
            PROVING
        } else {
            Duration::ZERO
        }
    }

    pub(super) fn count(&self) -> usize {
        self.agents.len()
    }

    /// Every agent once, the preferred one first.
    pub(super) fn in_turn(&self) -> impl Iterator<Item = usize> + use<> {
        let (first, count) = (self.first.load(Ordering::Relaxed), self.agents.len());
        (0..count).map(move |offset| (first + offset) % count)
    }

    pub(super) fn address(&self, agent: usize) -> &Address {
        &self.agents[agent].0
    }

    /// This one has answered, and is asked first from now on.
    pub(super) fn prefer(&self, agent: usize) {
        self.first.store(agent, Ordering::Relaxed);
        self.answered.store(true, Ordering::Relaxed);
    }

    /// Whether any of them ever has.
    pub(super) fn has_answered(&self) -> bool {
        self.answered.load(Ordering::Relaxed)
    }

    /// This one did not do: its connection is dropped, and another one is asked first.
    pub(super) fn avoid(&self, agent: usize) {
        *self.slot(agent) = None;
        let _ = self.first.compare_exchange(
            agent,
            (agent + 1) % self.agents.len(),
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
    }

    pub(super) fn attempt(&self, agent: usize, reason: impl Into<String>) -> Attempt {
        Attempt { address: self.address(agent).clone(), reason: reason.into(), unknown: false }
    }

    fn slot(&self, agent: usize) -> std::sync::MutexGuard<'_, Option<Channel>> {
        self.agents[agent].1.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// A client on a connection to this agent.
    pub(super) async fn connect(
        &self,
        agent: usize,
        limit: Duration,
    ) -> Result<DeployinatorClient<Signing>, Attempt> {
        let kept = self.slot(agent).clone();
        let channel = match kept {
            Some(channel) => channel,
            None => self.dial(agent, limit.min(self.patience.connect)).await?,
        };
        Ok(DeployinatorClient::new(Signing::new(channel, self.tls.clone()))
            .max_decoding_message_size(MESSAGE_LIMIT_BYTES)
            .max_encoding_message_size(MESSAGE_LIMIT_BYTES))
    }

    async fn dial(&self, agent: usize, limit: Duration) -> Result<Channel, Attempt> {
        let endpoint = Endpoint::from_shared(self.address(agent).uri())
            .map_err(|error| self.attempt(agent, root(&error)))?
            .tcp_nodelay(true)
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(self.keepalive_timeout)
            .keep_alive_while_idle(true);
        let connected = match &self.tls {
            Some(tls) if !self.address(agent).is_socket() => {
                Ok(endpoint.connect_with_connector(Connector::new(tls.clone()).within(limit)).await)
            }
            _ => timeout(limit, endpoint.connect_timeout(limit).connect()).await,
        };
        let seconds = || format!("no connection within {:.1} s", limit.as_secs_f32());
        let channel = connected
            .map_err(|_| self.attempt(agent, seconds()))?
            .map_err(|error| Attempt { unknown: is_unknown(&error), ..self.attempt(agent, root(&error)) })?;
        *self.slot(agent) = Some(channel.clone());
        Ok(channel)
    }
}

/// Whether a connection failed because one end does not know who the other one is.
fn is_unknown(error: &(dyn Error + 'static)) -> bool {
    let mut cause = Some(error);
    while let Some(error) = cause {
        if let Some(error) = error.downcast_ref::<ConnectError>() {
            return matches!(error, ConnectError::Unproven(_) | ConnectError::Distrust(_));
        }
        cause = error.source();
    }
    false
}
