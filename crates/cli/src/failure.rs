//! Prints the error of a command.

use std::io::Write as _;

pub(crate) use api::Failure;
use model::output::{redact, sanitize_json};
use serde_json::json;

use crate::render;

pub(crate) fn print(Failure { exit, text, next, fleet, .. }: &Failure, json: bool) {
    if let Some(fleet) = fleet {
        render::audience::switch_to(fleet);
    }
    if json {
        let text = json!({ "error": text, "next": next, "exit_code": exit.code() });
        let text = render::audience::advise_json(text);
        // If the write fails, the exit code still reports the failure.
        let _ = writeln!(std::io::stdout(), "{}", sanitize_json(&redact(&text.to_string())));
        return;
    }
    render::to_stderr(&render::format_for_stderr(&format!("deployinator: {text}")));
    if let Some(next) = next {
        render::to_stderr(&render::format_for_stderr(&format!("  next: {next}")));
    }
}
