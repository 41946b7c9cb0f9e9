//! Client errors, and the classification of gRPC statuses.

use std::error::Error;

use tonic::Code;

use super::Address;
use crate::{exit::Exit, refusal};

/// A failed attempt to call one agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attempt {
    pub address: Address,
    pub reason: String,
    /// The agent is reachable, but one end could not authenticate the other.
    pub auth_failed: bool,
}

/// A failed call. In each variant, `attempted` describes the action.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// No agent answered in time.
    #[error("{attempted}: no agent answers: {}", list(.attempts))]
    Unreachable {
        attempted: String,
        /// All attempts, in order.
        attempts: Vec<Attempt>,
    },
    /// An agent responded, but no majority of the voters is reachable.
    #[error("{attempted}: {reason} (reported by {address})")]
    NoQuorum {
        attempted: String,
        /// The agent that reported the error.
        address: Address,
        reason: String,
        /// The suggested next step.
        next: Option<String>,
    },
    /// The request was refused, and nothing was changed.
    #[error("{attempted}: {reason}")]
    Refused {
        attempted: String,
        /// The agent that refused the request.
        address: Address,
        reason: String,
        exit: Exit,
        /// The refusal's stable code.
        code: Option<Box<str>>,
        /// The suggested next step.
        next: Option<String>,
    },
    /// The request was sent, but the response was lost. The request may still take effect.
    #[error("{attempted}: the result is unknown; the response from {address} was lost: {reason}")]
    AnswerLost {
        attempted: String,
        /// The agent that the request was sent to.
        address: Address,
        reason: String,
        /// The command that shows whether the request took effect.
        check_command: String,
        /// Whether the call is safe to retry.
        can_retry: bool,
    },
}

impl ClientError {
    /// The refusal for a failed authentication of either end.
    pub(super) fn unauthenticated(
        attempted: String,
        address: Address,
        reason: String,
        next: Option<String>,
    ) -> Self {
        Self::Refused { attempted, address, reason, exit: Exit::Rejected, code: None, next }
    }

    /// The exit code for this error.
    #[must_use]
    pub fn exit(&self) -> Exit {
        match self {
            Self::Refused { exit, .. } => *exit,
            Self::Unreachable { .. } | Self::NoQuorum { .. } | Self::AnswerLost { .. } => {
                Exit::Unavailable
            }
        }
    }

    /// The suggested next step for the user.
    #[must_use]
    pub fn next(&self) -> Option<String> {
        match self {
            Self::Refused { reason, .. } if tls::TrustError::is_expiry(reason) => {
                Some(EXPIRED_HINT.into())
            }
            Self::Refused { next, .. } | Self::NoQuorum { next, .. } => next.clone(),
            Self::Unreachable { .. } => Some(
                "name a running agent with --agent or DEPLOYINATOR_AGENTS; any agent of the fleet will do. If an agent has stopped, its host has the cause: `journalctl -t deployinatord`"
                    .into(),
            ),
            Self::AnswerLost { check_command, can_retry: false, .. } => {
                Some(format!("a retry could apply it twice, so check first: {check_command}"))
            }
            Self::AnswerLost { check_command, can_retry: true, .. } => {
                Some(format!("it is safe to retry, or check the result: {check_command}"))
            }
        }
    }
}

const EXPIRED_HINT: &str = "in a fleet from setup, an admin renews all certificates: `deployinator ca renew`. In \
     other fleets: `deployinator ca host HOST` or `deployinator ca person NAME`";

/// The suggested next step after failed authentication.
pub const AUTHENTICATION_HINT: &str = "authenticate with `--tls FOLDER` or `--tls aws:CLUSTER`; to create the folder: \
     `deployinator ca person NAME`. To join a fleet from setup: `deployinator people join`";

fn list(attempts: &[Attempt]) -> String {
    if attempts.is_empty() {
        return "no address is known".into();
    }
    let failures =
        attempts.iter().map(|attempt| format!("{}: {}", attempt.address, attempt.reason));
    failures.collect::<Vec<_>>().join("; ")
}

/// Whether a failed call should be retried at another agent.
pub(super) enum Disposition {
    /// Another agent may succeed.
    TryNext {
        reason: String,
        no_quorum: bool,
        /// The request may have taken effect despite the error.
        result_unknown: bool,
        next: Option<String>,
    },
    /// The refusal is final.
    Refused { reason: String, exit: Exit, next: Option<String>, code: Option<Box<str>> },
}

/// Classifies a status. An agent's refusals carry an exit code; transport errors do not.
pub(super) fn classify(status: &tonic::Status) -> Disposition {
    let next = refusal::hint_of(status);
    let message = || model::output::sanitize(status.message()).into_owned();
    let reason = || match status.source() {
        Some(source) => root_cause(source),
        None if status.message().is_empty() => status.code().description().to_owned(),
        None => message(),
    };
    match (refusal::exit_of(status), status.code()) {
        // Another agent may accept this caller while the fleet is migrating to TLS.
        (Some(_), Code::Unauthenticated) => Disposition::TryNext {
            reason: message(),
            no_quorum: false,
            result_unknown: false,
            next,
        },
        (Some(Exit::Unavailable), _) => Disposition::TryNext {
            reason: message(),
            no_quorum: true,
            result_unknown: refusal::is_result_unknown(status),
            next,
        },
        (Some(exit), _) => Disposition::Refused {
            reason: message(),
            exit,
            next,
            code: refusal::code_of(status).map(Into::into),
        },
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
            // Only transport errors have a source. Without one, these codes mean that the agent did
            // not run the request.
            let not_done = matches!(status.code(), Code::Unavailable | Code::ResourceExhausted);
            let result_unknown = !not_done || status.source().is_some();
            Disposition::TryNext { reason: reason(), no_quorum: false, result_unknown, next }
        }
        (None, Code::Unimplemented) => {
            let next = Some(
                "the agent does not support this call: upgrade it, or use an older command line"
                    .into(),
            );
            Disposition::Refused { reason: reason(), exit: Exit::Rejected, next, code: None }
        }
        (None, _) => {
            Disposition::Refused { reason: reason(), exit: Exit::Rejected, next, code: None }
        }
    }
}

/// The message of the innermost error. The outer transport errors add no detail.
pub(super) fn root_cause(error: &(dyn Error + 'static)) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    innermost.to_string()
}
