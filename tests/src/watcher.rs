//! A rollout watch that fails over between agents.

use std::net::SocketAddr;

use anyhow::{Context, Result, bail};
use api::v1::{self, watch_response::Item};
use demo::{failure::missed_deadline, fleet::SERVICE};
use tokio::time::{sleep, timeout};
use tonic::Streaming;

use crate::{fixture::WAIT_TIMEOUT, rpc::client};

/// Follows one rollout. If the stream breaks, resumes from its cursor at the next agent.
pub struct RolloutWatcher {
    addresses: Vec<SocketAddr>,
    agent_index: usize,
    rollout: u64,
    after: Option<v1::Cursor>,
    stream: Option<Streaming<v1::WatchResponse>>,
    /// Every event, in the order of arrival.
    pub events: Vec<v1::Event>,
    /// The number of gaps reported.
    pub gaps: usize,
    /// The number of failovers.
    pub failovers: usize,
    /// The names of all holds seen in status snapshots.
    pub holds: std::collections::BTreeSet<String>,
}

impl RolloutWatcher {
    /// Follows `rollout`. Connects lazily.
    #[must_use]
    pub fn new(addresses: Vec<SocketAddr>, rollout: u64, after: Option<v1::Cursor>) -> Self {
        let (events, holds) = Default::default();
        Self {
            addresses,
            agent_index: 0,
            rollout,
            after,
            stream: None,
            events,
            gaps: 0,
            failovers: 0,
            holds,
        }
    }

    /// The address of the current agent.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.addresses[self.agent_index % self.addresses.len()]
    }

    /// Waits for an event that satisfies `predicate`.
    ///
    /// # Errors
    /// The deadline passed, or the rollout ended before.
    pub async fn wait_for_event(
        &mut self,
        description: &str,
        predicate: impl Fn(&v1::Event) -> bool,
    ) -> Result<v1::Event> {
        let search = async {
            loop {
                match self.next().await? {
                    Item::Event(event) if predicate(&event) => return Ok(event),
                    Item::Ended(ended) => {
                        bail!("the rollout ended before {description}: {ended:#?}")
                    }
                    _ => (),
                }
            }
        };
        let result = timeout(WAIT_TIMEOUT, search).await;
        result.unwrap_or_else(|_| {
            Err(missed_deadline(format!(
                "waited {WAIT_TIMEOUT:?} until {description}; seen: {}",
                self.event_log()
            )))
        })
    }

    /// Waits until any host reaches `phase`, and returns that host.
    pub async fn wait_for_phase(&mut self, phase: v1::HostPhase) -> Result<String> {
        let moved = |event: &v1::Event| matches!(&event.detail, Some(v1::event::Detail::HostMoved(moved)) if moved.to() == phase);
        let event =
            self.wait_for_event(&format!("a host was {}", phase.as_str_name()), moved).await?;
        event.host.context("the event has no host")
    }

    /// Waits for the end.
    pub async fn wait_for_end(&mut self) -> Result<v1::Ended> {
        let search = async {
            loop {
                if let Item::Ended(ended) = self.next().await? {
                    return Ok(ended);
                }
            }
        };
        let result = timeout(WAIT_TIMEOUT * 2, search).await;
        let rollout = self.rollout;
        result.unwrap_or_else(|_| {
            Err(missed_deadline(format!(
                "waited {:?} until rollout {rollout} ended; seen: {}",
                WAIT_TIMEOUT * 2,
                self.event_log()
            )))
        })
    }

    async fn next(&mut self) -> Result<Item> {
        loop {
            let Some(stream) = &mut self.stream else {
                self.connect().await;
                continue;
            };
            match stream.message().await {
                Ok(Some(v1::WatchResponse { item: Some(item) })) => {
                    self.record(&item);
                    return Ok(item);
                }
                Ok(Some(_)) => bail!("empty watch message"),
                Ok(None) | Err(_) => {
                    self.stream = None;
                    self.agent_index += 1;
                    self.failovers += 1;
                }
            }
        }
    }

    fn record(&mut self, item: &Item) {
        match item {
            Item::Event(event) => {
                self.after = event.cursor;
                self.events.push(event.clone());
            }
            Item::Gap(_) => self.gaps += 1,
            Item::Picture(status) => {
                let holds = status.services.iter().flat_map(|service| &service.holds);
                self.holds.extend(holds.map(|hold| hold.name.clone()));
            }
            Item::Ended(_) => (),
        }
    }

    async fn connect(&mut self) {
        let request = v1::WatchRequest {
            service: SERVICE.into(),
            rollout: Some(self.rollout),
            after: self.after,
            brief: false,
        };
        let call =
            async { anyhow::Ok(client(self.address()).await?.watch(request).await?.into_inner()) };
        match call.await {
            Ok(stream) => self.stream = Some(stream),
            Err(_) => {
                self.agent_index += 1;
                sleep(std::time::Duration::from_millis(50)).await;
            }
        }
    }

    /// The events so far, for failure messages.
    #[must_use]
    pub fn event_log(&self) -> String {
        let line = |event: &v1::Event| {
            format!("\n  {} {}: {}", event.host.as_deref().unwrap_or("-"), event.kind, event.text)
        };
        self.events.iter().map(line).collect()
    }
}
