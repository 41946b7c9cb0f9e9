//! Client access to a fleet on loopback.

use std::{process::Command, time::Duration};

use anyhow::{Context, Result, bail};
use api::v1::{StatusRequest, StatusResponse, deployinator_client::DeployinatorClient};
use tls::Credentials;
use tokio::time::timeout;

use super::Fleet;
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
        let address = self.agents[number].address;
        let request = async {
            let mut client = DeployinatorClient::new(trust::connect(address).await?);
            anyhow::Ok(
                client.status(StatusRequest { service: None, brief: false }).await?.into_inner(),
            )
        };
        timeout(REQUEST_TIMEOUT, request)
            .await
            .with_context(|| format!("{address} did not answer"))?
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
}
