//! Adds this invocation's `--fleet` or `--agent` to suggested commands, so that they reach the same fleet.

use std::{borrow::Cow, sync::OnceLock};

/// The prefix of a suggested command.
const PROGRAM: &str = "`deployinator";

/// The options that selected the fleet.
static NAMED: OnceLock<String> = OnceLock::new();

/// Sets the options to insert into all suggested commands.
pub(crate) fn suggest_with(options: String) {
    // A process runs only one command, so the first value stays valid.
    let _ = NAMED.set(options);
}

pub(super) fn suggested(text: &str) -> Cow<'_, str> {
    NAMED.get().map_or(Cow::Borrowed(text), |options| with(text, options).into())
}

/// Inserts `options` into each suggested command, except `ca` and `fleets`, which work offline.
fn with(text: &str, options: &str) -> String {
    let named = text.replace(&format!("{PROGRAM} "), &format!("{PROGRAM} {options} "));
    ["ca", "fleets"].iter().fold(named, |named, verb| {
        named.replace(&format!("{PROGRAM} {options} {verb} "), &format!("{PROGRAM} {verb} "))
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_suggested_command_names_the_fleet_and_the_name_of_the_program_does_not() {
        let text = "deployinator: busy; `deployinator status web`, or `deployinator abort web`, not `deployinator ca new web`";
        let said = super::with(text, "--fleet test");
        assert_eq!(
            said,
            "deployinator: busy; `deployinator --fleet test status web`, or `deployinator --fleet test abort web`, not `deployinator ca new web`"
        );
    }
}
