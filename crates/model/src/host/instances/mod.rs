//! Services with several instances on one host.

mod batches;
mod merge_observations;
mod monitors;

pub(super) use self::monitors::{Monitor, Monitors};
pub use self::{
    batches::{Batches, Instances},
    merge_observations::merge_observations,
};
