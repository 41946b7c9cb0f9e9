//! The observed state of the processes, the probe, the load balancer and the host itself.

mod crash_loop;
mod freeze_detection;
mod liveness;
mod polling;
mod types;

pub use self::types::{Exit, FaultKind, MigrationRun, Observation, Process, TargetHealth};
pub(super) use self::{
    crash_loop::Restarts,
    freeze_detection::Frozen,
    liveness::Life,
    polling::{Denial, POLL_LEAST, Seen, Wait, exit_words, standing_words},
};
