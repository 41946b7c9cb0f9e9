//! The error type of the command line's commands.

use crate::{ClientError, Exit};

/// The suggested next step for a host's certificate that expires.
pub const RENEW_HOST_HINT: &str = "renew it on the machine that has the CA: `deployinator ca renew` in a fleet from \
     setup, or else `deployinator ca host HOST`";

/// The suggested next step for a CA that expires.
pub const REPLACE_CA_HINT: &str = "replace it from an admin's machine: `deployinator ca replace` in a fleet from setup, \
     or else as the manual's page on access describes";

/// A command's error, with its exit code and advice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub exit: Exit,
    /// The attempted action and the cause.
    pub text: String,
    /// The suggested next step.
    pub next: Option<String>,
    pub kind: FailureKind,
    /// The saved fleet that has failed, if it is not the command's own.
    pub fleet: Option<String>,
}

/// The causes that a caller treats specially.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FailureKind {
    /// No agent answers.
    Unreachable,
    /// The user has not confirmed a question.
    Declined,
    UnknownService(String),
    JobRunning,
    NoJobHost,
    Other,
}

impl Failure {
    pub fn new(exit: Exit, text: impl Into<String>, next: Option<&str>) -> Self {
        Self {
            exit,
            text: text.into(),
            next: next.map(str::to_owned),
            kind: FailureKind::Other,
            fleet: None,
        }
    }

    pub fn rejected(text: impl Into<String>, next: &str) -> Self {
        Self::new(Exit::Rejected, text, Some(next))
    }

    pub fn usage(text: impl Into<String>, next: &str) -> Self {
        Self::new(Exit::Usage, text, Some(next))
    }

    pub fn failed(text: impl Into<String>, next: &str) -> Self {
        Self::new(Exit::Failed, text, Some(next))
    }

    pub fn unavailable(text: impl Into<String>, next: &str) -> Self {
        Self::new(Exit::Unavailable, text, Some(next))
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
        let kind = match &error {
            ClientError::Unreachable { .. } => FailureKind::Unreachable,
            ClientError::Refused { reason, .. } => crate::sentences::refusal_kind(reason),
            _ => FailureKind::Other,
        };
        Self { kind, fleet: None, exit: error.exit(), text, next: error.next() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_error_has_attempts_and_hint() {
        let failure = Failure::from(ClientError::Unreachable {
            attempted: "push x to web".into(),
            attempts: Vec::new(),
        });
        assert_eq!(failure.exit, Exit::Unavailable);
        assert!(failure.text.starts_with("push x to web: "), "{}", failure.text);
        assert!(failure.next.is_some_and(|next| next.contains("--agent")));
    }
}
