//! The reader of this process's advice. A process runs only one command.

use std::sync::{LazyLock, Mutex, MutexGuard, OnceLock, PoisonError};

use api::{advice::Audience, sentences};
use provision::{local, saved_fleets::Fleets};

static AUDIENCE: LazyLock<Mutex<Audience>> = LazyLock::new(Mutex::default);

/// The name under which the user knows the fleet. Agents know only the cluster's id.
pub(super) static FLEET_NAME: OnceLock<String> = OnceLock::new();

pub(crate) fn current() -> MutexGuard<'static, Audience> {
    AUDIENCE.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn set_fleet_name(name: String) {
    let _ = FLEET_NAME.set(name);
}

/// The command's own fleet comes first, so later calls are ignored.
pub(crate) fn set_fleet_options(options: String) {
    current().fleet.get_or_insert(options);
}

/// Addresses all further advice to another saved fleet.
pub(crate) fn switch_to(fleet: &str) {
    let can_recover = is_from_setup(fleet);
    *current() =
        Audience { fleet: Some(format!("--fleet {fleet}")), can_recover, ..Audience::default() };
}

pub(crate) fn is_from_setup(fleet: &str) -> bool {
    Fleets::for_current_user().and_then(|all| local::folder_of(&all, Some(fleet))).is_some()
}

/// Renders the commands in a message for this reader.
pub(crate) fn advise(message: &str) -> String {
    current().render(&sentences::advice(message))
}

/// Only selects the fleet, so that each command still matches the API call beside it.
pub(crate) fn in_own_fleet(message: &str) -> String {
    let Some(fleet) = current().fleet.clone() else { return message.to_owned() };
    Audience { fleet: Some(fleet), ..Audience::default() }.render(&sentences::advice(message))
}
