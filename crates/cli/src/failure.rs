//! The error type of all commands.

use std::io::Write as _;

use api::{ClientError, Exit};
use model::output::{neutral_json, redact};
use serde_json::json;

use crate::render;

/// A command's error, with its exit code and advice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    /// The attempted action and the cause.
    pub(crate) text: String,
    /// The suggested next step.
    pub(crate) next: Option<String>,
}

impl Failure {
    pub(crate) fn new(exit: Exit, text: impl Into<String>, next: Option<&str>) -> Self {
        Self { exit, text: text.into(), next: next.map(str::to_owned) }
    }

    pub(crate) fn print(&self, json: bool) {
        if json {
            let text = json!({ "error": self.text, "next": self.next, "exit_code": self.exit.code() });
            // If the write fails, the exit code still reports the failure.
            let _ = writeln!(std::io::stdout(), "{}", neutral_json(&redact(&text.to_string())));
            return;
        }
        render::to_stderr(&render::format_for_stderr(&format!("deployinator: {}", self.text)));
        if let Some(next) = &self.next {
            render::to_stderr(&render::format_for_stderr(&format!("  next: {next}")));
        }
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let mut text = error.to_string();
        let mut next = std::error::Error::source(&error);
        while let Some(source) = next {
            text = format!("{text}: {source}");
            next = source.source();
        }
        Self { exit: error.exit(), text, next: error.next() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_that_is_gone_says_what_was_tried_and_what_to_do() {
        let failure = Failure::from(ClientError::Unreachable {
            attempted: "push x to web".into(),
            attempts: Vec::new(),
        });
        assert_eq!(failure.exit, Exit::Unavailable);
        assert!(failure.text.starts_with("push x to web: "), "{}", failure.text);
        assert!(failure.next.is_some_and(|next| next.contains("--agent")));
    }
}
