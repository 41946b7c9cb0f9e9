//! Decides whether a failed proposal may still have been accepted.

use std::{error::Error, io};

use tls::ConnectError;
use tonic::{Code, Status};

/// Metadata key of an error for a proposal that was accepted but is not known to be committed.
pub(crate) const ACCEPTED_KEY: &str = "deployinator-taken";

/// Whether the request may have taken effect despite `status`. It has not if the agent rejected it
/// or no connection was made.
pub(crate) fn may_be_accepted(status: &Status) -> bool {
    if status.metadata().contains_key(ACCEPTED_KEY) {
        return true;
    }
    let rejected = matches!(
        status.code(),
        Code::FailedPrecondition
            | Code::InvalidArgument
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::Unimplemented
    );
    // A status sent by an agent has no source; a transport error has one.
    let unavailable = status.code() == Code::Unavailable && status.source().is_none();
    !rejected && !unavailable && !was_never_connected(status)
}

fn was_never_connected(status: &Status) -> bool {
    let mut cause = status.source();
    while let Some(error) = cause {
        // No request is sent if the TLS handshake fails.
        if error.is::<ConnectError>() {
            return true;
        }
        let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
        if let Some(
            io::ErrorKind::ConnectionRefused
            | io::ErrorKind::HostUnreachable
            | io::ErrorKind::NetworkUnreachable,
        ) = kind
        {
            return true;
        }
        cause = error.source();
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_undecided_proposal_may_have_been_applied() {
        assert!(!may_be_accepted(&Status::failed_precondition("this agent does not lead")));
        assert!(!may_be_accepted(&Status::unavailable("this agent is in no cluster yet")));
        let mut undecided = Status::failed_precondition("not seen committed");
        undecided.metadata_mut().insert(ACCEPTED_KEY, "1".parse().unwrap());
        assert!(may_be_accepted(&undecided));
    }

    #[test]
    fn request_may_be_applied_unless_connect_failed() {
        let status_of = |kind: io::ErrorKind| Status::from_error(Box::new(io::Error::from(kind)));
        assert!(!may_be_accepted(&status_of(io::ErrorKind::ConnectionRefused)));
        assert!(!may_be_accepted(&Status::from_error(Box::new(ConnectError::Plaintext))));
        assert!(may_be_accepted(&status_of(io::ErrorKind::ConnectionReset)));
        assert!(may_be_accepted(&Status::deadline_exceeded("no answer in time")));
    }
}
