//! Holds caused by gates, alarms and freezes, and their remedies.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Hold;
use crate::{
    advice::{Advice, Remedy, advice},
    policy::{AlarmAction, FREEZE},
};

/// Why a gate, an alarm or a freeze holds a rollout.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GateWait {
    /// The fleet is frozen.
    Frozen { by: String, reason: String },
    /// A gate lacks approvals.
    Approval {
        gate: String,
        /// The approvals so far.
        has: u32,
        /// The approvals required.
        needs: u32,
        /// The pusher, unless the gate allows self-approval.
        other_than: Option<String>,
    },
    /// A gate's window is closed.
    Closed {
        gate: String,
        /// The next opening, in the window's zone.
        opens_at: String,
    },
    /// A contract is due, but a start window is closed.
    ContractWindow { gate: String, opens_at: String },
    /// The leader does not know when a gate's window is open.
    Unreadable {
        gate: String,
        /// The error, or `None` if the leader has not evaluated the window yet.
        reason: Option<String>,
    },
    /// An alarm is firing.
    Firing {
        alarm: String,
        /// The action if the alarm keeps firing; `None` if it is not armed, and only holds the
        /// rollout.
        then: Option<AlarmAction>,
        /// Whether the alarm has been firing for at least its configured duration,
        /// `Alarm::lasting`.
        is_lasting: bool,
    },
    /// An alarm cannot be read.
    Unknown {
        alarm: String,
        reason: String,
        /// Whether the alarm has been unreadable for at least its configured duration,
        /// `Alarm::lasting`.
        is_lasting: bool,
    },
    /// An alarm has not been quiet for long enough yet.
    Watching { alarm: String },
}

impl GateWait {
    /// The name to pass to `gate open` in order to override this wait.
    #[must_use]
    pub fn gate(&self) -> &str {
        match self {
            Self::Frozen { .. } => FREEZE,
            Self::Approval { gate, .. }
            | Self::Closed { gate, .. }
            | Self::ContractWindow { gate, .. }
            | Self::Unreadable { gate, .. } => gate,
            Self::Firing { alarm, .. } | Self::Unknown { alarm, .. } | Self::Watching { alarm } => {
                alarm
            }
        }
    }

    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Frozen { .. } => "frozen",
            Self::Approval { .. } => "gate_approval",
            Self::Closed { .. } | Self::ContractWindow { .. } | Self::Unreadable { .. } => {
                "gate_closed"
            }
            Self::Firing { .. } => "alarm_firing",
            Self::Unknown { .. } => "alarm_unknown",
            Self::Watching { .. } => "alarm_watch",
        }
    }

    pub(in crate::planner) fn needs_person(&self) -> bool {
        match self {
            Self::Frozen { .. } | Self::Approval { .. } => true,
            Self::Closed { .. } | Self::ContractWindow { .. } | Self::Watching { .. } => false,
            Self::Unreadable { reason, .. } => reason.is_some(),
            Self::Firing { then, is_lasting, .. } => then.is_none() && *is_lasting,
            Self::Unknown { is_lasting, .. } => *is_lasting,
        }
    }
}

impl fmt::Display for GateWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Frozen { by, reason } => write!(f, "frozen by {by}: {reason}"),
            Self::Approval { gate, has, needs, .. } => {
                write!(f, "gate {gate} has {has} of {needs} approvals")
            }
            Self::Closed { gate, opens_at } => write!(f, "gate {gate} is closed until {opens_at}"),
            Self::ContractWindow { gate, opens_at } => {
                write!(f, "bin/contract is due, but gate {gate} is closed until {opens_at}")
            }
            Self::Unreadable { gate, reason: Some(reason) } => {
                write!(f, "gate {gate} is closed: {reason}")
            }
            Self::Unreadable { gate, reason: None } => {
                write!(f, "the window of gate {gate} has not been checked yet")
            }
            Self::Firing { alarm, then: Some(_), .. } => write!(f, "alarm {alarm} is firing"),
            Self::Firing { alarm, then: None, .. } => write!(f, "alarm {alarm} was already firing"),
            Self::Unknown { alarm, reason, .. } => write!(f, "alarm {alarm} is unknown: {reason}"),
            Self::Watching { alarm } => write!(f, "watching alarm {alarm}"),
        }
    }
}

impl Hold {
    pub(super) fn gate_advice(&self, wait: &GateWait) -> Advice {
        let mut advice = match wait {
            GateWait::Frozen { .. } => advice!["an operator ends the freeze: ", Remedy::Thaw],
            GateWait::Approval { other_than, .. } => {
                let other = other_than
                    .as_ref()
                    .map(|pusher| format!(" other than {pusher}"))
                    .unwrap_or_default();
                let text = format!("a deployer{other} approves it");
                match self.rollout {
                    Some(id) => advice![text + ": ", Remedy::Approve(id, self.service.clone())],
                    None => advice![text],
                }
            }
            GateWait::Closed { .. } | GateWait::Unreadable { reason: None, .. } => {
                advice!["the window is open"]
            }
            // "The way back" is a rollback to the older schema version, which the contract makes
            // impossible.
            GateWait::ContractWindow { .. } => advice![
                "the window is open; to run it now and give up the way back: ",
                Remedy::Contract(self.service.clone())
            ],
            GateWait::Unreadable { .. } if self.rollout.is_none() => advice![
                "an operator corrects the window in the policy; to run bin/contract now and give up the way back: ",
                Remedy::Contract(self.service.clone())
            ],
            GateWait::Unreadable { .. } => advice!["an operator corrects the window in the policy"],
            GateWait::Firing { then: None, .. } => advice!["it is quiet again"],
            GateWait::Firing { then: Some(AlarmAction::Halt), .. } => {
                advice!["it is quiet again, or lasts and halts the rollout"]
            }
            GateWait::Firing { .. } => advice!["it is quiet again, or lasts and causes a rollback"],
            GateWait::Unknown { .. } => advice!["it can be read, and is quiet"],
            GateWait::Watching { .. } => advice!["it has been quiet for long enough"],
        };
        if let Some(id) = self.rollout {
            let open = Remedy::OpenGate(wait.gate().to_owned(), id, self.service.clone());
            advice
                .0
                .extend(["; or an operator overrides it for this rollout: ".into(), open.into()]);
        }
        advice
    }
}
