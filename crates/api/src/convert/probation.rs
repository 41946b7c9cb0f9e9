//! Converts the probation of a push.

use model::fleet::{ProbationState, Rollout};

use crate::v1::Probation;

impl Probation {
    pub const RUNNING: &str = "running";
    pub const PASSED: &str = "passed";
    pub const INTERRUPTED: &str = "interrupted";
    pub const FAILED: &str = "failed";

    #[must_use]
    pub fn of(push: &Rollout) -> Option<Self> {
        let probation = push.probation.as_ref()?;
        let mut text = probation.state().to_string();
        let state = match probation.state() {
            ProbationState::Running => Self::RUNNING,
            ProbationState::Passed => Self::PASSED,
            ProbationState::Interrupted | ProbationState::Replaced => Self::INTERRUPTED,
            _ if probation.has_failed() => Self::FAILED,
            ProbationState::RolledBack { failure, .. } | ProbationState::Failed { failure, .. } => {
                text = format!("probation passed, after a failure: {failure}");
                Self::PASSED
            }
        };
        Some(Self {
            rollout: push.id.0,
            state: state.into(),
            text,
            rollback: probation.rollback().map(|id| id.0),
            left_ms: None,
            failed_service: probation.failure().map(|failure| failure.service.to_string()),
        })
    }

    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.state == Self::FAILED
    }

    /// The text with the push's id.
    #[must_use]
    pub fn summary(&self) -> String {
        format!("{} {}", model::RolloutId(self.rollout), self.text)
    }
}
