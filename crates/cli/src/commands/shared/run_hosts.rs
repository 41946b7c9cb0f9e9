//! Connects directly to a host for `run` and `runs`, because agents do not forward these calls.

use api::{Client, ClientError, v1::HostStatus};
use model::{Role, ServiceName};

use crate::{commands::into_service, failure::Failure};

const CONNECT_DIRECTLY: &str =
    "agents do not relay commands: give an address at which you can reach that host with --agent";

/// The hosts of one service.
pub(crate) struct Hosts {
    client: Client,
    service: ServiceName,
    /// The host that responded at a configured address. That address is reused, because it may be
    /// a tunnel.
    connected: (String, Client),
    /// The caller is root on the connected host, and has no access to any other.
    is_local_only: bool,
    all: Option<Vec<HostStatus>>,
}

impl Hosts {
    pub(crate) async fn new(client: &Client, service: &ServiceName) -> Result<Self, Failure> {
        let caller = client.who_am_i().await?;
        // In a fleet without TLS, the socket's caller is an admin, and can call the other hosts
        // too.
        let is_local_only = client.is_socket_only() && caller.role != Role::Admin.as_str();
        let connected = (caller.answered_by, client.pinned(None));
        Ok(Self {
            client: client.clone(),
            service: service.clone(),
            connected,
            is_local_only,
            all: None,
        })
    }

    /// The names of the hosts that the caller can ask for their runs.
    pub(crate) async fn names(&mut self) -> Result<Vec<String>, Failure> {
        if self.is_local_only {
            return Ok(vec![self.connected.0.clone()]);
        }
        Ok(self.all().await?.iter().map(|it| it.host.clone()).collect())
    }

    /// The service's hosts. They are fetched lazily, so that commands for the connected host work
    /// without a quorum.
    async fn all(&mut self) -> Result<&[HostStatus], Failure> {
        if self.all.is_none() {
            self.all = into_service(self.client.status(Some(&self.service)).await?, &self.service)
                .map(|it| it.hosts);
        }
        Ok(self.all.as_deref().unwrap_or_default())
    }

    /// Chooses a host, preferring the connected one. Excluded and drained hosts come last, because
    /// their release may be outdated.
    pub(crate) async fn choose(&mut self) -> Result<String, Failure> {
        let connected = self.connected.0.clone();
        if self.is_local_only {
            return Ok(connected);
        }
        let best = self.all().await?.iter().min_by_key(|it| {
            (
                it.stands_by,
                it.current.is_none(),
                it.silent_ms.is_some(),
                it.excluded.is_some() || it.parked.is_some(),
                it.host != connected,
            )
        });
        Ok(best.map_or(connected, |it| it.host.clone()))
    }

    pub(crate) async fn client(&mut self, host: &str) -> Result<Client, Failure> {
        if host == self.connected.0 {
            return Ok(self.connected.1.clone());
        }
        if self.is_local_only {
            let text = format!("root on {} has no access to commands on {host}", self.connected.0);
            let next = format!(
                "run this as root on {host}, or as an operator with --tls and --agent ADDRESS"
            );
            return Err(Failure::rejected(text, &next));
        }
        let Some(found) = self.all().await?.iter().find(|it| it.host == host) else {
            let text = format!("{host} is not a host of {}", self.service);
            return Err(Failure::rejected(text, "`deployinator hosts list` shows the hosts"));
        };
        let Some((name, address)) = host.parse().ok().zip(found.address.parse().ok()) else {
            let text = format!("{host} has the invalid address {:?}", found.address);
            return Err(Failure::unavailable(text, CONNECT_DIRECTLY));
        };
        Ok(self.client.pinned_to_host(&name, address).await)
    }
}

/// Replaces the default advice to try another agent, which does not apply to runs.
pub(crate) fn failure(error: ClientError) -> Failure {
    match error {
        ClientError::Unreachable { .. } => {
            Failure { next: Some(CONNECT_DIRECTLY.into()), ..error.into() }
        }
        _ => error.into(),
    }
}

pub(crate) fn host_of(run: &str) -> Result<&str, Failure> {
    let invalid = || {
        Failure::usage(
            format!("{run:?} is not a run's id"),
            "`deployinator runs list` shows the ids",
        )
    };
    run.rsplit_once('.').map(|(host, _)| host).ok_or_else(invalid)
}
