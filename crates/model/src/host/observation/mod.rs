//! The observed state of the processes, the probe, the load balancer and the host itself.

mod crash_loop;
mod liveness;
mod polling;
mod refusal;
mod stall_detection;
mod symptoms;
mod timeouts;
mod types;

pub use self::refusal::BalancerRefusal;
pub use self::symptoms::Symptom;
pub use self::types::{Exit, FaultKind, MigrationRun, Observation, Process, TargetHealth};
pub(super) use self::{
    crash_loop::Restarts,
    liveness::Liveness,
    polling::{
        Denial, MIN_POLL_INTERVAL, Observations, Wait, describe_exit, describe_target_health,
    },
    refusal::Refusals,
    stall_detection::{StallState, Survivors},
    timeouts::Timeouts,
};
