//! Refuses mistakes in a new policy before it is proposed. The fleet itself decides who may change
//! a policy with gates.

use api::{Call, Exit, refusal, v1};
use model::{
    Policy, ServiceName,
    advice::SetPolicy,
    fleet::{Rights, Service},
    policy::DEFAULTS,
};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use super::{dispatch::Dispatcher, refusals, staleness::stale};
use crate::{
    leader::gates,
    services::first_policy::{self, FirstPolicyError},
};

impl Dispatcher {
    /// Refuses a policy whose gates cannot work with this host's configuration. Also refuses a
    /// policy from an older client if it would reset stored keys that the client does not know.
    pub(super) async fn check_policy(
        &self,
        service: &ServiceName,
        policy: &Policy,
        rights: Rights,
    ) -> Result<(), Status> {
        // CI resends the stored policy with each push, so accept it even if a gate no longer works.
        // That gate holds the rollout and says why.
        if let Err(problem) = gates::check_policy(policy, &self.context().configuration.settings())
            && self.stored_policy(service).await?.as_ref() != Some(policy)
        {
            return Err(refusal::status(Code::InvalidArgument, Exit::Rejected, problem, None));
        }
        if rights.knows_gates || !newer_keys(policy).is_empty() {
            return Ok(());
        }
        let dropped =
            self.stored_policy(service).await?.as_ref().map(newer_keys).unwrap_or_default();
        if dropped.is_empty() {
            return Ok(());
        }
        let text = format!(
            "the policy of {service} has {}, which this client would drop",
            dropped.join(", ")
        );
        let hint = "upgrade the command line, or push without a policy; other clients set policy.knows_gates";
        Err(refusal::rejected(text, Some(hint)))
    }

    pub(super) async fn check_pushed_policy(&self, push: &api::Push) -> Result<(), Status> {
        for service in push.services() {
            match &push.policy {
                Some(policy) => self.check_policy(service, policy, push.by.rights).await?,
                None => self.await_first_policy(service).await?,
            }
        }
        Ok(())
    }

    /// A release that came first would discard the policy, with its gates.
    async fn await_first_policy(&self, service: &ServiceName) -> Result<(), Status> {
        let membership = self.membership()?;
        match Box::pin(first_policy::apply(self.context(), &membership.link, service)).await {
            Ok(()) => Ok(()),
            Err(FirstPolicyError::Link(error)) => {
                Err(refusals::no_quorum(&error.to_string(), &stale(&membership).await))
            }
            Err(error) => Err(refuse_first_push(service, &error)),
        }
    }

    /// Waits for a first policy that this agent could not check, because it lacks a replica or the
    /// service. `why` is from a host that has the file.
    pub(super) async fn await_hosts_policy(
        &self,
        service: &ServiceName,
        why: String,
    ) -> Result<(), Status> {
        let deadline = Instant::now() + first_policy::WAIT_LIMIT;
        while self.accepts_first_policy(service).await? {
            if Instant::now() >= deadline {
                let error = FirstPolicyError::Unusable { service: service.clone(), why };
                return Err(refuse_first_push(service, &error));
            }
            sleep(first_policy::RETRY_PAUSE).await;
        }
        Ok(())
    }

    async fn accepts_first_policy(&self, service: &ServiceName) -> Result<bool, Status> {
        let membership = self.membership()?;
        if membership.link.has_replica() {
            let fleet = membership.link.node().state().borrow().clone();
            return Ok(fleet.services.get(service).is_none_or(Service::accepts_first_policy));
        }

        let request = v1::HistoryRequest { service: service.to_string(), limit: 1, brief: true };
        let history =
            Box::pin(self.query_history(self.internal_call(Call::History, request))).await?;
        let policy = self.stored_policy(service).await?.unwrap_or_default();
        Ok(history.rollouts.is_empty() && policy == Policy::default())
    }

    async fn stored_policy(&self, service: &ServiceName) -> Result<Option<Policy>, Status> {
        let membership = self.membership()?;
        if membership.link.has_replica() {
            let fleet = membership.link.node().state().borrow().clone();
            return Ok(fleet.services.get(service).map(|known| known.policy.clone()));
        }
        // Boxed, or the future of a push is nested too deeply for the compiler.
        let status = Box::pin(self.own_status(Some(service.to_string()))).await?;
        Ok(status.service(service.as_str()).and_then(|known| known.policy.clone()?.try_into().ok()))
    }
}

fn refuse_first_push(service: &ServiceName, error: &FirstPolicyError) -> Status {
    let hint = format!(
        "correct that file on the hosts, or set a policy first: `{}`",
        SetPolicy::File(service.as_str())
    );
    refusal::rejected(error.to_string(), Some(&hint))
}

/// The policy's keys that clients before 0.3.0 cannot send. `schema_of` is not listed, because
/// omitting it does not detach a service from its database.
fn newer_keys(policy: &Policy) -> Vec<&'static str> {
    let keys = [
        (!policy.gates.is_empty(), "gates"),
        (!policy.alarms.is_empty(), "alarms"),
        (policy.max_unavailable_percent.or(policy.wave_percent).is_some(), "percentages"),
        (policy.order != DEFAULTS.order, "order"),
        (policy.downtime, "downtime"),
        (policy.contract_after != DEFAULTS.contract_after, "contract_after"),
    ];
    keys.into_iter().filter_map(|(is_set, key)| is_set.then_some(key)).collect()
}
