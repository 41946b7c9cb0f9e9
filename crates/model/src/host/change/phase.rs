//! The phases and steps of a change, and their transition table.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::RevertPath;
use crate::fleet::{Failure, PhaseKind};

/// The phase of a change. A steady host has no change, and so no phase.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Moving to the new release.
    #[serde(rename = "going")]
    Updating { step: Step },
    /// Rolling back to the old release.
    Reverting { step: Step, why: RevertReason },
    /// Cancelled before the old process was stopped. The host rejoins the balancer.
    Aborting { reason: String },
    /// Out of service for maintenance.
    Parked,
    /// The rollback has failed or is not allowed. If the old release may run, the host keeps trying
    /// to restore it.
    Stuck { step: Step, failure: Failure },
}

/// A step of an update or a rollback.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Queries whether the host is registered, and so must deregister.
    Checking,
    /// Deregisters and waits until the drain is over.
    Leaving,
    /// Waits for the policy's `settle` time after the drain.
    Settling,
    Stopping,
    Starting,
    /// Probes until healthy.
    Probing,
    /// Registers and waits until in service.
    Joining,
    /// Stays in service for the policy's `soak` time.
    Soaking,
    /// Waits for a new grant, because the host cannot recover by itself.
    Idle,
}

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
pub(crate) enum Outcome {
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
    /// The host rolled back.
    Reverted,
    /// The change was aborted before it stopped the old release.
    Abandoned(String),
}

/// The properties of a change that its transitions depend on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Conditions {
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

impl Step {
    /// The first step of a rollback from this step. A host that has tried to join deregisters
    /// without checking first.
    pub(crate) fn first_undo_step(self) -> Self {
        if matches!(self, Self::Joining | Self::Soaking) { Self::Leaving } else { Self::Checking }
    }

    fn next(self, has_balancer: bool, starts: bool) -> Option<Self> {
        match self {
            Self::Leaving => Some(Self::Settling),
            Self::Checking | Self::Settling => Some(Self::Stopping),
            Self::Stopping => starts.then_some(Self::Starting),
            Self::Starting => Some(Self::Probing),
            Self::Probing => Some(if has_balancer { Self::Joining } else { Self::Soaking }),
            Self::Joining => Some(Self::Soaking),
            Self::Soaking | Self::Idle => None,
        }
    }

    fn is_before_stop(self) -> bool {
        self < Self::Stopping
    }
}

impl Phase {
    /// The first phase of a change.
    pub(crate) fn first(serving: bool) -> Self {
        Self::Updating { step: if serving { Step::Leaving } else { Step::Checking } }
    }

    /// The transition table.
    pub(crate) fn after(
        &self,
        outcome: Outcome,
        conditions: Conditions,
    ) -> Result<Next, InvalidTransition> {
        use Outcome::{Admitted, Done, Failed, GaveUp, Gone, Occupied, Registered, TurnBack};
        let restores = conditions.revert_path.restores();
        let barred = conditions.revert_path.is_barred();
        let updating = |step| Self::Updating { step };
        let reverting = |step, why: &RevertReason| Self::Reverting { step, why: why.clone() };
        let stuck = |step, failure: &Failure| Self::Stuck { step, failure: failure.clone() };
        let next = match (self, outcome) {
            (Self::Updating { step: Step::Stopping }, Done) if conditions.park => Self::Parked,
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
            (Self::Stuck { step: Step::Soaking, failure }, Done)
                if conditions.has_pending_batch =>
            {
                stuck(Step::Leaving, failure)
            }
            (Self::Stuck { step: Step::Soaking, .. }, Done) => {
                return Ok(Next::End(Ending::Reverted));
            }
            (Self::Stuck { step, failure }, Done) => {
                stuck(step.next(conditions.has_balancer, restores).unwrap_or(Step::Idle), failure)
            }
            (Self::Aborting { reason }, Done) => {
                return Ok(Next::End(Ending::Abandoned(reason.clone())));
            }

            (Self::Updating { step: Step::Checking }, Registered) => updating(Step::Leaving),
            (Self::Reverting { step: Step::Checking, why }, Registered) => {
                reverting(Step::Leaving, why)
            }
            (Self::Stuck { step: Step::Checking, failure }, Registered) => {
                stuck(Step::Leaving, failure)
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
            // Keep the old release running, so that it can serve as soon as it becomes healthy.
            (Self::Reverting { step, .. } | Self::Stuck { step, .. }, Failed(failure)) => {
                stuck((*step).min(Step::Probing), &failure)
            }

            // Deregister first if the host may be registered, because a new process must pass its
            // probe before it receives requests.
            (Self::Updating { step }, Gone) => {
                updating(if step.first_undo_step() == Step::Leaving {
                    Step::Leaving
                } else {
                    Step::Starting
                })
            }
            (Self::Reverting { step, why }, Gone) => reverting(
                if step.first_undo_step() == Step::Leaving {
                    Step::Leaving
                } else {
                    Step::Starting
                },
                why,
            ),
            (Self::Stuck { failure, .. }, Gone) => stuck(Step::Starting, failure),
            (Self::Aborting { reason }, Gone) if restores => {
                reverting(Step::Starting, &RevertReason::Abandoned { reason: reason.clone() })
            }

            // Drain and stop the unexpected process before starting the old release.
            (Self::Aborting { reason }, Occupied) if restores => {
                reverting(Step::Leaving, &RevertReason::Abandoned { reason: reason.clone() })
            }

            (Self::Parked, Admitted) if conditions.has_goal => updating(Step::Starting),
            (Self::Parked, Admitted) => return Ok(Next::End(Ending::Changed)),
            (Self::Parked, TurnBack) if restores => {
                reverting(Step::Starting, &RevertReason::Requested)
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
    pub fn step(&self) -> Option<Step> {
        match self {
            Self::Updating { step } | Self::Reverting { step, .. } | Self::Stuck { step, .. } => {
                Some(*step)
            }
            Self::Aborting { .. } | Self::Parked => None,
        }
    }

    /// The same phase at another step, if it has steps.
    pub(crate) fn with_step(mut self, other: Option<Step>) -> Self {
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
            Self::Updating { step } => *step <= Step::Stopping,
            Self::Parked => true,
            Self::Reverting { .. } | Self::Aborting { .. } | Self::Stuck { .. } => false,
        }
    }

    /// The phase as reported to the fleet.
    #[must_use]
    pub fn kind(&self) -> PhaseKind {
        match self {
            Self::Updating { step } => match step {
                Step::Checking | Step::Leaving | Step::Settling => PhaseKind::Draining,
                Step::Stopping => PhaseKind::Stopping,
                Step::Starting => PhaseKind::Starting,
                Step::Probing => PhaseKind::Probing,
                Step::Joining => PhaseKind::Joining,
                Step::Soaking | Step::Idle => PhaseKind::Soaking,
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

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Checking => "checking",
            Self::Leaving => "leaving",
            Self::Settling => "settling",
            Self::Stopping => "stopping",
            Self::Starting => "starting",
            Self::Probing => "probing",
            Self::Joining => "joining",
            Self::Soaking => "soaking",
            Self::Idle => "idle",
        })
    }
}
