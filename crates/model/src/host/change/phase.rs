//! The phases of a change under the upgrade lock, and their transition table.
//!
//! A phase says where the host is heading: to the new release, or back to the old one. Within a
//! phase, the host takes the steps of `steps.rs`. [`Phase::after`] gives the phase and step that
//! follow each outcome.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{ChangeStep, RevertPath};
use crate::fleet::{Failure, PhaseKind};

/// The phase of a change. A steady host has no change, and so no phase.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The host is moving to the new release.
    #[serde(rename = "going")]
    Updating { step: ChangeStep },
    /// The host is returning to the old release.
    Reverting { step: ChangeStep, why: RevertReason },
    /// The change was cancelled before the old process was stopped. The host rejoins the balancer.
    Aborting { reason: String },
    /// The host is out of service for maintenance.
    Parked,
    /// The revert has failed or is not allowed. The host keeps its upgrade lock. If the old release
    /// may run, the host keeps trying to restore it.
    Stuck { step: ChangeStep, failure: Failure },
}

/// Why a host returns to its old release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RevertReason {
    /// The new release failed here.
    Failed,
    /// The fleet requested the rollback.
    #[serde(rename = "asked")]
    Requested,
    /// The change was aborted before anything was stopped, but the old process is gone.
    Abandoned { reason: String },
}

/// The result of a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum StepOutcome {
    Done,
    /// The balancer reports that the host is registered.
    Registered,
    Failed(Failure),
    /// The drain was abandoned because of an infrastructure failure.
    GaveUp(String),
    /// The fleet requested a rollback.
    TurnBack,
    /// The fleet ended the maintenance.
    Admitted,
    /// The expected process is missing without an observed failure, for example after a reboot.
    Gone,
    /// A different process is running instead of the expected one.
    Occupied,
}

/// The result of a transition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Next {
    Phase(Phase),
    End(Ending),
}

/// How a change ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The host reached the change's goal.
    Changed,
    /// The host returned to its old release.
    Reverted,
    /// The change was aborted before it stopped the old release.
    Abandoned(String),
}

/// The properties of a change that its transitions depend on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ChangeConditions {
    /// The service is behind a load balancer.
    pub(crate) has_balancer: bool,
    /// The host stays out of service once stopped.
    pub(crate) park: bool,
    /// There is a new release to start.
    pub(crate) has_goal: bool,
    pub(crate) revert_path: RevertPath,
    /// An earlier batch of instances was stopped.
    pub(crate) has_stopped_batch: bool,
    /// Another batch of instances follows.
    pub(crate) has_pending_batch: bool,
}

/// An outcome that is invalid in the current phase. The phase stays unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{outcome} is out of turn while {phase}")]
pub(crate) struct InvalidTransition {
    phase: String,
    outcome: String,
}

impl Phase {
    /// The first phase of a change. Unless the host is `serving`, it first asks the balancer
    /// whether it is registered.
    pub(crate) fn first(serving: bool) -> Self {
        Self::Updating { step: if serving { ChangeStep::Leaving } else { ChangeStep::Checking } }
    }

