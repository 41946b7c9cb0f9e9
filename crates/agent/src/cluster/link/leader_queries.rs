//! What the leader finds out for all hosts, because each question to the outside costs something that they share.

use std::{collections::BTreeSet, future::Future, net::SocketAddr, time::Duration};

use api::v1::{ListedRequest, StandingRequest, agent_client::AgentClient};
use ports::{Fault, FaultKind, Target, TargetHealth};
use tokio::time::sleep;
use tonic::{Code, Response, Status, transport::Channel};

use super::{Link, VERSION};

/// Longest wait for one answer: the leader may have to ask first.
const ANSWER: Duration = Duration::from_secs(2);
/// Longest pause before the leader is asked again. Elections take less, as a rule.
const ELECTION: Duration = Duration::from_secs(3);

impl Link {
    /// What a target group said last of this host, no longer ago than `age`, and how long ago that was. The target has the port that it has there.
    /// Nothing where nobody leads who can tell.
    ///
    /// # Errors
    /// AWS wants fewer calls: then this host is not to make any of its own.
    #[cfg_attr(
        not(feature = "aws"),
        allow(dead_code, reason = "only AWS has groups that the leader asks about")
    )]
    pub(crate) async fn standing(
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
        let told = self.ask_leader(|mut leader| {
            let request = request.clone();
            async move { leader.standing(request).await }
        });
        match told.await {
            // A newer leader may have words that this agent does not know.
            Ok(told) => Ok(serde_json::from_slice(&told.standing)
                .ok()
                .map(|standing| (standing, Duration::from_millis(told.age_ms)))),
            Err(status) if status.code() == Code::ResourceExhausted => {
                let attempted = format!("ask the leader how {} is", target.host);
                Err(Fault::new(FaultKind::Throttled, attempted, status.message()))
            }
            Err(status) => {
                tracing::debug!(group, why = status.message(), "the leader does not say how this host is");
                Ok(None)
            }
        }
    }

    /// Where the agents listen of all hosts that the leader's inventory lists; nothing where nobody leads who can tell.
    pub(crate) async fn listed(&self) -> Option<BTreeSet<SocketAddr>> {
        let request =
            ListedRequest { version: VERSION, cluster: self.cluster().to_string(), may_relay: true };
        let told = self.ask_leader(|mut leader| {
            let request = request.clone();
            async move { leader.listed(request).await }
        });
        let addresses = told.await.ok()?.addresses;
        Some(addresses.iter().filter_map(|address| address.parse().ok()).collect())
    }

    /// Asks the leader, and once more after a pause. There may be another one by then, and where there is none, hosts do not all turn to the
    /// outside at once.
    async fn ask_leader<T, F>(&self, ask: impl Fn(AgentClient<Channel>) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        match self.ask_leader_once(&ask).await {
            Err(status) if status.code() != Code::ResourceExhausted => {
                sleep(ELECTION.mul_f64(rand::random())).await;
                self.ask_leader_once(&ask).await
            }
            told => told,
        }
    }

    /// Asks the member that relays, or whoever leads as far as is known here, and then the one that it names.
    async fn ask_leader_once<T, F>(&self, ask: &impl Fn(AgentClient<Channel>) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let leader = self.relay().or_else(|| self.leader());
        let leader = leader.ok_or_else(|| Status::unavailable("no leader is known"))?;
        let told = match self.ask_at(leader, ask).await {
            Err((_, Some(named))) if named != leader => self.ask_at(named, ask).await,
            told => told,
        };
        told.map_err(|(status, _)| status)
    }

    /// Fails with the leader that was named instead, if any.
    async fn ask_at<T, F>(
        &self,
        address: SocketAddr,
        ask: &impl Fn(AgentClient<Channel>) -> F,
    ) -> Result<T, (Status, Option<SocketAddr>)>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let answer = super::within(ANSWER, ask(self.client(address))).await;
        answer.map(Response::into_inner).map_err(|status| {
            let named = self.redirect(address, &status).leader;
            (status, named)
        })
    }
}
