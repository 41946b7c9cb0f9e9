//! The client's list of agents, with a cached connection to each.

use std::{
    collections::BTreeSet,
    error::Error,
    net::SocketAddr,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use model::HostId;
use tls::{ConnectError, Connector, Credentials};
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};

use super::{Address, Attempt, Timeouts, error::root_cause};
use crate::{
    CONNECTION_WINDOW_BYTES, MESSAGE_LIMIT_BYTES, RESPONSE_LIMIT_BYTES, Signing,
    v1::deployinator_client::DeployinatorClient,
};

/// The interval between HTTP/2 pings on an idle connection.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_millis(1500);
/// The keepalive timeout of a pinned client. Longer than usual, because such a client cannot fail
/// over.
const PINNED_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(15);

/// Time for both ends to verify identities with STS or a token issuer.
const PROOF_TIMEOUT: Duration = Duration::from_secs(15);

/// The known agents. The one that responded last is tried first.
pub(super) struct Agents {
    agents: Vec<(Address, Mutex<Option<Channel>>)>,
    preferred: AtomicUsize,
    answered: AtomicBool,
    pub(super) tls: Option<Credentials>,
    /// With TLS, the host whose certificate the agent must have.
    host: Option<HostId>,
    keepalive_timeout: Duration,
    pub(super) timeouts: Timeouts,
    /// See [`Client::current_hosts`](super::Client::current_hosts).
    pub(super) current_hosts: Mutex<Vec<SocketAddr>>,
}

impl Agents {
    pub(super) fn new(
        addresses: Vec<Address>,
        timeouts: Timeouts,
        tls: Option<Credentials>,
    ) -> Self {
        let agents = addresses.into_iter().map(|address| (address, Mutex::new(None))).collect();
        Self {
            agents,
            preferred: AtomicUsize::new(0),
            answered: AtomicBool::new(false),
            tls,
            host: None,
            keepalive_timeout: KEEPALIVE_TIMEOUT,
            timeouts,
            current_hosts: Mutex::default(),
        }
    }

    /// Returns a list with only the agent at `address`, or else the preferred one.
    pub(super) fn pinned(&self, address: Option<Address>) -> Self {
        let host = self.host.clone().filter(|_| address.is_none());
        let address =
            address.or_else(|| self.in_order().next().map(|agent| self.address(agent).clone()));
        let agents = Self::new(address.into_iter().collect(), self.timeouts, self.tls.clone());
        Self { host, keepalive_timeout: PINNED_KEEPALIVE_TIMEOUT, ..agents }
    }

    /// Returns a list with only the preferred agent, whose connection survives a suspension of this
    /// process. A ping that is in flight at that moment would otherwise time out on resuming,
    /// before its answer is read.
    pub(super) fn suspendable(&self) -> Self {
        Self { keepalive_timeout: crate::NO_PING_TIMEOUT, ..self.pinned(None) }
    }

    /// The ways to reach `host` with its identity verified, each as a list of one agent: its
    /// `advertised` address, then this client's known addresses, which may be tunnels to it.
    /// Without TLS, only a loopback address is safe.
    pub(super) fn routes_to(&self, host: &HostId, advertised: SocketAddr) -> Vec<Self> {
        let own_address = advertised.to_string().parse::<Address>().ok();
        let known = self.in_order().map(|agent| self.address(agent).clone());
        let known = known
            .filter(|it| self.tls.is_some() && !it.is_socket() && Some(it) != own_address.as_ref());
        let direct =
            own_address.clone().filter(|_| self.tls.is_some() || advertised.ip().is_loopback());
        let route = |address| Self {
            host: Some(host.clone()),
            ..Self::new(vec![address], self.timeouts, self.tls.clone())
        };
        direct.into_iter().chain(known).map(route).collect()
    }

    /// Whether calls go to a Unix socket, with no credentials for any other agent.
    pub(super) fn is_socket_only(&self) -> bool {
        self.tls.is_none()
            && self.in_order().next().is_some_and(|agent| self.address(agent).is_socket())
    }

