//! Hedged requests: a query goes to each agent shortly after the previous one, so a stalled or
//! partitioned agent cannot block it. Calls that change state are never hedged: see
//! [`calls`](super::calls).

use std::{error::Error as _, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::{Instant, sleep_until};
use tonic::{Code, Response, Status};

use super::{
    Attempt, Client, ClientError,
    calls::Failures,
    error::{Disposition, classify},
};
use crate::{Signing, v1::deployinator_client::DeployinatorClient as Stub};

/// How long to wait for one agent before also querying the next.
const HEDGE_DELAY: Duration = Duration::from_millis(300);

/// The result of querying one agent.
enum Outcome<R> {
    Answer(R),
    Failed(Status),
    NotReached(Attempt),
}

impl Client {
    /// Returns the first successful response from any agent.
    pub(super) async fn hedge<R: crate::Texts>(
        &self,
        attempted: String,
        call: impl AsyncFn(Stub<Signing>) -> Result<Response<R>, Status>,
    ) -> Result<R, ClientError> {
        let limit = self.agents.timeouts.call + self.agents.proof_timeout();
        let deadline = Instant::now() + limit;
        let ask = async |agent: usize| {
            let left = deadline.saturating_duration_since(Instant::now());
            let outcome = match self.agents.connect(agent, left).await {
                Err(attempt) => Outcome::NotReached(attempt),
                Ok(stub) => call(stub).await.map_or_else(Outcome::Failed, |response| {
                    Outcome::Answer(self.sanitize_response(response.into_inner()))
                }),
            };
            (agent, outcome)
        };
        let mut waiting: Vec<usize> = self.agents.in_order().collect();
        waiting.reverse();
        let mut connected = self.agents.connected();
        let mut in_flight = FuturesUnordered::new();
        let mut pending = Vec::new();
        let mut failures = Failures::default();
        let mut due = Instant::now();
        loop {
            if (in_flight.is_empty() || due <= Instant::now())
                && let Some(agent) = waiting.pop()
            {
                in_flight.push(ask(agent));
                pending.push(agent);
                due = Instant::now() + HEDGE_DELAY;
            }
            if in_flight.is_empty() {
                return Err(failures.error(attempted));
            }
            let outcome = tokio::select! {
                outcome = in_flight.next() => outcome,
                () = sleep_until(due), if !waiting.is_empty() => None,
                () = sleep_until(deadline) => break,
            };
            let Some((agent, outcome)) = outcome else { continue };
            pending.retain(|other| *other != agent);
            // If this agent has failed, query the next one immediately.
            due = Instant::now();
            let status = match outcome {
                Outcome::Answer(response) => {
                    self.agents.prefer(agent);
                    return Ok(response);
                }
                Outcome::NotReached(attempt) => {
                    self.agents.avoid(agent);
                    failures.record_connect_failure(&attempted, attempt);
                    continue;
                }
                Outcome::Failed(status) => status,
            };
            self.agents.avoid(agent);
            if status.source().is_some() && connected.remove(&agent) {
                waiting.insert(0, agent);
            }
            let address = self.agents.address(agent).clone();
            match classify(&status) {
                Disposition::Refused { reason, exit, next, code } => {
                    return Err(ClientError::Refused {
                        attempted,
                        address,
                        reason,
                        exit,
                        next,
                        code,
                    });
                }
                Disposition::TryNext { reason, no_quorum, next, .. } => {
                    failures.attempts.push(self.agents.attempt(agent, reason.clone()));
                    if no_quorum {
                        let attempted = attempted.clone();
                        let error = ClientError::NoQuorum { attempted, address, reason, next };
                        failures.no_quorum.get_or_insert(error);
                    } else if status.code() == Code::Unauthenticated {
                        failures.record_auth_failure(&attempted, address, reason, next);
                    }
                }
            }
        }
        for agent in pending {
            self.agents.avoid(agent);
            let reason = format!("no answer within {:.1} s", limit.as_secs_f32());
            failures.attempts.push(self.agents.attempt(agent, reason));
        }
        for agent in waiting {
            failures.attempts.push(self.agents.attempt(agent, "not tried: timed out"));
        }
        Err(failures.error(attempted))
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::{
        client::{Address, Timeouts},
        fake::{FakeAgent, Script},
        v1,
    };

    #[tokio::test]
    async fn stalled_agents_do_not_block_response() {
        // The kernel accepts connections on these sockets, but nothing responds.
        let stalled = [
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
        ];
        let address_of = |stalled: &TcpListener| {
            stalled.local_addr().unwrap().to_string().parse::<Address>().unwrap()
        };
        let history = v1::HistoryResponse { revision: 3, ..Default::default() };
        let live = FakeAgent::start(Script { history, ..Script::default() }).await;
        let addresses =
            vec![address_of(&stalled[0]), address_of(&stalled[1]), live.address().clone()];
        // The timeouts exceed the test's own, so only hedging can produce a response.
        let timeouts = Timeouts {
            connect: Duration::from_secs(60),
            call: Duration::from_secs(60),
            ..Timeouts::default()
        };
        let client = Client::with_timeouts(addresses, timeouts);
        let web = "web".parse().unwrap();
        let response = tokio::time::timeout(Duration::from_secs(30), client.history(&web, 0));
        assert_eq!(response.await.expect("the live agent should respond").unwrap().revision, 3);
    }
}
