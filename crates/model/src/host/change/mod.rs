//! A change of release: its phases and steps, their outcomes and deadlines, and the rollback.

mod deadlines;
mod phase;
mod prestart_checks;
mod registration;
mod run_steps;
mod step_outcome;
mod system_suspension;
mod way_back;

pub(super) use self::{
    phase::{Conditions, Ending, Next, Outcome},
    prestart_checks::{Clearance, Prestart},
    registration::{DRAIN_MARGIN, REPEAT_AFTER},
    step_outcome::SOAK_PROBE_FAILURES,
    system_suspension::Suspension,
    way_back::WayBack,
};
pub use self::{
    phase::{Phase, RevertReason, Step},
    system_suspension::{Presence, ServiceStatus},
};
