//! Calls with one answer: what changes something, and how each goes from agent to agent.

use std::time::Duration;

use model::{HostId, Revision, ServiceName, fleet::Operator};
use tokio::time::{Instant, timeout};
use tonic::{Code, Response, Status};

use super::{
    Address, Attempt, Client, ClientError,
    error::{Meaning, SHOW_WHO_YOU_ARE, meaning},
};
use crate::{
    Signing,
    calls::{Call, Repeat},
    exit::Exit,
    operation::Operation,
    v1::{self, deployinator_client::DeployinatorClient as Wire},
};

/// Longest time that an agent takes to find out that there is no quorum.
const SEARCH: Duration = Duration::from_secs(4);

/// What is attempted.
pub(super) struct Attempted {
    call: Call,
    repeat: Repeat,
    /// In words, as errors name it.
    what: String,
    /// Where to look whether it was done, when its answer is lost.
    look: String,
}

impl Attempted {
    /// A call that changes something.
    pub(super) fn change(call: Call, what: String, look: String) -> Self {
        Self { call, repeat: call.rules().repeat, what, look }
    }

    /// One that changes nothing, at least this time.
    pub(super) fn question(call: Call, what: String) -> Self {
        Self { call, repeat: Repeat::Question, what, look: String::new() }
    }
}

/// Where rollouts are looked for.
pub(super) fn history_of(service: &str) -> String {
    format!("`deployinator history --service {service}`")
}

fn services_of(push: &v1::PushRequest) -> String {
    [std::slice::from_ref(&push.service), &push.also].concat().join(", ")
}

impl Client {
    /// Moves a service to a release. Pushing again what is the target already joins that rollout, so this is repeated freely.
    ///
    /// # Errors
    /// Refused, no quorum, or no agent answers.
    pub async fn push(&self, push: v1::PushRequest) -> Result<v1::PushResponse, ClientError> {
        let what = format!("push {} to {}", push.source, services_of(&push));
        let look = history_of(&push.service);
        let call = async |mut wire: Wire<Signing>| wire.push(push.clone()).await;
        self.call(Attempted::change(Call::Push, what, look), call).await
    }

    /// Who asks, as an agent knows him, and what he may do.
    ///
    /// # Errors
    /// It does not know him, or no agent answers.
    pub async fn who_am_i(&self) -> Result<v1::WhoAmIResponse, ClientError> {
        let call = async |mut wire: Wire<Signing>| wire.who_am_i(v1::WhoAmIRequest {}).await;
        self.call(Attempted::question(Call::WhoAmI, "identify the caller".into()), call).await
    }

    /// The banned people, hosts and keys.
    ///
    /// # Errors
    /// No agent answers.
    pub async fn bans(&self) -> Result<v1::ListBansResponse, ClientError> {
        let call = async |mut wire: Wire<Signing>| wire.list_bans(v1::ListBansRequest {}).await;
        self.call(Attempted::question(Call::ListBans, "list the bans".into()), call).await
    }

    /// What is to be signed for a release.
    ///
    /// # Errors
    /// The agent does not have the release, or no agent answers.
    pub async fn statement(&self, asked: v1::StatementRequest) -> Result<v1::StatementResponse, ClientError> {
        let what = format!("get the statement to sign for {}", asked.release);
        let call = async |mut wire: Wire<Signing>| wire.statement(asked.clone()).await;
        self.call(Attempted::question(Call::Statement, what), call).await
    }

    /// Has an agent fetch the archive that a push is to name. Says how far it is, and nothing once a push has nothing to wait for.
    ///
    /// # Errors
    /// It is no archive of a release, or cannot be fetched; or no agent answers.
    pub async fn fetch(
        &self,
        service: &ServiceName,
        source: &str,
    ) -> Result<Option<v1::Fetched>, ClientError> {
        let request = v1::FetchRequest { service: service.to_string(), source: source.to_owned() };
        let call = async |mut wire: Wire<Signing>| match wire.fetch(request.clone()).await {
            // An older agent says what it thinks of archives when one is pushed.
            Err(status) if status.code() == Code::Unimplemented => {
                Ok(Response::new(v1::FetchResponse::default()))
            }
            answer => answer,
        };
        let attempted = Attempted::question(Call::Fetch, format!("push {source} to {service}"));
        Ok(self.call(attempted, call).await?.fetched)
    }

