//! Defines which rollouts are rollbacks.

use serde::{Deserialize, Serialize};

use crate::{
    Release,
    fleet::{Operator, Rollout, RolloutKind},
};

/// The purpose of a rollout. Recorded from fleet level 4 on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Intent {
    Deploy,
    RollBack,
    Restart,
}

impl From<RolloutKind> for Intent {
    fn from(kind: RolloutKind) -> Self {
        match kind {
            RolloutKind::Push => Self::Deploy,
            RolloutKind::Rollback | RolloutKind::RollbackOf { .. } => Self::RollBack,
            RolloutKind::Restart => Self::Restart,
        }
    }
}

impl Operator {
    /// Clients without the call `Revert` send some rollbacks as pushes, whose reason is this prefix
    /// and the release's id.
    pub const LEGACY_ROLLBACK_PREFIX: &str = "roll back to ";

    pub(in crate::fleet) fn marks_legacy_rollback(&self, target: &Release) -> bool {
        let rest = self.reason.strip_prefix(Self::LEGACY_ROLLBACK_PREFIX);
        rest.and_then(|rest| rest.strip_prefix(target.id.as_str()))
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(':'))
    }
}

impl Rollout {
    /// Whether the rollout is a rollback of any kind.
    #[must_use]
    pub fn is_rollback(&self) -> bool {
        match (self.intent, &self.target) {
            (None, Some(target)) if self.by.marks_legacy_rollback(target) => true,
            (intent, _) => intent.unwrap_or(self.kind.into()) == Intent::RollBack,
        }
    }

    /// Whether this is a rollback that pushes and aborts must not interrupt. Below fleet level 4,
    /// only the rollback of a failed or aborted rollout is protected.
    #[must_use]
    pub fn is_protected(&self) -> bool {
        self.is_undo() || self.intent == Some(Intent::RollBack)
    }
}