    /// The transition table: what follows when this phase's current step has this outcome.
    pub(crate) fn after(
        &self,
        outcome: StepOutcome,
        conditions: ChangeConditions,
    ) -> Result<Next, InvalidTransition> {
        use StepOutcome::{Admitted, Done, Failed, GaveUp, Gone, Occupied, Registered, TurnBack};
        let restores = conditions.revert_path.restores();
        let barred = conditions.revert_path.is_barred();
        let updating = |step| Self::Updating { step };
        let reverting = |step, why: &RevertReason| Self::Reverting { step, why: why.clone() };
        let stuck = |step, failure: &Failure| Self::Stuck { step, failure: failure.clone() };
        let next = match (self, outcome) {
            (Self::Updating { step: ChangeStep::Stopping }, Done) if conditions.park => {
                Self::Parked
            }
            (Self::Updating { step }, Done) => {
                match step.next(conditions.has_balancer, conditions.has_goal) {
                    Some(step) => updating(step),
                    None => return Ok(Next::End(Ending::Changed)),
                }
            }
            (Self::Reverting { step, why }, Done) => {
                match (step.next(conditions.has_balancer, restores), why) {
                    (Some(step), why) => reverting(step, why),
                    (None, RevertReason::Abandoned { reason }) => {
                        return Ok(Next::End(Ending::Abandoned(reason.clone())));
                    }
                    (None, RevertReason::Failed | RevertReason::Requested) => {
                        return Ok(Next::End(Ending::Reverted));
                    }
                }
            }
            (Self::Stuck { step: ChangeStep::Soaking, failure }, Done)
                if conditions.has_pending_batch =>
            {
                stuck(ChangeStep::Leaving, failure)
            }
            (Self::Stuck { step: ChangeStep::Soaking, .. }, Done) => {
                return Ok(Next::End(Ending::Reverted));
            }
            (Self::Stuck { step, failure }, Done) => stuck(
                step.next(conditions.has_balancer, restores).unwrap_or(ChangeStep::Idle),
                failure,
            ),
            (Self::Aborting { reason }, Done) => {
                return Ok(Next::End(Ending::Abandoned(reason.clone())));
            }

            (Self::Updating { step: ChangeStep::Checking }, Registered) => {
                updating(ChangeStep::Leaving)
            }
            (Self::Reverting { step: ChangeStep::Checking, why }, Registered) => {
                reverting(ChangeStep::Leaving, why)
            }
            (Self::Stuck { step: ChangeStep::Checking, failure }, Registered) => {
                stuck(ChangeStep::Leaving, failure)
            }

            (Self::Updating { step }, GaveUp(reason)) if step.is_before_stop() => {
                Self::Aborting { reason }
            }
            (Self::Updating { step }, TurnBack)
                if step.is_before_stop() && !conditions.has_stopped_batch =>
            {
                Self::Aborting { reason: "asked to go back before anything was stopped".to_owned() }
            }
            // If the old release may not be started again, the update continues, and the fleet
            // decides what follows.
            (Self::Updating { step }, TurnBack) if !barred => {
                reverting(step.first_undo_step(), &RevertReason::Requested)
            }
            (Self::Updating { step }, Failed(_)) if !barred => {
                reverting(step.first_undo_step(), &RevertReason::Failed)
            }
            (Self::Updating { step }, Failed(failure)) => stuck(step.first_undo_step(), &failure),
            // The revert has failed. The old release keeps running, so that it can serve as soon as
            // it becomes healthy.
            (Self::Reverting { step, .. } | Self::Stuck { step, .. }, Failed(failure)) => {
                stuck((*step).min(ChangeStep::Probing), &failure)
            }

            // The process is gone, and must start again. A host that may be registered deregisters
            // first, because a new process must pass its probe before it receives requests.
            (Self::Updating { step }, Gone) => {
                updating(if step.first_undo_step() == ChangeStep::Leaving {
                    ChangeStep::Leaving
                } else {
                    ChangeStep::Starting
                })
            }
            (Self::Reverting { step, why }, Gone) => reverting(
                if step.first_undo_step() == ChangeStep::Leaving {
                    ChangeStep::Leaving
                } else {
                    ChangeStep::Starting
                },
                why,
            ),
            (Self::Stuck { failure, .. }, Gone) => stuck(ChangeStep::Starting, failure),
            (Self::Aborting { reason }, Gone) if restores => {
                reverting(ChangeStep::Starting, &RevertReason::Abandoned { reason: reason.clone() })
            }

            // The host drains and stops the unexpected process before it starts the old release.
            (Self::Aborting { reason }, Occupied) if restores => {
                reverting(ChangeStep::Leaving, &RevertReason::Abandoned { reason: reason.clone() })
            }

            (Self::Parked, Admitted) if conditions.has_goal => updating(ChangeStep::Starting),
            (Self::Parked, Admitted) => return Ok(Next::End(Ending::Changed)),
            (Self::Parked, TurnBack) if restores => {
                reverting(ChangeStep::Starting, &RevertReason::Requested)
            }
            (Self::Parked, TurnBack) if !barred => return Ok(Next::End(Ending::Reverted)),

            (phase, outcome) => {
                return Err(InvalidTransition {
                    phase: phase.to_string(),
                    outcome: format!("{outcome:?}"),
                });
            }
        };
        Ok(Next::Phase(next))
    }

    /// The current step, or `None` for a phase without steps.
    #[must_use]
    pub fn step(&self) -> Option<ChangeStep> {
        match self {
            Self::Updating { step } | Self::Reverting { step, .. } | Self::Stuck { step, .. } => {
                Some(*step)
            }
            Self::Aborting { .. } | Self::Parked => None,
        }
    }

    /// The same phase at another step, if it has steps.
    pub(crate) fn with_step(mut self, other: Option<ChangeStep>) -> Self {
        if let Self::Updating { step } | Self::Reverting { step, .. } | Self::Stuck { step, .. } =
            &mut self
        {
            *step = other.unwrap_or(*step);
        }
        self
    }

    /// Whether the change is still updating to its goal, rather than rolling back or aborting.
    #[must_use]
    pub fn is_updating(&self) -> bool {
        matches!(self, Self::Updating { .. } | Self::Parked)
    }

    /// Whether the new release has not been started yet, so the goal can still change.
    pub(crate) fn is_before_start(&self) -> bool {
        match self {
            Self::Updating { step } => *step <= ChangeStep::Stopping,
            Self::Parked => true,
            Self::Reverting { .. } | Self::Aborting { .. } | Self::Stuck { .. } => false,
        }
    }

    /// The phase as reported to the fleet.
    #[must_use]
    pub fn kind(&self) -> PhaseKind {
        match self {
            Self::Updating { step } => match step {
                ChangeStep::Checking | ChangeStep::Leaving | ChangeStep::Settling => {
                    PhaseKind::Draining
                }
                ChangeStep::Stopping => PhaseKind::Stopping,
                ChangeStep::Starting => PhaseKind::Starting,
                ChangeStep::Probing => PhaseKind::Probing,
                ChangeStep::Joining => PhaseKind::Joining,
                ChangeStep::Soaking | ChangeStep::Idle => PhaseKind::Soaking,
            },
            Self::Reverting { .. } => PhaseKind::Reverting,
            Self::Aborting { .. } => PhaseKind::Aborting,
            Self::Parked => PhaseKind::Parked,
            Self::Stuck { .. } => PhaseKind::Stuck,
        }
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Updating { step } => step.fmt(f),
            Self::Reverting { step, .. } => write!(f, "reverting ({step})"),
            Self::Stuck { step, .. } => write!(f, "stuck ({step})"),
            Self::Aborting { .. } => f.write_str("aborting"),
            Self::Parked => f.write_str("parked"),
        }
    }
}
