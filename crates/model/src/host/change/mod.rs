//! A change of release: its phases and steps, their outcomes and deadlines, and the rollback.

mod deadlines;
mod old_copy;
mod phase;
mod prestart_checks;
mod registration;
mod revert_path;
mod run_steps;
mod step_outcome;
mod steps;
mod system_suspension;

pub(super) use self::{
    phase::{ChangeConditions, Ending, Next, StepOutcome},
    prestart_checks::{Clearance, Prestart},
    registration::{DRAIN_MARGIN, REPEAT_AFTER},
    revert_path::RevertPath,
    step_outcome::SOAK_PROBE_FAILURES,
    system_suspension::Suspension,
};
pub use self::{
    phase::{Phase, RevertReason},
    steps::ChangeStep,
    system_suspension::{Presence, ServiceStatus},
};
