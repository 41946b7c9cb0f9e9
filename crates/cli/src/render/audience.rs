//! The reader of this process's advice. A process runs only one command.

use std::sync::{LazyLock, Mutex, MutexGuard, OnceLock, PoisonError};

use api::{advice::Audience, sentences, v1::Hold};
use provision::{local, saved_fleets::Fleets};
use serde_json::Value;

/// The JSON fields whose sentences can suggest a command.
const SENTENCES: [&str; 9] = [
    "data_warnings",
    "ends_when",
    "error",
    "next",
    "reason",
    "rollback_advice",
    "text",
    "trouble",
    "warnings",
];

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

/// Makes a suggested rollback of any of `services` move all of them, by the arguments `selection`.
pub(crate) fn set_services(services: &[impl ToString], selection: &[impl ToString]) {
    let mut audience = current();
    audience.services = services.iter().map(ToString::to_string).collect();
    audience.selection = selection.iter().map(ToString::to_string).collect();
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

/// Renders the commands in a result's sentences, as text output does.
pub(crate) fn advise_json(mut result: Value) -> Value {
    advise_value(&mut result, false);
    result
}

fn advise_value(value: &mut Value, is_sentence: bool) {
    match value {
        Value::String(text) if is_sentence => *text = advise(text),
        Value::Array(items) => items.iter_mut().for_each(|item| advise_value(item, is_sentence)),
        Value::Object(fields) => {
            // The reason beside an operator's name is that person's own text.
            let is_operator = fields.contains_key("name");
            for (key, field) in fields {
                let is_own_text = is_operator && key == "reason";
                advise_value(field, SENTENCES.contains(&key.as_str()) && !is_own_text);
            }
        }
        _ => (),
    }
}

/// Renders the command of each remedy. Scripts run it in place of the API call beside it, so it
/// never becomes `recover`, which needs SSH and a confirmation.
pub(super) fn advise_remedies(hold: &mut Hold) {
    let audience = Audience { can_recover: false, ..current().clone() };
    for remedy in &mut hold.remedies {
        let advice = sentences::advice(&format!("`{}`", remedy.command));
        remedy.command = audience.render(&advice).trim_matches('`').into();
    }
}
