//! Client access to a fleet on loopback.

use std::{net::SocketAddr, process::Command, time::Duration};

use anyhow::{Context, Result, bail};
use api::v1::{
    Cursor, Event, EventsRequest, StatusRequest, StatusResponse,
    deployinator_client::DeployinatorClient, events_response::Item,
};
use tls::Credentials;
use tokio::time::timeout;

use super::{Fleet, SERVICE};
use crate::trust;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

impl Fleet {
    /// The certificate of one host.
    pub fn credentials_of(&self, number: usize) -> Result<Credentials> {
        let folder = self.dir.join(format!("{}.tls", self.agents[number].host));
        Credentials::open(&folder).context("use a host's certificate")
    }

    /// A CLI command with this fleet's addresses and credentials.
    #[must_use]
    pub fn cli(&self) -> Command {
        let mut command = Command::new(&self.programs.cli);
        command.env("DEPLOYINATOR_AGENTS", self.addresses().join(","));
        if !self.options.plaintext {
            command.env("DEPLOYINATOR_TLS", self.dir.join(trust::PERSON));
        }
        command
    }

    /// Requests the status from one agent.
    pub async fn status_of(&self, number: usize) -> Result<StatusResponse> {
        status_at(self.agents[number].address).await
    }

    /// Tries the running agents in order, and returns the first status that is not stale.
    pub async fn status(&self) -> Result<StatusResponse> {
        for number in 0..self.agents.len() {
            if self.agents[number].child.is_some()
                && let Ok(status) = self.status_of(number).await
                && !status.stale
            {
                return Ok(status);
            }
        }
        bail!("no agent gave a fresh status")
    }

    /// The service's events after `after`, from the leader.
    pub(crate) async fn events(&self, after: Option<Cursor>) -> Result<Vec<Event>> {
        let leader = self.status().await?.leader.and_then(|host| self.index_of(&host));
        let address = self.agents[leader.context("find the leader")?].address;
        let mut client = DeployinatorClient::new(trust::connect(address).await?);
        let request = EventsRequest {
            service: Some(SERVICE.to_owned()),
            after,
            follow: false,
            with_system: true,
        };
        let mut stream = client.events(request).await?.into_inner();

        let mut events = Vec::new();
        while let Some(answer) = stream.message().await? {
            if let Some(Item::Event(event)) = answer.item {
                events.push(event);
            }
        }
        Ok(events)
    }
}

/// Requests the status from the agent at `address`.
pub(crate) async fn status_at(address: SocketAddr) -> Result<StatusResponse> {
    let request = async {
        let mut client = DeployinatorClient::new(trust::connect(address).await?);
        anyhow::Ok(client.status(StatusRequest { service: None, brief: false }).await?.into_inner())
    };
    timeout(REQUEST_TIMEOUT, request).await.with_context(|| format!("{address} did not answer"))?
}