    /// What a push would do. Changes nothing.
    ///
    /// # Errors
    /// The push would be refused; no quorum, or no agent answers.
    pub async fn preview_push(&self, push: v1::PushRequest) -> Result<v1::PreviewPushResponse, ClientError> {
        let what = format!("preview a push of {} to {}", push.source, services_of(&push));
        let v1::PushRequest { service, source, policy, also, downtime, .. } = push;
        let request = v1::PreviewPushRequest { service, source, policy, release: None, also, downtime };
        let call = async |mut wire: Wire<Signing>| wire.preview_push(request.clone()).await;
        self.call(Attempted::question(Call::PreviewPush, what), call).await
    }

    /// Moves a service to the completed release before the present one.
    ///
    /// # Errors
    /// Refused, no quorum, no agent answers, or the answer was lost.
    pub async fn rollback(
        &self,
        service: &ServiceName,
        by: Operator,
        basis: Option<v1::Basis>,
    ) -> Result<v1::PushResponse, ClientError> {
        let request = v1::RollbackRequest { service: service.to_string(), by: Some(by.into()), basis };
        let call = async |mut wire: Wire<Signing>| wire.rollback(request.clone()).await;
        let (what, look) = (format!("roll back {service}"), history_of(&request.service));
        self.call(Attempted::change(Call::Rollback, what, look), call).await
    }

    /// Like [`Self::rollback`], and quarantines the release that the service leaves.
    ///
    /// # Errors
    /// Refused, no quorum, no agent answers, or the answer was lost.
    pub async fn rollback_and_quarantine(
        &self,
        service: &ServiceName,
        by: Operator,
        basis: Option<v1::Basis>,
    ) -> Result<v1::PushResponse, ClientError> {
        let request = v1::RollbackRequest { service: service.to_string(), by: Some(by.into()), basis };
        let call = async |mut wire: Wire<Signing>| wire.rollback_and_quarantine(request.clone()).await;
        let (what, look) = (format!("roll back {service} with --quarantine"), history_of(&request.service));
        self.call(Attempted::change(Call::RollbackAndQuarantine, what, look), call).await
    }

    /// Restarts the present release of a service on all its hosts.
    ///
    /// # Errors
    /// Refused, no quorum, no agent answers, or the answer was lost.
    pub async fn restart(
        &self,
        service: &ServiceName,
        by: Operator,
    ) -> Result<v1::PushResponse, ClientError> {
        let request = v1::RestartRequest { service: service.to_string(), by: Some(by.into()) };
        let call = async |mut wire: Wire<Signing>| wire.restart(request.clone()).await;
        let (what, look) = (format!("restart {service}"), history_of(&request.service));
        self.call(Attempted::change(Call::Restart, what, look), call).await
    }

    /// Has the fleet do what is answered with "done". Returns the revision at which it was.
    ///
    /// # Errors
    /// Refused, no quorum, no agent answers, or the answer was lost.
    pub async fn operate(&self, asked: Operation) -> Result<Revision, ClientError> {
        let (service, what) = asked.told();
        let look = match service {
            Some(service) => format!("`deployinator events --service {service}`"),
            None if matches!(asked.call(), Call::Freeze | Call::Thaw) => "`deployinator status`".to_owned(),
            None => "`deployinator hosts list`".to_owned(),
        };
        let attempted = Attempted::change(asked.call(), what, look);
        let call = async |wire: Wire<Signing>| asked.clone().send(wire).await;
        Ok(Revision(self.call(attempted, call).await?.revision))
    }

    /// Has the first agent that answers form a cluster without some hosts.
    ///
    /// # Errors
    /// Refused, or no agent answers.
    pub async fn bootstrap_without(&self, without: &[HostId], by: Operator) -> Result<(), ClientError> {
        let names: Vec<String> = without.iter().map(ToString::to_string).collect();
        let what = format!("form a cluster without {}", names.join(", "));
        let look = "`deployinator cluster show`".to_owned();
        let request = v1::ClusterBootstrapRequest { without: names, by: Some(by.into()) };
        let call = async |mut wire: Wire<Signing>| wire.cluster_bootstrap(request.clone()).await;
        self.call(Attempted::change(Call::ClusterBootstrap, what, look), call).await.map(drop)
    }

