//! The error type of the command line's commands.

use crate::{ClientError, Exit};

/// A command's error, with its exit code and advice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub exit: Exit,
    /// The attempted action and the cause.
    pub text: String,
    /// The suggested next step.
    pub next: Option<String>,
}

impl Failure {
    pub fn new(exit: Exit, text: impl Into<String>, next: Option<&str>) -> Self {
        Self { exit, text: text.into(), next: next.map(str::to_owned) }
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
