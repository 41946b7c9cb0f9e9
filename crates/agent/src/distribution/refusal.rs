//! Converts a release store's error to a gRPC status.

use api::{Exit, refusal};
use ports::{fault::Chain, store::ResolveSourceError};
use tonic::{Code, Status};

/// The pushed source could not be resolved to a release.
pub(crate) fn not_a_release(error: &ResolveSourceError) -> Status {
    let text = Chain(error).to_string();
    match error {
        // The source may still be a valid release, and another agent's store may be able to read
        // it.
        ResolveSourceError::Fault(_) => refusal::status(
            Code::Unavailable,
            Exit::Unavailable,
            text,
            Some(
                "nothing was changed: push again, or use another agent with --agent; this agent may have a disk problem, or be unable to reach the release",
            ),
        ),
        ResolveSourceError::Invalid { next, .. } => {
            refusal::status(Code::InvalidArgument, Exit::Rejected, text, Some(next))
        }
    }
}

#[cfg(test)]
mod tests {
    use ports::fault::{Fault, FaultKind};

    use super::*;

    #[test]
    fn a_store_fault_is_retryable_and_not_a_rejection() {
        let fault = ResolveSourceError::Fault(Fault::new(
            FaultKind::Transient,
            "read /srv/releases/42",
            "input/output error",
        ));
        let status = not_a_release(&fault);
        assert_eq!(
            (status.code(), refusal::exit_of(&status)),
            (Code::Unavailable, Some(Exit::Unavailable))
        );
        assert!(status.message().contains("input/output error"), "{}", status.message());
        assert!(refusal::hint_of(&status).unwrap().contains("push again"));
        assert!(!refusal::is_result_unknown(&status), "nothing was proposed");
    }
}
