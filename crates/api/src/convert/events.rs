//! Converts events. A client that does not know an event's `detail` can still show its `kind`,
//! `text` and `tail`.
//!
//! The released API keeps some older names: `Moved` is a phase change, `Asked` is an operator's
//! action, and `SettledWord` is the outcome of a host's change.

use model::fleet::{ChangeOutcome, Event, EventKind, Evidence, MigrationState, Task};

use super::{
    enums::ToWire,
    rollouts::{kind_to_wire, outcome_to_wire},
    types::failure_to_wire,
};
use crate::v1::{self, event::Detail};

impl From<&Event> for v1::Event {
    fn from(event: &Event) -> Self {
        Self {
            cursor: Some(v1::Cursor { revision: event.revision.0, index: event.index }),
            at_ms: event.at.0,
            service: event.service.clone().map(Into::into),
            rollout: event.rollout.map(|rollout| rollout.0),
            host: event.host.clone().map(Into::into),
            kind: event.kind.name().to_owned(),
            text: super::system::event_text(event).unwrap_or_else(|| event.kind.to_string()),
            tail: event.kind.tail().to_owned(),
            detail: detail_to_wire(event),
        }
    }
}

fn detail_to_wire(event: &Event) -> Option<Detail> {
    let id = |release: Option<model::ReleaseId>| release.map(String::from);
    Some(match event.kind.clone() {
        EventKind::RolloutBegan { release, why, by } => {
            let (kind, rollback_of, aborted) = kind_to_wire(why);
            let by = Some(by.into());
            Detail::RolloutBegan(v1::RolloutBegan {
                release: id(release),
                kind,
                rollback_of,
                aborted,
                by,
            })
        }
        EventKind::RolloutPhaseChanged { phase } => Detail::RolloutMoved(phase.into()),
        EventKind::RolloutEnded { outcome } => {
            let (outcome, superseded_by) = outcome_to_wire(&outcome);
            Detail::RolloutEnded(v1::RolloutEnded { outcome, superseded_by })
        }
        EventKind::Paused { by } => Detail::Paused(by.into()),
        EventKind::Resumed { by } => Detail::Resumed(by.into()),
        EventKind::WaveStarted { wave, hosts } => {
            Detail::WaveStarted(v1::WaveStarted { wave, hosts: super::convert_all(hosts) })
        }
        EventKind::WaveSoaked { wave } => Detail::WaveSoaked(wave),
        EventKind::Staged { release } => Detail::Staged(release.into()),
        EventKind::NotStaged { release, reason } => {
            Detail::NotStaged(v1::ReleaseReason { release: release.into(), reason })
        }
        EventKind::Retiring { release } => Detail::Retiring(release.into()),
        EventKind::Retired { release } => Detail::Retired(release.into()),
        EventKind::Dropped { reason } => Detail::Dropped(reason),
        EventKind::Migration { release, state } => {
            Detail::Migration(migration_to_wire(release, state))
        }
        EventKind::Task { task: Task::Contract, release, state } => {
            Detail::Contract(migration_to_wire(release, state))
        }
        EventKind::Task { release, state, .. } => Detail::Backup(migration_to_wire(release, state)),
        EventKind::Floor { generation } => Detail::Floor(generation),
        EventKind::Granted { fence, to } => {
            Detail::Granted(v1::Granted { fence: Some(fence.into()), to: id(to) })
        }
        EventKind::HostPhaseChanged { from, to, reason } => {
            Detail::HostMoved(v1::HostMoved { from: from.to_wire(), to: to.to_wire(), reason })
        }
        EventKind::HostFailed { release, failure } => {
            Detail::HostFailed(failure_to_wire(event.host.as_ref()?, release.as_ref(), &failure))
        }
        EventKind::HostSettled { release, end } => {
            Detail::HostSettled(settled_to_wire(id(release), end))
        }
        EventKind::Availability { availability, reason, tail } => {
            Detail::Availability(v1::AvailabilityChanged {
                availability: availability.to_wire(),
                reason,
                tail: tail.to_string(),
            })
        }
        EventKind::Quarantined { release, reason } => {
            Detail::Quarantined(v1::ReleaseReason { release: release.into(), reason })
        }
        EventKind::QuarantineReleased { release, by } => {
            Detail::QuarantineReleased(v1::ReleaseBy {
                release: release.into(),
                by: Some(by.into()),
            })
        }
        EventKind::LockBroken { lock, by } => {
            Detail::LockBroken(v1::LockBroken { lock, by: Some(by.into()) })
        }
        EventKind::OperatorAction { action, by } => {
            Detail::Asked(v1::Asked { what: action, by: Some(by.into()) })
        }
        EventKind::Enrolled
        | EventKind::DataRestore { .. }
        | EventKind::HangRestart { .. }
        | EventKind::Probation { .. }
        | EventKind::StopsFirst
        | EventKind::SecondKey { .. } => return None,
        EventKind::Departed { evidence } => Detail::Departed(v1::Departed {
            removed_by: match evidence {
                Evidence::Terminated => None,
                Evidence::Removed(by) => Some(by.into()),
            },
        }),
        EventKind::Rebuilt { from, last, by } => {
            Detail::Rebuilt(v1::Rebuilt { from: from.into(), last: last.0, by: Some(by.into()) })
        }
        EventKind::ChannelRefused { channel, reason } => {
            Detail::ChannelRefused(v1::ChannelRefused { channel, reason })
        }
        EventKind::AlarmFired { alarm } => Detail::AlarmFired(alarm),
        EventKind::LevelRaised { level } => Detail::LevelRaised(level),
    })
}

fn migration_to_wire(release: model::ReleaseId, state: MigrationState) -> v1::MigrationMoved {
    v1::MigrationMoved { release: release.into(), state: Some(state.into()) }
}

fn settled_to_wire(release: Option<String>, end: ChangeOutcome) -> v1::HostSettled {
    let (outcome, reason) = match end {
        ChangeOutcome::Changed => (v1::SettledWord::Changed, String::new()),
        ChangeOutcome::Reverted => (v1::SettledWord::Reverted, String::new()),
        ChangeOutcome::Abandoned { reason } => (v1::SettledWord::Abandoned, reason),
        ChangeOutcome::Parked => (v1::SettledWord::Parked, String::new()),
    };
    v1::HostSettled { release, end: outcome.into(), reason }
}
