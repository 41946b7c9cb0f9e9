//! Optimistic concurrency: rejects a request if the service's rollouts or policy have changed since
//! the caller read them.

use serde::{Deserialize, Serialize};

use crate::{
    Policy, Revision, RolloutId,
    fleet::{Refusal, Request, context::ServiceContext, since},
};

/// A request's precondition: the state of the service's rollouts that the caller saw.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Basis {
    /// The revision of the status that the caller read.
    pub revision: Revision,
    /// The active rollout at that revision.
    pub active: Option<RolloutId>,
}

impl ServiceContext<'_> {
    /// Fails if the policy has changed, unless to the requested one: the call may be a repetition.
    pub(in crate::fleet) fn check_expected_policy(
        &self,
        expected: &Policy,
        request: &Request,
    ) -> Result<(), Refusal> {
        let current = &self.service.policy;
        if current == expected
            || matches!(request, Request::SetPolicy { policy } if policy == current)
        {
            return Ok(());
        }
        Err(Refusal::Outdated {
            assumed: format!("the policy of {} as it was read", self.name),
            actual: "changed".into(),
        })
    }

    /// Fails if a rollout has started or ended since `basis`. Not enforced below level 3, as older
    /// voters ignore it.
    pub(in crate::fleet) fn check_basis(&self, basis: Basis) -> Result<(), Refusal> {
        let newer =
            self.service.rollouts().keys().next_back().filter(|newest| basis.revision.0 < newest.0);
        let actual = match (newer, basis.active) {
            _ if self.level < since::PRECONDITIONS => return Ok(()),
            (Some(newer), _) => format!("changed: {newer} has begun"),
            (None, active) if active == self.service.active_id() => return Ok(()),
            (None, _) => "changed: the rollout under way has ended".to_owned(),
        };
        Err(Refusal::Outdated {
            assumed: format!("{} as at revision {}", self.name, basis.revision),
            actual,
        })
    }
}