    /// The extra time that the first connection may need for identity proofs.
    pub(super) fn proof_timeout(&self) -> Duration {
        let is_first = (0..self.count()).all(|agent| self.slot(agent).is_none());
        if is_first && self.tls.as_ref().is_some_and(|tls| tls.own_key().is_some()) {
            PROOF_TIMEOUT
        } else {
            Duration::ZERO
        }
    }

    pub(super) fn count(&self) -> usize {
        self.agents.len()
    }

    /// The indices of all agents, starting with the preferred one.
    pub(super) fn in_order(&self) -> impl Iterator<Item = usize> + use<> {
        let first = self.preferred.load(Ordering::Relaxed);
        let count = self.agents.len();
        (0..count).map(move |offset| (first + offset) % count)
    }

    pub(super) fn address(&self, agent: usize) -> &Address {
        &self.agents[agent].0
    }

    /// Records a response from `agent`, and makes it the preferred agent.
    pub(super) fn prefer(&self, agent: usize) {
        self.preferred.store(agent, Ordering::Relaxed);
        self.answered.store(true, Ordering::Relaxed);
    }

    /// Whether any agent has responded so far.
    pub(super) fn has_answered(&self) -> bool {
        self.answered.load(Ordering::Relaxed)
    }

    /// Drops the connection to `agent` after a failure. If it was the preferred agent, the next one
    /// takes its place.
    pub(super) fn avoid(&self, agent: usize) {
        *self.slot(agent) = None;
        let _ = self.preferred.compare_exchange(
            agent,
            (agent + 1) % self.agents.len(),
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
    }

    /// The agents with a cached connection. Such a connection may have closed unnoticed, so callers
    /// retry these agents once after a transport error.
    pub(super) fn connected(&self) -> BTreeSet<usize> {
        (0..self.count()).filter(|agent| self.slot(*agent).is_some()).collect()
    }

    pub(super) fn attempt(&self, agent: usize, reason: impl Into<String>) -> Attempt {
        Attempt { address: self.address(agent).clone(), reason: reason.into(), auth_failed: false }
    }

    fn slot(&self, agent: usize) -> std::sync::MutexGuard<'_, Option<Channel>> {
        self.agents[agent].1.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Returns a client for `agent`, and connects if there is no cached connection.
    pub(super) async fn connect(
        &self,
        agent: usize,
        limit: Duration,
    ) -> Result<DeployinatorClient<Signing>, Attempt> {
        let cached = self.slot(agent).clone();
        let channel = match cached {
            Some(channel) => channel,
            None => self.dial(agent, limit.min(self.timeouts.connect)).await?,
        };
        Ok(DeployinatorClient::new(Signing::new(channel, self.tls.clone()))
            .max_decoding_message_size(RESPONSE_LIMIT_BYTES)
            .max_encoding_message_size(MESSAGE_LIMIT_BYTES))
    }

    async fn dial(&self, agent: usize, limit: Duration) -> Result<Channel, Attempt> {
        let endpoint = Endpoint::from_shared(self.address(agent).uri())
            .map_err(|error| self.attempt(agent, root_cause(&error)))?
            .tcp_nodelay(true)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(self.keepalive_timeout)
            .keep_alive_while_idle(true);
        let connected = match &self.tls {
            Some(tls) if !self.address(agent).is_socket() => Ok(endpoint
                .connect_with_connector(
                    Connector::new(tls.clone()).to_host(self.host.clone()).connect_timeout(limit),
                )
                .await),
            _ => timeout(limit, endpoint.connect_timeout(limit).connect()).await,
        };
        let seconds = || format!("no connection within {:.1} s", limit.as_secs_f32());
        let channel =
            connected.map_err(|_| self.attempt(agent, seconds()))?.map_err(|error| Attempt {
                auth_failed: is_auth_failure(&error),
                ..self.attempt(agent, root_cause(&error))
            })?;
        *self.slot(agent) = Some(channel.clone());
        Ok(channel)
    }
}

/// Whether a connection failed because either end could not authenticate the other.
fn is_auth_failure(error: &(dyn Error + 'static)) -> bool {
    let mut cause = Some(error);
    while let Some(error) = cause {
        if let Some(error) = error.downcast_ref::<ConnectError>() {
            return matches!(error, ConnectError::Unproven(_) | ConnectError::TrustError(_));
        }
        cause = error.source();
    }
    false
}
