//! What the ports report, in the host machine's words.

use model::host::{Denied, FaultKind, FaultSeen, Miss, Process};
use ports::{Fault, fault::Chain, prober::ProbeFailure, supervisor::SupervisorError};

pub(super) fn fault(fault: &Fault) -> FaultSeen {
    FaultSeen { kind: fault.kind, text: Chain(fault).to_string() }
}

/// Whether the process has said that it is ready, or that it has not. It may have said so to nobody: then it is not known.
pub(super) fn readiness(process: &Process, masked: impl Fn(&str) -> String) -> Result<(), Miss> {
    let Process::Running { ready, status, unheard, .. } = process else {
        return Err(Miss::Service("it does not run".to_owned()));
    };
    if *ready {
        return Ok(());
    }
    let said = status.as_ref().map_or(String::new(), |status| format!(" (STATUS: {})", masked(status)));
    if *unheard {
        let text = "the service has not said READY=1 since its keeper was replaced, and what it said just before that nobody heard";
        return Err(Miss::Unasked(format!("{text}{said}")));
    }
    Err(Miss::Service(format!("the service has not said READY=1 yet{said}")))
}

pub(super) fn miss(failure: ProbeFailure, mask: &crate::masking::Mask) -> Miss {
    match failure {
        ProbeFailure::Failed(words) => Miss::Service(mask.excerpt(&words)),
        ProbeFailure::NotRun(words) => Miss::Unasked(words),
    }
}

pub(super) fn denied(error: &SupervisorError) -> Denied {
    match error {
        SupervisorError::Stale { newest, .. } => Denied::Stale { newest: *newest },
        SupervisorError::Occupied { .. } => Denied::Occupied { text: Chain(error).to_string() },
        SupervisorError::Exec { .. } => Denied::Exec { text: Chain(error).to_string() },
        SupervisorError::Fault(inner) => Denied::Fault(fault(inner)),
    }
}

pub(super) fn supervisor_fault(error: &SupervisorError) -> FaultSeen {
    match error {
        SupervisorError::Fault(inner) => fault(inner),
        other => FaultSeen { kind: FaultKind::Transient, text: Chain(other).to_string() },
    }
}
