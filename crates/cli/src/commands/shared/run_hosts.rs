//! Connects directly to a host for `run` and `runs`, because agents do not forward these calls.

use api::{Client, ClientError, Exit, InvalidAddress, v1::HostStatus};
use model::ServiceName;

use crate::{commands::into_service, failure::Failure};

const CONNECT_DIRECTLY: &str =
    "agents do not relay commands: give an address at which you can reach that host with --agent";

/// The hosts of one service.
pub(crate) struct Hosts {
    client: Client,
    service: ServiceName,
    /// The host that responded at a configured address. That address is reused, because it may be a tunnel.
    connected: (String, Client),
    all: Option<Vec<HostStatus>>,
}

impl Hosts {
    pub(crate) async fn new(client: &Client, service: &ServiceName) -> Result<Self, Failure> {
        let connected = (client.who_am_i().await?.answered_by, client.pinned(None));
        Ok(Self { client: client.clone(), service: service.clone(), connected, all: None })
    }

    /// The service's hosts. They are fetched lazily, so that commands for the connected host work without a quorum.
    pub(crate) async fn all(&mut self) -> Result<&[HostStatus], Failure> {
        if self.all.is_none() {
            self.all = into_service(self.client.status(Some(&self.service)).await?, &self.service)
                .map(|it| it.hosts);
        }
        Ok(self.all.as_deref().unwrap_or_default())
    }

    /// Chooses a host, preferring the connected one. Excluded and drained hosts come last, because their release may be
    /// outdated.
    pub(crate) async fn choose(&mut self) -> Result<String, Failure> {
        let connected = self.connected.0.clone();
        let best = self.all().await?.iter().min_by_key(|it| {
            (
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
        let Some(found) = self.all().await?.iter().find(|it| it.host == host) else {
            let text = format!("{host} is not a host of {}", self.service);
            return Err(Failure::new(
                Exit::Rejected,
                text,
                Some("`deployinator hosts list` shows the hosts"),
            ));
        };
        let invalid = |error: InvalidAddress| {
            Failure::new(Exit::Unavailable, error.to_string(), Some(CONNECT_DIRECTLY))
        };
        let address = found.address.parse().map_err(invalid)?;
        Ok(self.client.pinned(Some(address)))
    }
}

/// Replaces the default advice to try another agent, which does not apply to runs.
pub(crate) fn failure(error: ClientError) -> Failure {
    match error {
        ClientError::Unreachable { .. } => Failure { next: Some(CONNECT_DIRECTLY.into()), ..error.into() },
        _ => error.into(),
    }
}
