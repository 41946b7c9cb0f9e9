//! Requests that are valid only in the state that their caller saw.

use serde::{Deserialize, Serialize};

use crate::{
    Revision, RolloutId,
    fleet::{LEVEL_3, Refusal, context::ServiceContext},
};

/// The state of a service's rollouts from which a caller has decided on a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Basis {
    /// The revision of the status that the caller read.
    pub revision: Revision,
    /// The rollout that was under way in it.
    pub active: Option<RolloutId>,
}

impl ServiceContext<'_> {
    /// Refuses if a rollout has begun or ended since. Older voters do not read a basis, so it counts only once there are none.
    pub(in crate::fleet) fn check_basis(&self, basis: Basis) -> Result<(), Refusal> {
        let newer = self.service.rollouts.keys().next_back().filter(|newest| basis.revision.0 < newest.0);
        let actual = match (newer, basis.active) {
            _ if self.level < LEVEL_3 => return Ok(()),
            (Some(newer), _) => format!("changed: {newer} has begun"),
            (None, active) if active == self.service.active => return Ok(()),
            (None, _) => "changed: the rollout under way has ended".to_owned(),
        };
        Err(Refusal::Outdated { assumed: format!("{} as at revision {}", self.name, basis.revision), actual })
    }
}
