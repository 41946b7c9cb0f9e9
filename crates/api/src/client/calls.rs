//! Unary calls, with sequential failover between agents.

use std::{collections::VecDeque, error::Error as _, time::Duration};

use model::{HostId, Revision, ServiceName, fleet::Operator};
use tokio::time::{Instant, timeout};
use tonic::{Code, Response, Status};

use super::{
    Address, Attempt, Client, ClientError,
    error::{AUTHENTICATION_HINT, Disposition, classify},
};
use crate::{
    Signing,
    calls::{Call, Retry},
    exit::Exit,
    operation::Operation,
    v1::{self, deployinator_client::DeployinatorClient as Stub},
};

/// The longest that an agent takes to detect that there is no quorum.
const LEADER_SEARCH_TIMEOUT: Duration = Duration::from_secs(4);

/// Describes a call, for retry decisions and error messages.
#[derive(Clone)]
pub(super) struct CallInfo {
    call: Call,
    retry: Retry,
    /// The action, as shown in errors.
    action: String,
    /// The command that shows whether the call took effect, if its response is lost.
    check_command: String,
}

impl CallInfo {
    /// A call that changes state.
    pub(super) fn change(call: Call, action: String, check_command: String) -> Self {
        Self { call, retry: call.rules().retry, action, check_command }
    }

    /// A call to treat as read-only, such as a dry run.
    pub(super) fn query(call: Call, action: String) -> Self {
        Self { call, retry: Retry::ReadOnly, action, check_command: String::new() }
    }
}

/// The command that lists a service's rollouts.
pub(super) fn history_command(service: &str) -> String {
    format!("`deployinator history --service {service}`")
}

fn services_of(push: &v1::PushRequest) -> String {
    [std::slice::from_ref(&push.service), &push.also].concat().join(", ")
}

impl Client {
    /// Rolls a release out to a service. Safe to retry: a push of the current target joins the
    /// existing rollout.
    ///
    /// # Errors
    /// Fails if the request is refused, there is no quorum, or no agent is reachable.
    pub async fn push(&self, push: v1::PushRequest) -> Result<v1::PushResponse, ClientError> {
        let action = format!("push {} to {}", push.source, services_of(&push));
        let check_command = history_command(&push.service);
        let call = async |mut stub: Stub<Signing>| stub.push(push.clone()).await;
        self.call(CallInfo::change(Call::Push, action, check_command), call).await
    }

    /// Returns the caller's authenticated identity and role.
    ///
    /// # Errors
    /// Fails if the caller is not authenticated, or no agent is reachable.
    pub async fn who_am_i(&self) -> Result<v1::WhoAmIResponse, ClientError> {
        let call = async |mut stub: Stub<Signing>| stub.who_am_i(v1::WhoAmIRequest {}).await;
        self.call(CallInfo::query(Call::WhoAmI, "identify the caller".into()), call).await
    }

    /// The banned people, hosts and keys.
    ///
    /// # Errors
    /// Fails if no agent is reachable.
    pub async fn bans(&self) -> Result<v1::ListBansResponse, ClientError> {
        let call = async |mut stub: Stub<Signing>| stub.list_bans(v1::ListBansRequest {}).await;
        self.read("list the bans".into(), call).await
    }

    /// Returns the statement to sign for a release.
    ///
    /// # Errors
    /// Fails if the agent does not have the release, or no agent is reachable.
    pub async fn statement(
        &self,
        request: v1::StatementRequest,
    ) -> Result<v1::StatementResponse, ClientError> {
        let action = format!("get the statement to sign for {}", request.release);
        let call = async |mut stub: Stub<Signing>| stub.statement(request.clone()).await;
        self.call(CallInfo::query(Call::Statement, action), call).await
    }

    /// Asks an agent to download an archive before a push. Returns the progress, or `None` once the
    /// push can proceed.
    ///
    /// # Errors
    /// Fails if the archive is not a release or cannot be downloaded, or no agent is reachable.
    pub async fn fetch(
        &self,
        service: &ServiceName,
        source: &str,
    ) -> Result<Option<v1::Fetched>, ClientError> {
        let request = v1::FetchRequest { service: service.to_string(), source: source.to_owned() };
        let call = async |mut stub: Stub<Signing>| match stub.fetch(request.clone()).await {
            // An older agent validates the source during the push instead.
            Err(status) if status.code() == Code::Unimplemented => {
                Ok(Response::new(v1::FetchResponse::default()))
            }
            response => response,
        };
        let info = CallInfo::query(Call::Fetch, format!("push {source} to {service}"));
        Ok(self.call(info, call).await?.fetched)
    }

