//! Rewords the events of `@system` where the text for a service would be misleading.

use model::{
    ReleaseId,
    fleet::{ChangeOutcome, Event, EventKind, PhaseKind, RolloutKind},
};

use crate::v1::HostPhase;

impl HostPhase {
    /// The name of this phase in a system change, if it differs from the name used for services.
    #[must_use]
    pub fn system_label(self) -> Option<&'static str> {
        match self {
            Self::Starting => Some("switching"),
            Self::Probing => Some("confirming"),
            _ => None,
        }
    }
}

fn label(phase: PhaseKind) -> &'static str {
    HostPhase::from(phase).system_label().unwrap_or(phase.label())
}

pub(super) fn event_text(event: &Event) -> Option<String> {
    event.service.as_ref().filter(|service| service.is_system())?;
    let reworded = |from, to| event.kind.to_string().replacen(from, to, 1);
    Some(match &event.kind {
        EventKind::RolloutBegan { why: RolloutKind::Restart, .. } => {
            reworded("restart of no release", "reboot")
        }
        EventKind::RolloutBegan { release: None, .. } => {
            reworded("no release", "the original system")
        }
        EventKind::HostPhaseChanged { from, to, reason } => {
            let reason = reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
            format!("{} → {}{reason}", label(*from), label(*to))
        }
        EventKind::HostFailed { release, failure } => {
            let release = release.as_ref().map_or("the system", ReleaseId::as_str);
            format!("{release} failed while {}: {}", label(failure.phase), failure.reason)
        }
        EventKind::HostSettled { release, end } => {
            let release = release.as_ref().map_or("its original system", ReleaseId::as_str);
            match end {
                ChangeOutcome::Changed => format!("done, running {release}"),
                ChangeOutcome::Reverted => format!("rolled back to {release}"),
                ChangeOutcome::Abandoned { reason } => {
                    format!("change abandoned, still running {release}: {reason}")
                }
                ChangeOutcome::Parked => return None,
            }
        }
        _ => return None,
    })
}
