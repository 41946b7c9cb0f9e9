//! The observed state of the processes, the probe, the load balancer and the host itself.

mod crash_loop;
mod freeze_detection;
mod liveness;
mod polling;
mod types;

pub use self::types::{Exit, FaultKind, MigrationRun, Observation, Process, TargetHealth};
pub(super) use self::{
    crash_loop::Restarts,
    freeze_detection::FreezeState,
    liveness::Liveness,
    polling::{Denial, MIN_POLL_INTERVAL, Observations, Wait, describe_exit, describe_standing},
};
