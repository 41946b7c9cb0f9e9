//! Maps the model's enums to those of the protocol. Some wire names differ, such as `Surroundings`
//! for an infrastructure failure, because the released API cannot be renamed.

use model::{
    fleet::{Availability, Cause, PartState, PhaseKind, Verdict},
    planner::GateState,
    policy::{AfterCanary, AlarmAction, GatePoint, HostOrder, MigratePer, OnFailure},
};

use super::Invalid;
use crate::v1;

/// A model enum that has a wire value.
pub(crate) trait ToWire: Copy + Sized {
    fn to_wire(self) -> i32;
}

/// An enum that also appears in requests.
pub(crate) trait FromWire: ToWire {
    /// Parses a wire value. Fails if it is unknown or unspecified.
    fn from_wire(field: &str, raw: i32) -> Result<Self, Invalid>;
}

macro_rules! one_way {
    ($model:ty, $wire:ty, { $($ours:ident = $theirs:ident),+ $(,)? }) => {
        impl From<$model> for $wire {
            fn from(value: $model) -> Self {
                match value {
                    $(<$model>::$ours => Self::$theirs,)+
                }
            }
        }

        impl ToWire for $model {
            fn to_wire(self) -> i32 {
                <$wire>::from(self).into()
            }
        }
    };
}

macro_rules! two_way {
    ($model:ty, $wire:ty, { $($ours:ident = $theirs:ident),+ $(,)? }) => {
        one_way!($model, $wire, { $($ours = $theirs),+ });

        impl FromWire for $model {
            fn from_wire(field: &str, raw: i32) -> Result<Self, Invalid> {
                match <$wire>::try_from(raw) {
                    $(Ok(<$wire>::$theirs) => Ok(Self::$ours),)+
                    Ok(_) => Err(Invalid::new(field, "is required")),
                    Err(_) => Err(Invalid::new(field, format!("{raw} is not known to this version"))),
                }
            }
        }
    };
}

one_way!(Availability, v1::Availability, { In = In, Out = Out, Unknown = Unknown });
one_way!(Cause, v1::Cause, { Release = Release, Infrastructure = Surroundings });
two_way!(OnFailure, v1::OnFailure, { Rollback = Rollback, Pause = Pause });
two_way!(MigratePer, v1::MigratePer, { Fleet = Fleet, Host = Host });
two_way!(Verdict, v1::Verdict, { Succeeded = Succeeded, Failed = Failed, Retry = Retry });
two_way!(AfterCanary, v1::AfterCanary, { Rolling = Rolling, Together = Together });
two_way!(HostOrder, v1::HostOrder, { Name = Name, Zone = Zone });
two_way!(GatePoint, v1::GatePoint, { Start = Start, Wave = Wave, Done = Done });
two_way!(AlarmAction, v1::AlarmAction, { Halt = Halt, Rollback = Rollback });
one_way!(GateState, v1::GateState, {
    Open = Open, Closed = Closed, Passed = Passed, Overridden = Overridden, Quiet = Quiet, Firing = Firing,
    Unknown = Unknown, NotPolled = NotAsked,
});
one_way!(PartState, v1::PartState, {
    Pending = Pending, Changing = Changing, Changed = Changed, Failed = Failed, Dropped = Dropped,
});
one_way!(PhaseKind, v1::HostPhase, {
    Steady = Steady, Granted = Granted, Draining = Draining, Stopping = Stopping, Starting = Starting,
    Probing = Probing, Joining = Joining, Soaking = Soaking, Reverting = Reverting, Stuck = Stuck,
    Aborting = Aborting, Parked = Parked,
});

/// Parses an enum value that may be unspecified.
pub(super) fn optional_enum<T: FromWire>(field: &str, raw: i32) -> Result<Option<T>, Invalid> {
    if raw == 0 { Ok(None) } else { T::from_wire(field, raw).map(Some) }
}