    /// Asks the agents in turn until one answers, for as long as the call may take at most.
    pub(super) async fn call<R: crate::Texts>(
        &self,
        attempted: Attempted,
        call: impl AsyncFn(Wire<Signing>) -> Result<Response<R>, Status>,
    ) -> Result<R, ClientError> {
        let Attempted { call: asked, repeat, what, look } = attempted;
        let proving = self.agents.proving();
        let limit = asked.rules().limit.max(self.agents.patience.call) + proving;
        let began = Instant::now();
        let left_of = |limit: Duration| limit.saturating_sub(began.elapsed());
        let mut tries = Tries::default();
        let in_turn: Vec<usize> = self.agents.in_turn().collect();
        for (turn, &agent) in (0u32..).zip(&in_turn) {
            // However long an agent may take once it is there: that none is there shows as soon as for any call.
            let left = left_of(self.agents.patience.call);
            // Cut off in the middle of its own search for a leader, an agent could no longer say that it has not done it.
            let too_late = repeat != Repeat::Question && tries.no_quorum.is_some() && left < SEARCH;
            if left.is_zero() || too_late {
                tries.attempts.push(self.agents.attempt(agent, "not tried: timed out"));
                continue;
            }
            let share = left / u32::try_from(in_turn.len()).unwrap_or(u32::MAX).saturating_sub(turn).max(1);
            let wire = match self.agents.connect(agent, share).await {
                Ok(wire) => wire,
                Err(attempt) => {
                    self.agents.avoid(agent);
                    tries.not_reached(&what, attempt);
                    continue;
                }
            };
            let left = left_of(limit);
            let address = self.agents.address(agent).clone();
            let status = match timeout(left, call(wire)).await {
                Ok(Ok(answer)) => {
                    self.agents.prefer(agent);
                    return Ok(self.received(answer.into_inner()));
                }
                Ok(Err(status)) => status,
                Err(_) => Status::deadline_exceeded(format!("no answer within {:.1} s", left.as_secs_f32())),
            };
            self.agents.avoid(agent);
            match meaning(&status) {
                // What the first one was asked may be done all the same.
                Meaning::No { reason, .. } if tries.lost.is_some() => {
                    tries.attempts.push(self.agents.attempt(agent, reason));
                    break;
                }
                Meaning::No { reason, exit, next } => {
                    return Err(ClientError::Refused { attempted: what, address, reason, exit, next });
                }
                // The receiving host has answered. Any other agent would forward to the same host.
                Meaning::TryNext { reason, next, .. }
                    if asked == Call::Upload && status.code() == Code::FailedPrecondition =>
                {
                    return Err(ClientError::Refused {
                        attempted: what,
                        address,
                        reason,
                        exit: Exit::Unavailable,
                        next,
                    });
                }
                Meaning::TryNext { reason, unsure: true, .. } if repeat != Repeat::Question => {
                    let (again, attempted) = (repeat == Repeat::Freely, what.clone());
                    let look = look.clone();
                    tries.attempts.push(self.agents.attempt(agent, reason.clone()));
                    tries.lost.get_or_insert(ClientError::AnswerLost {
                        attempted,
                        address,
                        reason,
                        look,
                        again,
                    });
                    if repeat == Repeat::Never {
                        break;
                    }
                }
                Meaning::TryNext { reason, no_quorum, next, .. } => {
                    tries.attempts.push(self.agents.attempt(agent, reason.clone()));
                    if no_quorum {
                        let attempted = what.clone();
                        tries.no_quorum.get_or_insert(ClientError::NoQuorum {
                            attempted,
                            address,
                            reason,
                            next,
                        });
                    } else if status.code() == Code::Unauthenticated {
                        tries.refused(&what, address, reason, next);
                    }
                }
            }
        }
        Err(tries.error(what))
    }
}

/// What came of asking, so far.
#[derive(Default)]
pub(super) struct Tries {
    pub(super) attempts: Vec<Attempt>,
    pub(super) no_quorum: Option<ClientError>,
    refused: Option<ClientError>,
    lost: Option<ClientError>,
}

impl Tries {
    /// An agent was not reached, or does not know who asks, or is not known.
    pub(super) fn not_reached(&mut self, attempted: &str, attempt: Attempt) {
        if attempt.unknown {
            let (address, reason) = (attempt.address.clone(), attempt.reason.clone());
            self.refused(attempted, address, reason, Some(SHOW_WHO_YOU_ARE.into()));
        }
        self.attempts.push(attempt);
    }

    /// An agent does not know who asks.
    pub(super) fn refused(
        &mut self,
        attempted: &str,
        address: Address,
        reason: String,
        next: Option<String>,
    ) {
        let (attempted, exit) = (attempted.to_owned(), Exit::Rejected);
        self.refused.get_or_insert(ClientError::Refused { attempted, address, reason, exit, next });
    }

    /// That it may still be done is what matters most. After that, an agent that says that there is no quorum, or does not know who
    /// asks, says more than those that do not answer.
    pub(super) fn error(self, attempted: String) -> ClientError {
        let attempts = self.attempts;
        let told = self.lost.or(self.no_quorum).or(self.refused);
        told.unwrap_or(ClientError::Unreachable { attempted, attempts })
    }
}

#[cfg(test)]
mod tests;
