//! Queries that the leader makes on behalf of all hosts, because the hosts share the external API's
//! rate limit.

use std::{collections::BTreeSet, future::Future, net::SocketAddr, time::Duration};

use api::v1::{ListedRequest, StandingRequest, TrackRequest, agent_client::AgentClient};
use ports::{Fault, FaultKind, Target, TargetHealth};
use tokio::time::sleep;
use tonic::{Code, Response, Status, transport::Channel};

use super::{Link, VERSION};
use crate::adapters::LeaderHealth;

/// Timeout of one query. The leader may have to call the external API first.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum pause before the retry. Elections usually take less.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(3);

#[ports::async_trait]
impl LeaderHealth for Link {
    async fn target_health(
        &self,
        group: &str,
        target: &Target,
        age: Duration,
    ) -> Result<Option<(TargetHealth, Duration)>, Fault> {
        let request = StandingRequest {
            version: VERSION,
            cluster: self.cluster().to_string(),
            host: target.host.to_string(),
            group: group.to_owned(),
            address: target.address.to_string(),
            age_ms: u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
            may_relay: true,
        };
        let ask = |mut leader: AgentClient<Channel>| {
            let request = request.clone();
            async move { leader.standing(request).await }
        };
        // A host that needs a fresh reading is changing, and must not wait for an election.
        let response = if age.is_zero() {
            self.ask_leader_once(&ask).await
        } else {
            self.ask_leader(ask).await
        };
        match response {
            // A newer leader may send a state that this agent cannot parse.
            Ok(response) => Ok(serde_json::from_slice(&response.standing)
                .ok()
                .map(|target_health| (target_health, Duration::from_millis(response.age_ms)))),
            Err(status) if status.code() == Code::ResourceExhausted => {
                let attempted = format!("ask the leader for the target health of {}", target.host);
                Err(Fault::new(FaultKind::Throttled, attempted, status.message()))
            }
            Err(status) => {
                tracing::debug!(
                    group,
                    why = status.message(),
                    "cannot get this host's target health from the leader"
                );
                Ok(None)
            }
        }
    }
}

impl Link {
    /// The agent addresses in the leader's inventory, or `None` if no leader can answer.
    pub(crate) async fn inventory_addresses(&self) -> Option<BTreeSet<SocketAddr>> {
        let request = ListedRequest {
            version: VERSION,
            cluster: self.cluster().to_string(),
            may_relay: true,
        };
        let response = self.ask_leader(|mut leader| {
            let request = request.clone();
            async move { leader.listed(request).await }
        });
        let addresses = response.await.ok()?.addresses;
        Some(addresses.iter().filter_map(|address| address.parse().ok()).collect())
    }

    /// Sends a query to the leader's tracker of releases. Query and answer are JSON.
    pub(crate) async fn track(&self, query: &[u8]) -> Result<Vec<u8>, Status> {
        let cluster = self.cluster().to_string();
        let host = self.host().to_string();
        let request = TrackRequest {
            version: VERSION,
            cluster,
            host,
            query: query.to_vec(),
            may_relay: true,
        };
        let ask = |mut leader: AgentClient<Channel>| {
            let request = request.clone();
            async move { leader.track(request).await }
        };
        match self.ask_leader_once(&ask).await {
            Err(status) if status.code() == Code::Unimplemented => {
                Err(Status::unimplemented("an agent is older than 0.3.0"))
            }
            response => Ok(response?.answer),
        }
    }

    /// Asks the leader, and retries once after a random pause. A new leader may be elected by then;
    /// if not, the pause keeps the hosts from all calling the external API at once.
    async fn ask_leader<T, F>(&self, ask: impl Fn(AgentClient<Channel>) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        match self.ask_leader_once(&ask).await {
            Err(status) if status.code() != Code::ResourceExhausted => {
                sleep(MAX_RETRY_PAUSE.mul_f64(rand::random())).await;
                self.ask_leader_once(&ask).await
            }
            response => response,
        }
    }

    /// Asks the relay or the known leader, and follows one redirect.
    async fn ask_leader_once<T, F>(
        &self,
        ask: &impl Fn(AgentClient<Channel>) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let leader = self.relay().or_else(|| self.leader());
        let leader = leader.ok_or_else(|| Status::unavailable("no leader is known"))?;
        let response = match self.ask_at(leader, ask).await {
            Err((_, Some(hint))) if hint != leader => self.ask_at(hint, ask).await,
            response => response,
        };
        response.map_err(|(status, _)| status)
    }

    /// The error includes the leader that the agent redirected to, if any.
    async fn ask_at<T, F>(
        &self,
        address: SocketAddr,
        ask: &impl Fn(AgentClient<Channel>) -> F,
    ) -> Result<T, (Status, Option<SocketAddr>)>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let response = super::with_timeout(QUERY_TIMEOUT, ask(self.client(address))).await;
        response.map(Response::into_inner).map_err(|status| {
            let hint = self.redirect(address, &status).leader;
            (status, hint)
        })
    }
}
