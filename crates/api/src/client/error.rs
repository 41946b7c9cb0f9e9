//! What can go wrong between a client and the agents.

use std::error::Error;

use tonic::Code;

use super::Address;
use crate::{exit::Exit, refusal};

/// One try with one agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attempt {
    /// The agent.
    pub address: Address,
    /// What came of it.
    pub reason: String,
    /// It is there, and one of the two does not know who the other one is.
    pub unknown: bool,
}

/// A call that did not succeed: what was attempted, and on which agent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// No agent answered in time.
    #[error("{attempted}: no agent answers: {}", list(.attempts))]
    Unreachable {
        /// What was attempted.
        attempted: String,
        /// Every try, in order.
        attempts: Vec<Attempt>,
    },
    /// Agents answer, but no majority of voters is there.
    #[error("{attempted}: {reason} (reported by {address})")]
    NoQuorum {
        /// What was attempted.
        attempted: String,
        /// Who says so.
        address: Address,
        /// Why, and who is missing.
        reason: String,
        /// What to do.
        next: Option<String>,
    },
    /// The answer is no, and nothing was changed.
    #[error("{attempted}: {reason}")]
    Refused {
        /// What was attempted.
        attempted: String,
        /// Who says so.
        address: Address,
        /// Why.
        reason: String,
        /// What a command ends with.
        exit: Exit,
        /// What to do.
        next: Option<String>,
    },
    /// It was sent, and the answer was lost: it may still be done.
    #[error("{attempted}: the result is unknown; the response from {address} was lost: {reason}")]
    AnswerLost {
        /// What was attempted.
        attempted: String,
        /// Who was asked.
        address: Address,
        /// How.
        reason: String,
        /// Where to look whether it was done.
        look: String,
        /// Asking again is the same as asking once.
        again: bool,
    },
}

impl ClientError {
    /// What a command that fails with it ends with.
    #[must_use]
    pub fn exit(&self) -> Exit {
        match self {
            Self::Refused { exit, .. } => *exit,
            Self::Unreachable { .. } | Self::NoQuorum { .. } | Self::AnswerLost { .. } => Exit::Unavailable,
        }
    }

    /// What to do about it, in words.
    #[must_use]
    pub fn next(&self) -> Option<String> {
        match self {
            Self::Refused { next, .. } | Self::NoQuorum { next, .. } => next.clone(),
            Self::Unreachable { .. } => Some(
                "name a running agent with --agent or DEPLOYINATOR_AGENTS; any agent of the fleet will do"
                    .into(),
            ),
            Self::AnswerLost { look, again: false, .. } => {
                Some(format!("a retry could apply it twice, so check first: {look}"))
            }
            Self::AnswerLost { look, again: true, .. } => {
                Some(format!("it is safe to retry, or check the result: {look}"))
            }
        }
    }
}

/// What somebody can do whom the agents do not know.
pub const SHOW_WHO_YOU_ARE: &str = "authenticate with `--tls FOLDER` or `--tls aws:CLUSTER`; to create the folder: \
     `deployinator ca person NAME`";

fn list(attempts: &[Attempt]) -> String {
    if attempts.is_empty() {
        return "no address is known".into();
    }
    let tries = attempts.iter().map(|attempt| format!("{}: {}", attempt.address, attempt.reason));
    tries.collect::<Vec<_>>().join("; ")
}

/// What a failed call means for the next step.
pub(super) enum Meaning {
    /// Another agent may do better.
    TryNext {
        reason: String,
        no_quorum: bool,
        /// It may have been done all the same.
        unsure: bool,
        next: Option<String>,
    },
    /// The answer is no.
    No { reason: String, exit: Exit, next: Option<String> },
}

/// Reads a status: what an agent has said itself carries an exit code, what the transport says does not.
pub(super) fn meaning(status: &tonic::Status) -> Meaning {
    let next = refusal::next_of(status);
    let message = || model::output::neutral(status.message()).into_owned();
    let reason = || match status.source() {
        Some(source) => root(source),
        None if status.message().is_empty() => status.code().description().to_owned(),
        None => message(),
    };
    match (refusal::exit_of(status), status.code()) {
        // This agent does not know who asks. Another one may, while a fleet goes over to TLS.
        (Some(_), Code::Unauthenticated) => {
            Meaning::TryNext { reason: message(), no_quorum: false, unsure: false, next }
        }
        (Some(Exit::Unavailable), _) => {
            Meaning::TryNext { reason: message(), no_quorum: true, unsure: refusal::is_unsure(status), next }
        }
        (Some(exit), _) => Meaning::No { reason: message(), exit, next },
        (
            None,
            Code::Unavailable
            | Code::Unknown
            | Code::Internal
            | Code::Cancelled
            | Code::DeadlineExceeded
            | Code::Aborted
            | Code::ResourceExhausted,
        ) => {
            // What an agent says itself has no source: it has not done it. What the transport says does.
            let not_done = matches!(status.code(), Code::Unavailable | Code::ResourceExhausted);
            let unsure = !not_done || status.source().is_some();
            Meaning::TryNext { reason: reason(), no_quorum: false, unsure, next }
        }
        (None, Code::Unimplemented) => {
            let next =
                Some("the agent does not support this call: upgrade it, or use an older command line".into());
            Meaning::No { reason: reason(), exit: Exit::Rejected, next }
        }
        (None, _) => Meaning::No { reason: reason(), exit: Exit::Rejected, next },
    }
}

/// The innermost cause: what the outer ones say is that there was one.
pub(super) fn root(error: &(dyn Error + 'static)) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    innermost.to_string()
}
