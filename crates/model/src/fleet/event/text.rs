//! The text of each event. It is written when the event is read and never stored, so its wording
//! may change.

use std::fmt;

use crate::{
    HostId, ReleaseId,
    advice::RemoveHost,
    fleet::{
        Availability, ChangeOutcome, EventKind, Evidence, HostService, MigrationState, Operator,
        Outcome, RolloutKind, RolloutPhase,
    },
};

/// A human-readable sentence, without the host and the service.
impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RolloutBegan { release, why, by } => {
                let release = release.as_ref().map_or("no release", ReleaseId::as_str);
                match why {
                    RolloutKind::Push => write!(f, "push of {release}")?,
                    RolloutKind::RollbackOf { rollout, aborted: false } => {
                        write!(f, "rollback of {rollout} to {release}")?;
                    }
                    RolloutKind::RollbackOf { rollout, aborted: true } => {
                        write!(f, "{rollout} aborted, rolling back to {release}")?;
                    }
                    RolloutKind::Rollback => write!(f, "rollback to {release}")?,
                    RolloutKind::Restart => write!(f, "restart of {release}")?,
                }
                write_by(f, by)
            }
            Self::RolloutPhaseChanged { phase: RolloutPhase::Halted { why, .. } } => {
                write!(f, "halted: {why}")
            }
            Self::RolloutPhaseChanged { phase: RolloutPhase::RollingBack { by } } => {
                write!(f, "rolling back with {by}")
            }
            Self::RolloutPhaseChanged { phase } => write!(f, "{phase}"),
            Self::RolloutEnded { outcome: Outcome::Superseded { by } } => write!(f, "superseded by {by}"),
            Self::RolloutEnded { outcome } => f.write_str(outcome.label()),
            Self::DataRestore { restore } => write!(f, "{restore}"),
            Self::HangRestart { seconds } => write!(f, "restarting: no answer for {seconds}s (restart_if_hung)"),
            Self::Probation { state } => write!(f, "{state}"),
            Self::Paused { by } => f.write_str("paused").and_then(|()| write_by(f, by)),
            Self::Resumed { by } => f.write_str("resumed").and_then(|()| write_by(f, by)),
            Self::WaveStarted { wave, hosts } => {
                let hosts = hosts.iter().map(HostId::as_str).collect::<Vec<_>>().join(", ");
                write!(f, "wave {}: {hosts}", wave.saturating_add(1))
            }
            Self::WaveSoaked { wave } => write!(f, "wave {} has soaked", wave.saturating_add(1)),
            Self::Staged { release } => write!(f, "staged {release}"),
            Self::NotStaged { release, reason } => write!(f, "could not stage {release}: {reason}"),
            // The stored reason keeps the wording of 0.1.0.
            Self::Dropped { reason } if reason == "silent until the staging deadline" => {
                f.write_str("dropped from the rollout: unreachable until the staging deadline")
            }
            Self::Dropped { reason } => write!(f, "dropped from the rollout: {reason}"),
            Self::Floor { generation } => {
                write!(f, "the database needs schema version {generation} or later")
            }
            Self::Task { task, release, state } => match state {
                MigrationState::Failed { reason, .. } | MigrationState::Unknown { reason, .. } => {
                    write!(f, "{task} for {release} {state}: {reason}")
                }
                MigrationState::Running { started: false, .. } => {
                    write!(f, "{task} for {release} is about to start")
                }
                MigrationState::Never => write!(f, "{task} for {release} will be retried"),
                _ => write!(f, "{task} for {release} {state}"),
            },
            Self::Migration { release, state } => match state {
                MigrationState::Failed { reason, .. } | MigrationState::Unknown { reason, .. } => {
                    write!(f, "migration of {release} {state}: {reason}")
                }
                MigrationState::Running { started: false, .. } => {
                    write!(f, "migration of {release} is about to start")
                }
                _ => write!(f, "migration of {release} {state}"),
            },
            // The event does not say whether the change is an update, a restart or a drain.
            Self::Granted { to: Some(to), .. } => write!(f, "cleared to proceed with {to}"),
            Self::Granted { to: None, .. } => f.write_str("cleared to proceed"),
            Self::HostPhaseChanged { from, to, reason } => {
                write!(f, "{} → {}", from.label(), to.label())?;
                reason.iter().try_for_each(|reason| write!(f, ": {reason}"))
            }
            Self::Retiring { release } => write!(f, "{release} is draining on the other port"),
            Self::Retired { release } => write!(f, "{release} has drained and is stopped"),
            Self::StopsFirst => f.write_str(
                "the blue-green update did not go through, so this rollout now stops the old release first",
            ),
            Self::HostFailed { release, failure } => {
                let release = release.as_ref().map_or("the service", ReleaseId::as_str);
                write!(f, "{release} failed while {}: {}", failure.phase, failure.reason)
            }
            Self::HostSettled { release: None, end: ChangeOutcome::Changed | ChangeOutcome::Reverted } => {
                f.write_str("stopped")
            }
            Self::HostSettled { release, end } => {
                let release = release.as_ref().map_or("no release", ReleaseId::as_str);
                match end {
                    ChangeOutcome::Changed => write!(f, "done, serving {release}"),
                    ChangeOutcome::Reverted => write!(f, "rolled back to {release}"),
                    ChangeOutcome::Abandoned { reason } => {
                        write!(f, "update abandoned, still serving {release}: {reason}")
                    }
                    ChangeOutcome::Parked => f.write_str("drained for maintenance"),
                }
            }
            Self::Availability { availability, reason, .. } => match availability {
                // The host's reason says "healthy", even of a process that is only between two
                // crashes.
                Availability::In => f.write_str("in service"),
                Availability::Out => write!(f, "out of service: {reason}"),
                Availability::Unknown if reason == HostService::SILENT_REASON => f.write_str("unreachable"),
                Availability::Unknown => write!(f, "state unknown: {reason}"),
            },
            Self::AlarmFired { alarm } => write!(f, "alarm {alarm} fired"),
            Self::Quarantined { release, reason } => write!(f, "{release} quarantined: {reason}"),
            Self::QuarantineReleased { release, by } => {
                write!(f, "quarantine of {release} lifted").and_then(|()| write_by(f, by))
            }
            Self::LockBroken { lock, by } => {
                // The stored name ends with the lock's fence.
                let lock = lock.split_once(" (fence ").map_or(lock.as_str(), |(name, _)| name);
                write!(f, "{lock} force-released").and_then(|()| write_by(f, by))
            }
            Self::OperatorAction { action, by } => f.write_str(action).and_then(|()| write_by(f, by)),
            Self::Enrolled => f.write_str("enrolled"),
            Self::Departed { evidence: Evidence::Terminated } => {
                f.write_str("terminated, according to the inventory")
            }
            Self::Departed { evidence: Evidence::Removed(by) } => {
                f.write_str("removed").and_then(|()| write_by(f, by))
            }
            Self::Rebuilt { from, last, by } => {
                write!(f, "cluster rebuilt from {from} as of revision {last}").and_then(|()| write_by(f, by))
            }
            Self::ChannelRefused { channel, reason } => {
                write!(f, "release from channel {channel} not pushed: {reason}")
            }
            Self::SecondKey { key } => write!(
                f,
                "a second key was refused, {key}: another program may be using the host's AWS \
                 credentials. If the host lost its state directory, let it rejoin: `{}`",
 RemoveHost::ANY
            ),
            Self::LevelRaised { level } => write!(f, "fleet level raised to {level}"),
        }
    }
}

fn write_by(f: &mut fmt::Formatter<'_>, by: &Operator) -> fmt::Result {
    let name = by.attribution();
    if !name.is_empty() {
        write!(f, ", by {name}")?;
    }
    if !by.reason.is_empty() {
        write!(f, ": {}", by.reason)?;
    }
    Ok(())
}
