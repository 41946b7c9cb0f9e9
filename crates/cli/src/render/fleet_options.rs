//! Adds this invocation's `--fleet` or `--agent` to suggested commands, so that they reach the same
//! fleet.

use std::{borrow::Cow, sync::OnceLock};

/// The prefix of a suggested command.
const PROGRAM: &str = "`deployinator";

/// The options that selected the fleet.
static FLEET_OPTIONS: OnceLock<String> = OnceLock::new();

/// The name under which the user knows the fleet. Agents know only the cluster's id.
pub(super) static FLEET_NAME: OnceLock<String> = OnceLock::new();

pub(crate) fn set_fleet_name(name: String) {
    let _ = FLEET_NAME.set(name);
}

/// Sets the options to insert into all suggested commands.
pub(crate) fn set_fleet_options(options: String) {
    // A process runs only one command, so the first value stays valid.
    let _ = FLEET_OPTIONS.set(options);
}

pub(super) fn with_fleet_options(text: &str) -> Cow<'_, str> {
    FLEET_OPTIONS.get().map_or(Cow::Borrowed(text), |options| insert_options(text, options).into())
}

/// Inserts `options` into each suggested command, except those that need no fleet.
fn insert_options(text: &str, options: &str) -> String {
    let result = text.replace(&format!("{PROGRAM} "), &format!("{PROGRAM} {options} "));
    ["ca new", "fleets"].iter().fold(result, |result, verb| {
        result.replace(&format!("{PROGRAM} {options} {verb} "), &format!("{PROGRAM} {verb} "))
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn fleet_option_is_added_only_to_commands() {
        let text = "deployinator: busy; `deployinator status web`, or `deployinator abort web`, not `deployinator ca new web`";
        let output = super::insert_options(text, "--fleet test");
        assert_eq!(
            output,
            "deployinator: busy; `deployinator --fleet test status web`, or `deployinator --fleet test abort web`, not `deployinator ca new web`"
        );
    }
}