    /// Simulates a push without changing anything.
    ///
    /// # Errors
    /// Fails if the push would be refused, there is no quorum, or no agent is reachable.
    pub async fn preview_push(
        &self,
        push: v1::PushRequest,
    ) -> Result<v1::PreviewPushResponse, ClientError> {
        let action = format!("preview a push of {} to {}", push.source, services_of(&push));
        let v1::PushRequest { service, source, policy, also, downtime, rename_from, .. } = push;
        let request = v1::PreviewPushRequest {
            service,
            source,
            policy,
            release: None,
            also,
            downtime,
            rename_from,
        };
        let call = async |mut stub: Stub<Signing>| stub.preview_push(request.clone()).await;
        self.call(CallInfo::query(Call::PreviewPush, action), call).await
    }

    /// Rolls services back. Needs fleet level 4.
    ///
    /// # Errors
    /// Fails if the request is refused, there is no quorum, no agent is reachable, or the response
    /// is lost.
    pub async fn revert(
        &self,
        request: &v1::RevertRequest,
    ) -> Result<v1::RevertResponse, ClientError> {
        let call = async |mut stub: Stub<Signing>| stub.revert(request.clone()).await;
        let action = format!("roll back {}", request.service);
        let check_command = history_command(&request.service);
        self.call(CallInfo::change(Call::Revert, action, check_command), call).await
    }

    /// Plans a rollback without changing anything. Needs fleet level 4.
    ///
    /// # Errors
    /// Fails if the request would be refused, there is no quorum, or no agent is reachable.
    pub async fn preview_revert(
        &self,
        request: &v1::RevertRequest,
    ) -> Result<v1::PreviewRevertResponse, ClientError> {
        let call = async |mut stub: Stub<Signing>| stub.preview_revert(request.clone()).await;
        self.call(
            CallInfo::query(Call::PreviewRevert, format!("roll back {}", request.service)),
            call,
        )
        .await
    }

    /// Rolls a service back to its previous completed release.
    ///
    /// # Errors
    /// Fails if the request is refused, there is no quorum, no agent is reachable, or the response
    /// is lost.
    pub async fn rollback(
        &self,
        service: &ServiceName,
        by: Operator,
        basis: Option<v1::Basis>,
    ) -> Result<v1::PushResponse, ClientError> {
        let request =
            v1::RollbackRequest { service: service.to_string(), by: Some(by.into()), basis };
        let call = async |mut stub: Stub<Signing>| stub.rollback(request.clone()).await;
        let action = format!("roll back {service}");
        let check_command = history_command(&request.service);
        self.call(CallInfo::change(Call::Rollback, action, check_command), call).await
    }

    /// Like [`Self::rollback`], but also quarantines the current release.
    ///
    /// # Errors
    /// Fails if the request is refused, there is no quorum, no agent is reachable, or the response
    /// is lost.
    pub async fn rollback_and_quarantine(
        &self,
        service: &ServiceName,
        by: Operator,
        basis: Option<v1::Basis>,
    ) -> Result<v1::PushResponse, ClientError> {
        let request =
            v1::RollbackRequest { service: service.to_string(), by: Some(by.into()), basis };
        let call =
            async |mut stub: Stub<Signing>| stub.rollback_and_quarantine(request.clone()).await;
        let action = format!("roll back {service} with --quarantine");
        let check_command = history_command(&request.service);
        self.call(CallInfo::change(Call::RollbackAndQuarantine, action, check_command), call).await
    }

    /// Restarts a service's current release on all its hosts.
    ///
    /// # Errors
    /// Fails if the request is refused, there is no quorum, no agent is reachable, or the response
    /// is lost.
    pub async fn restart(
        &self,
        service: &ServiceName,
        by: Operator,
    ) -> Result<v1::PushResponse, ClientError> {
        let request = v1::RestartRequest { service: service.to_string(), by: Some(by.into()) };
        let call = async |mut stub: Stub<Signing>| stub.restart(request.clone()).await;
        let action = format!("restart {service}");
        let check_command = history_command(&request.service);
        self.call(CallInfo::change(Call::Restart, action, check_command), call).await
    }

