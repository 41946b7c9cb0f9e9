//! Converts the results of the ports to the host machine's types.

use model::host::{Denied, FaultKind, ObservedFault, ProbeError, Process};
use ports::{Fault, fault::Chain, prober::ProbeFailure, supervisor::SupervisorError};

const MAX_REASON_CHARS: usize = 500;

pub(super) fn fault(fault: &Fault) -> ObservedFault {
    ObservedFault { kind: fault.kind, text: Chain(fault).to_string() }
}

/// Whether the process has reported that it is ready. If the notification may have been lost, the
/// result is unknown rather than a failure.
pub(super) fn readiness(
    process: &Process,
    masked: impl Fn(&str) -> String,
) -> Result<(), ProbeError> {
    let Process::Running { ready, status, readiness_unknown: may_have_missed_ready, .. } = process
    else {
        return Err(ProbeError::Service("the service is not running".to_owned()));
    };
    if *ready {
        return Ok(());
    }
    let suffix =
        status.as_ref().map_or(String::new(), |status| format!(" (STATUS: {})", masked(status)));
    if *may_have_missed_ready {
        let text = "the service has not sent READY=1 since its supervisor was replaced, and an earlier notification may have been lost";
        return Err(ProbeError::NotRun(format!("{text}{suffix}")));
    }
    Err(ProbeError::Service(format!("the service has not sent READY=1 yet{suffix}")))
}

/// Returns `None` if the probe has passed after all.
pub(super) fn probe_error(
    failure: ProbeFailure,
    mask: &crate::masking::Mask,
) -> Option<ProbeError> {
    let printable = |message: &str| {
        mask.excerpt(message)
            .chars()
            .filter(|letter| !letter.is_control())
            .take(MAX_REASON_CHARS)
            .collect()
    };
    Some(match failure {
        ProbeFailure::TurnedAway(..) => return None,
        ProbeFailure::Failed(message) => ProbeError::Service(printable(&message)),
        ProbeFailure::TimedOut(message) => ProbeError::TimedOut(printable(&message)),
        ProbeFailure::PartlyTimedOut(message) => ProbeError::PartlyTimedOut(printable(&message)),
        ProbeFailure::ServerError(message) => ProbeError::ServerError(printable(&message)),
        ProbeFailure::Rejected(message) => ProbeError::Rejected(printable(&message)),
        ProbeFailure::Unreachable(message) => ProbeError::Unreachable(printable(&message)),
        ProbeFailure::NotRun(message) => ProbeError::NotRun(printable(&message)),
    })
}

pub(super) fn denied(error: &SupervisorError) -> Denied {
    match error {
        SupervisorError::Stale { newest, .. } => Denied::Stale { newest: *newest },
        SupervisorError::Occupied { .. } => Denied::Occupied { text: Chain(error).to_string() },
        SupervisorError::Exec { .. } => Denied::Exec { text: Chain(error).to_string() },
        SupervisorError::Fault(inner) => Denied::Fault(fault(inner)),
    }
}

pub(super) fn supervisor_fault(error: &SupervisorError) -> ObservedFault {
    match error {
        SupervisorError::Fault(inner) => fault(inner),
        other => ObservedFault { kind: FaultKind::Transient, text: Chain(other).to_string() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_output_is_shortened_and_loses_control_characters() {
        let failure = ProbeFailure::Failed("\x1bx".repeat(1000));
        assert_eq!(
            probe_error(failure, &crate::masking::Mask::default()),
            Some(ProbeError::Service("x".repeat(MAX_REASON_CHARS)))
        );
    }
}
