//! Operators' requests for `@system`.

use crate::{
    ServiceName,
    fleet::{
        EventKind, Operator, Refusal, Rejection, Reply, Request, RolloutKind, RolloutPhase,
        context::ServiceContext,
    },
    system::Reboot,
};

impl ServiceContext<'_> {
    /// Refuses service-only requests for `@system`, and system-only requests for a service.
    pub(in crate::fleet) fn check_request_kind(&self, request: &Request) -> Result<(), Refusal> {
        let is_system = self.name.is_system();
        let problem = match request {
            Request::SetPolicy { policy }
            | Request::SetFirstPolicy { policy }
            | Request::Push { policy: Some(policy), .. }
                if (is_system && policy.has_database_keys())
                    || policy.schema_of == Some(ServiceName::system()) =>
            {
                "@system has no database: remove downtime, contract_after and schema_of from the policy"
            }
            Request::Push { options, .. }
                if (is_system && !crate::is_default(options))
                    || options.also.iter().any(ServiceName::is_system) =>
            {
                "a system is pushed by itself, and without --downtime"
            }
            Request::Revert(revert)
                if revert.also.iter().any(|other| is_system || other.is_system()) =>
            {
                "a system is rolled back by itself"
            }
            Request::ChangeSecrets(change) if change.also.iter().any(ServiceName::is_system) => {
                "@system has no secrets"
            }
            Request::Reboot(_) | Request::AllowLevel if !is_system => {
                "this applies only to @system"
            }
            _ if !is_system => return Ok(()),
            Request::Push { release, .. } if release.migrates || release.schema.is_some() => {
                "a system release cannot have a migration or a schema"
            }
            Request::Restart => "a system is not restarted: use `deployinator system reboot`",
            Request::Drain { .. }
            | Request::Admit { .. }
            | Request::Stop
            | Request::Start
            | Request::ChangeSecrets(_)
            | Request::GrantSecrets(_)
            | Request::Remove(_)
            | Request::RunJob { .. }
            | Request::RecordRestore { .. }
            | Request::RetryMigration { .. }
            | Request::SetSchema { .. } => "this applies to services, not to @system",
            _ => return Ok(()),
        };
        Err(Rejection::WrongServiceKind { problem: problem.into() }.into())
    }

    /// Begins a rolling reboot: a restart without a release.
    pub(in crate::fleet) fn reboot(
        &mut self,
        reboot: Reboot,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        self.check_idle()?;
        if self.members().next().is_none() {
            return Err(Refusal::UnknownService {
                service: self.name.clone(),
                declared: Vec::new(),
            });
        }
        let id = self.begin(None, RolloutKind::Restart, by, RolloutPhase::Rolling);
        self.service.rollouts.activate(id);
        self.rollout_mut(id)?.reboot = Some(reboot);
        Ok(Reply::Accepted(id))
    }

    /// Lets the fleet level rise to the highest that all running agents support, even if previous
    /// systems have older agents.
    pub(in crate::fleet) fn allow_level(&mut self, by: &Operator) -> Result<Reply, Refusal> {
        self.check_idle()?;
        let level =
            self.hosts.values().filter(|host| host.departed.is_none()).map(|host| host.level).min();
        self.service.allowed_level = level.unwrap_or_default();
        let action = format!("allow fleet level {}", self.service.allowed_level);
        self.emit(None, None, EventKind::OperatorAction { action, by: by.clone() });
        Ok(Reply::Done)
    }
}