    /// Performs an operation, and returns the revision at which it was applied.
    ///
    /// # Errors
    /// Fails if the request is refused, there is no quorum, no agent is reachable, or the response
    /// is lost.
    pub async fn operate(&self, request: Operation) -> Result<Revision, ClientError> {
        Ok(Revision(self.send_operation(request).await?.revision))
    }

    /// Asks for a run of a job, and returns the run's id.
    ///
    /// # Errors
    /// Fails if the request is refused, no agent is reachable, or the response is lost.
    pub async fn run_job(&self, request: v1::RunJobRequest) -> Result<String, ClientError> {
        Ok(self.send_operation(Operation::RunJob(request)).await?.run)
    }

    async fn send_operation(&self, request: Operation) -> Result<v1::OperateResponse, ClientError> {
        let (service, action) = request.describe();
        let check_command = match service {
            Some(service) => format!("`deployinator events --service {service}`"),
            None if matches!(request.call(), Call::Freeze | Call::Thaw | Call::ClusterChoose) => {
                "`deployinator status`".to_owned()
            }
            None => "`deployinator hosts list`".to_owned(),
        };
        let info = CallInfo::change(request.call(), action, check_command);
        let call = async |stub: Stub<Signing>| request.clone().send(stub).await;
        self.call(info, call).await
    }

    /// Asks the first reachable agent to form a cluster without the given hosts.
    ///
    /// # Errors
    /// Fails if the request is refused, or no agent is reachable.
    pub async fn bootstrap_without(
        &self,
        without: &[HostId],
        by: Operator,
    ) -> Result<(), ClientError> {
        let names: Vec<String> = without.iter().map(ToString::to_string).collect();
        let action = format!("form a cluster without {}", names.join(", "));
        let check_command = "`deployinator cluster show`".to_owned();
        let request = v1::ClusterBootstrapRequest { without: names, by: Some(by.into()) };
        let call = async |mut stub: Stub<Signing>| stub.cluster_bootstrap(request.clone()).await;
        self.call(CallInfo::change(Call::ClusterBootstrap, action, check_command), call)
            .await
            .map(drop)
    }

    /// Makes a call, and repeats it while the cluster has no leader.
    pub(super) async fn call<R: crate::Texts>(
        &self,
        info: CallInfo,
        call: impl AsyncFn(Stub<Signing>) -> Result<Response<R>, Status>,
    ) -> Result<R, ClientError> {
        match self.retry(|| self.call_once(info.clone(), &call), |_| None).await {
            Err(error) => Err(Box::pin(self.check_lost_majority(error)).await),
            response => response,
        }
    }

