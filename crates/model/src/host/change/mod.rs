//! A change of release: its phases and steps, their outcomes and deadlines, and the rollback.

mod deadlines;
mod phase;
mod precheck;
mod registration;
mod run_steps;
mod step_outcome;
mod system_suspension;
mod way_back;

pub(super) use self::{
    phase::{Ending, Next, Outcome, Terms},
    precheck::{Ahead, Way},
    registration::{DRAIN_SEEN, INSIST},
    step_outcome::SOAK_MISSES,
    system_suspension::Suspension,
    way_back::WayBack,
};
pub use self::{
    phase::{Phase, Step, Why},
    system_suspension::{Presence, ServiceStatus},
};
