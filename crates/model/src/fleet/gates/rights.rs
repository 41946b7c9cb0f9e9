//! Refuses requests that would let a deployer bypass a gate.
//!
//! The check depends on the fleet's state when the request is applied, so the log entry carries the
//! caller's rights.

use serde::{Deserialize, Serialize};

use crate::{
    Policy, ServiceName,
    fleet::{
        Mutation, Refusal, Rejection, Request, Rollout, Service, context::ServiceContext, since,
    },
};

/// The rights of a caller over gates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Rights {
    /// The caller has the role `operator` for all services of the request.
    pub is_operator: bool,
    /// The client supports gates, so a policy without them is intentional.
    pub knows_gates: bool,
}

impl Rights {
    /// An operator with a current client.
    pub const ALL: Self = Self { is_operator: true, knows_gates: true };

    pub(in crate::fleet) fn check_operator(self, action: &str) -> Result<(), Refusal> {
        if self.is_operator {
            return Ok(());
        }
        Err(Rejection::OperatorRequired { action: action.into() }.into())
    }
}

impl Mutation {
    /// Sets [`Rights::is_operator`], after the caller's role has been checked.
    #[must_use]
    pub fn with_operator_role(mut self, is_operator: bool) -> Self {
        if let Self::Request { by, .. } = &mut self {
            by.rights.is_operator = is_operator;
        }
        self
    }
}

impl Service {
    /// Whether a caller with these rights may replace the policy.
    ///
    /// # Errors
    /// The new policy is invalid, or the change affects a policy with gates and the caller lacks
    /// the required rights.
    pub fn check_policy_change(&self, new: &Policy, rights: Rights) -> Result<(), Refusal> {
        if let Some((key, text)) = new.problems().first() {
            return Err(
                Rejection::InvalidPolicy { setting: key.clone(), problem: text.clone() }.into()
            );
        }
        if self.policy == *new || (!self.policy.is_gated() && !new.is_gated()) {
            return Ok(());
        }
        if !new.is_gated() && !rights.knows_gates {
            return Err(Rejection::ClientDropsGates.into());
        }
        rights.check_operator(
            "change a policy that has gates or alarms; push without a policy, or with the stored one",
        )
    }
}

impl ServiceContext<'_> {
    /// Requires the operator role to make a gated service share its database. A joint push with a
    /// migration has that effect as soon as it is accepted, even if it never passes a gate.
    fn check_new_partners(
        &self,
        other_services: &[ServiceName],
        rights: Rights,
    ) -> Result<(), Refusal> {
        if other_services.iter().all(|name| self.service.database().partners.contains(name)) {
            return Ok(());
        }
        let view = self.view();
        let pushed =
            other_services.iter().chain([self.name]).filter_map(|name| view.find_service(name));
        let mut sharing = pushed.flat_map(|(name, it)| it.database().partners.iter().chain([name]));
        match sharing
            .find(|name| view.find_service(name).is_some_and(|(_, it)| it.policy.is_gated()))
        {
            Some(gated) => rights.check_operator(&format!(
                "share the database of {gated}, which has gates or alarms"
            )),
            None => Ok(()),
        }
    }

    /// Requires the operator role to deploy to a service that is stopped after a database restore.
    /// Otherwise a CI job could end the stop, and migrate the restored database.
    fn check_ends_stop(&self, request: &Request, rights: Rights) -> Result<(), Refusal> {
        let other_services = match request {
            Request::Push { options, .. } => &options.also,
            Request::Revert(revert) => &revert.also,
            _ => return Ok(()),
        };
        let view = self.view();
        let mut services =
            other_services.iter().chain([self.name]).filter_map(|name| view.find_service(name));
        match services.find(|(_, service)| service.needs_push_after_restore()) {
            Some((name, _)) => {
                rights.check_operator(&format!("end the stop of {name} after a restore"))
            }
            None => Ok(()),
        }
    }

    pub(in crate::fleet) fn check_rights(
        &self,
        request: &Request,
        rights: Rights,
    ) -> Result<(), Refusal> {
        let view = self.view();
        let is_gated = |name: &ServiceName| {
            view.find_service(name).is_some_and(|(_, it)| it.policy.is_gated())
        };
        // Alarms do not apply during a rollback, so a deployer must not interrupt one that takes
        // canary hosts off an unapproved release.
        let removes_canary = |rollout: &Rollout| {
            self.level >= since::STRICT_GATES
                && is_gated(&rollout.service)
                && !view.is_gated(rollout)
                && view.has_canaries(rollout)
        };
        self.check_ends_stop(request, rights)?;
        match request {
            Request::Revert(revert) if revert.quarantine => {
                rights.check_operator("quarantine a release")
            }
            Request::Revert(revert) if revert.with_staged_secrets => {
                rights.check_operator("change secrets")
            }
            Request::Abort { .. }
                if self.service.active().is_some_and(|active| {
                    active.intent.is_some() && active.quarantines.is_some()
                }) =>
            {
                rights.check_operator("abort a rollout that will quarantine a release")
            }
            Request::Pause
                if self
                    .service
                    .active()
                    .is_some_and(|active| view.push_members(active).any(removes_canary)) =>
            {
                rights
                    .check_operator("pause the rollback of a release that has not passed its gates")
            }
            // The API already requires the operator role for this call.
            Request::SetPolicy { policy } | Request::SetFirstPolicy { policy } => {
                self.service.check_policy_change(policy, Rights { is_operator: true, ..rights })
            }
            Request::Push { release, policy, options, .. } => {
                if release.migrates || release.generation() > 0 {
                    self.check_new_partners(&options.also, rights)?;
                }
                for (_, service) in options
                    .also
                    .iter()
                    .chain([self.name])
                    .filter_map(|name| view.find_service(name))
                {
                    let policy = policy.as_ref().unwrap_or(&service.policy);
                    service.check_policy_change(policy, rights)?;
                    if options.downtime && !policy.alarms.is_empty() {
                        rights.check_operator(
                            "push with --downtime, because alarms cannot stop such a rollout",
                        )?;
                    }
                    let mut partners = service
                        .database()
                        .partners
                        .iter()
                        .filter_map(|name| view.find_service(name));
                    if policy.downtime
                        && !service.policy.downtime
                        && let Some((name, _)) = partners
                            .find(|(_, it)| !it.policy.alarms.is_empty() && !it.is_removed())
                    {
                        rights.check_operator(&format!(
                            "turn on downtime, because it also applies to {name}, which has alarms"
                        ))?;
                    }
                    let joined = policy
                        .schema_of
                        .as_ref()
                        .filter(|_| policy.schema_of != service.policy.schema_of);
                    if let Some((name, owner)) = joined.and_then(|name| view.find_service(name))
                        && let Some(gated) =
                            owner.database().partners.iter().chain([name]).find(|it| is_gated(it))
                    {
                        rights.check_operator(&format!(
                            "share the database of {gated}, which has gates or alarms"
                        ))?;
                    }
                }
                Ok(())
            }
            Request::Abort { leave: true } if let Some(active) = self.service.active() => {
                if view.push_members(active).any(|it| {
                    (it.waves > 0 && is_gated(&it.service) && view.is_gated(it))
                        || removes_canary(it)
                }) {
                    rights.check_operator(
                        "leave hosts on a release that has not passed its gates; abort without --leave",
                    )?;
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