    /// Tries the agents in order until one responds or the call times out.
    pub(super) async fn call_once<R: crate::Texts>(
        &self,
        info: CallInfo,
        call: &impl AsyncFn(Stub<Signing>) -> Result<Response<R>, Status>,
    ) -> Result<R, ClientError> {
        let CallInfo { call: method, retry, action, check_command } = info;
        let proof_timeout = self.agents.proof_timeout();
        let limit = method.rules().timeout.max(self.agents.timeouts.call) + proof_timeout;
        let began = Instant::now();
        let remaining = |limit: Duration| limit.saturating_sub(began.elapsed());
        let mut failures = Failures::default();
        let mut waiting: VecDeque<usize> = self.agents.in_order().collect();
        let mut connected = self.agents.connected();
        while let Some(agent) = waiting.pop_front() {
            // Connecting uses the general timeout, so that even a slow call fails quickly if no
            // agent is reachable.
            let left = remaining(self.agents.timeouts.call);
            // After a report of no quorum, do not send a change with too little time left. If it
            // timed out while the agent searched for a leader, a definite failure would
            // become an unknown result.
            let too_late = retry != Retry::ReadOnly
                && failures.no_quorum.is_some()
                && left < LEADER_SEARCH_TIMEOUT;
            if left.is_zero() || too_late {
                failures.attempts.push(self.agents.attempt(agent, "not tried: timed out"));
                continue;
            }
            let connect_timeout = left / u32::try_from(waiting.len() + 1).unwrap_or(u32::MAX);
            let stub = match self.agents.connect(agent, connect_timeout).await {
                Ok(stub) => stub,
                Err(attempt) => {
                    self.agents.avoid(agent);
                    failures.record_connect_failure(&action, attempt);
                    continue;
                }
            };
            let left = remaining(limit);
            let address = self.agents.address(agent).clone();
            let status = match timeout(left, call(stub)).await {
                Ok(Ok(response)) => {
                    self.agents.prefer(agent);
                    return Ok(self.sanitize_response(response.into_inner()));
                }
                Ok(Err(status)) => status,
                Err(_) => Status::deadline_exceeded(format!(
                    "no answer within {:.1} s",
                    left.as_secs_f32()
                )),
            };
            self.agents.avoid(agent);
            waiting.extend(connected.take(&agent).filter(|_| status.source().is_some()));
            match classify(&status) {
                // The earlier attempt may still take effect, so this refusal is not conclusive.
                Disposition::Refused { reason, .. } if failures.lost.is_some() => {
                    failures.attempts.push(self.agents.attempt(agent, reason));
                    break;
                }
                Disposition::Refused { reason, exit, next, code } => {
                    return Err(ClientError::Refused {
                        attempted: action,
                        address,
                        reason,
                        exit,
                        next,
                        code,
                    });
                }
                // This error comes from the host that receives the upload. Other agents would
                // forward to the same host.
                Disposition::TryNext { reason, next, .. }
                    if method == Call::Upload && status.code() == Code::FailedPrecondition =>
                {
                    return Err(ClientError::Refused {
                        attempted: action,
                        address,
                        reason,
                        exit: Exit::Unavailable,
                        code: None,
                        next,
                    });
                }
                Disposition::TryNext { reason, result_unknown: true, .. }
                    if retry != Retry::ReadOnly =>
                {
                    let can_retry = retry == Retry::Idempotent;
                    let attempted = action.clone();
                    let check_command = check_command.clone();
                    failures.attempts.push(self.agents.attempt(agent, reason.clone()));
                    failures.lost.get_or_insert(ClientError::AnswerLost {
                        attempted,
                        address,
                        reason,
                        check_command,
                        can_retry,
                    });
                    if retry == Retry::Never {
                        break;
                    }
                }
                Disposition::TryNext { reason, no_quorum, next, .. } => {
                    failures.attempts.push(self.agents.attempt(agent, reason.clone()));
                    if no_quorum {
                        let attempted = action.clone();
                        failures.no_quorum.get_or_insert(ClientError::NoQuorum {
                            attempted,
                            address,
                            reason,
                            next,
                        });
                    } else if status.code() == Code::Unauthenticated {
                        failures.record_auth_failure(&action, address, reason, next);
                    }
                }
            }
        }
        Err(failures.error(action))
    }
}

/// The failures of a call's attempts so far.
#[derive(Default)]
pub(super) struct Failures {
    pub(super) attempts: Vec<Attempt>,
    pub(super) no_quorum: Option<ClientError>,
    refused: Option<ClientError>,
    lost: Option<ClientError>,
}

impl Failures {
    /// Records a failure to connect, including a failed authentication.
    pub(super) fn record_connect_failure(&mut self, attempted: &str, attempt: Attempt) {
        if attempt.auth_failed {
            let address = attempt.address.clone();
            let reason = attempt.reason.clone();
            self.record_auth_failure(attempted, address, reason, Some(AUTHENTICATION_HINT.into()));
        }
        self.attempts.push(attempt);
    }

    /// Records an authentication failure.
    pub(super) fn record_auth_failure(
        &mut self,
        attempted: &str,
        address: Address,
        reason: String,
        next: Option<String>,
    ) {
        self.refused.get_or_insert(ClientError::unauthenticated(
            attempted.to_owned(),
            address,
            reason,
            next,
        ));
    }

    /// Returns the most informative error. In order: a lost response, no quorum, failed
    /// authentication, no reachable agent.
    pub(super) fn error(self, attempted: String) -> ClientError {
        let attempts = self.attempts;
        let specific = self.lost.or(self.no_quorum).or(self.refused);
        specific.unwrap_or(ClientError::Unreachable { attempted, attempts })
    }
}

#[cfg(test)]
mod tests;
