//! The closed lists: one table each.

use model::{
    fleet::{Availability, Cause, PartState, PhaseKind, Verdict},
    planner::GateState,
    policy::{AlarmAction, GatePoint, HostOrder, MigratePer, OnFailure},
};

use super::Invalid;
use crate::v1;

/// A word of a closed list, as the wire has it.
pub(crate) trait Word: Copy + Sized {
    fn write(self) -> i32;
}

/// One that a request has.
pub(crate) trait Given: Word {
    /// From the wire. An unknown or unspecified one is refused.
    fn read(field: &str, raw: i32) -> Result<Self, Invalid>;
}

macro_rules! words {
    ($model:ty, $wire:ty, { $($ours:ident = $theirs:ident),+ $(,)? }) => {
        impl From<$model> for $wire {
            fn from(word: $model) -> Self {
                match word {
                    $(<$model>::$ours => Self::$theirs,)+
                }
            }
        }

        impl Word for $model {
            fn write(self) -> i32 {
                <$wire>::from(self).into()
            }
        }
    };
}

macro_rules! given {
    ($model:ty, $wire:ty, { $($ours:ident = $theirs:ident),+ $(,)? }) => {
        words!($model, $wire, { $($ours = $theirs),+ });

        impl Given for $model {
            fn read(field: &str, raw: i32) -> Result<Self, Invalid> {
                match <$wire>::try_from(raw) {
                    $(Ok(<$wire>::$theirs) => Ok(Self::$ours),)+
                    Ok(_) => Err(Invalid::new(field, "is required")),
                    Err(_) => Err(Invalid::new(field, format!("{raw} is not known to this version"))),
                }
            }
        }
    };
}

words!(Availability, v1::Availability, { In = In, Out = Out, Unknown = Unknown });
words!(Cause, v1::Cause, { Release = Release, Surroundings = Surroundings });
given!(OnFailure, v1::OnFailure, { Rollback = Rollback, Pause = Pause });
given!(MigratePer, v1::MigratePer, { Fleet = Fleet, Host = Host });
given!(Verdict, v1::Verdict, { Succeeded = Succeeded, Failed = Failed, Retry = Retry });
given!(HostOrder, v1::HostOrder, { Name = Name, Zone = Zone });
given!(GatePoint, v1::GatePoint, { Start = Start, Wave = Wave, Done = Done });
given!(AlarmAction, v1::AlarmAction, { Halt = Halt, Rollback = Rollback });
words!(GateState, v1::GateState, {
    Open = Open, Closed = Closed, Passed = Passed, Overridden = Overridden, Quiet = Quiet, Firing = Firing,
    Unknown = Unknown, NotAsked = NotAsked,
});
words!(PartState, v1::PartState, {
    Pending = Pending, Changing = Changing, Changed = Changed, Failed = Failed, Dropped = Dropped,
});
words!(PhaseKind, v1::HostPhase, {
    Steady = Steady, Granted = Granted, Draining = Draining, Stopping = Stopping, Starting = Starting,
    Probing = Probing, Joining = Joining, Soaking = Soaking, Reverting = Reverting, Stuck = Stuck,
    Aborting = Aborting, Parked = Parked,
});

/// Reads a word that may be unspecified.
pub(super) fn maybe_word<T: Given>(field: &str, raw: i32) -> Result<Option<T>, Invalid> {
    if raw == 0 { Ok(None) } else { T::read(field, raw).map(Some) }
}
