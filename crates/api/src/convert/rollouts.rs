//! Converts rollouts and their phases. Committed timer progress is internal to the leader, and is
//! not sent.

use model::{
    fleet::{Downtime, Halt, HaltedPhase, Outcome, Rollout, RolloutKind, RolloutPhase},
    system::Reboot,
};

use super::{enums::ToWire, requests::provenance_to_wire, types::failure_to_wire};
use crate::v1;

impl From<Rollout> for v1::Rollout {
    fn from(rollout: Rollout) -> Self {
        let (kind, rollback_of, aborted) = kind_to_wire(rollout.kind);
        let phase = phase_to_wire(&rollout);
        let changes_secrets = rollout.changes_secrets();
        let probation = v1::Probation::of(&rollout);
        let Downtime { requested, stopped, irreversible, .. } = rollout.downtime;
        let parts = rollout.parts.into_iter().map(|(host, part)| v1::Part {
            host: host.into(),
            wave: part.wave,
            state: part.state.to_wire(),
        });
        let release = rollout.target.as_ref().map(|target| &target.id);
        let failures = rollout
            .failures
            .iter()
            .map(|(host, failure)| failure_to_wire(host, release, failure))
            .collect();
        Self {
            id: rollout.id.0,
            service: rollout.service.into(),
            parts: parts.collect(),
            failures,
            target: rollout.target.map(Into::into),
            before: rollout.before.map(Into::into),
            kind,
            rollback_of,
            aborted,
            by: Some(rollout.by.into()),
            phase: Some(phase),
            paused: rollout.paused.map(Into::into),
            waves: rollout.waves,
            wave_soaked: rollout.wave_soaked,
            began_ms: rollout.began.0,
            ended_ms: rollout.ended.map(|ended| ended.0),
            provenance: provenance_to_wire(rollout.provenance),
            reboot: rollout
                .reboot
                .map(|reboot| v1::Reboot { if_needed: reboot == Reboot::IfNeeded }),
            joint: super::convert_all(rollout.joint),
            downtime: (requested || stopped).then_some(v1::Downtime { stopped, irreversible }),
            gates: Vec::new(),
            approvals: super::convert_all(
                rollout
                    .gating
                    .approvals
                    .into_iter()
                    .filter(|approval| !approval.is_revoked)
                    .map(|it| (it.gate, it.by)),
            ),
            overrides: super::convert_all(rollout.gating.opened),
            warnings: rollout.warnings.iter().map(ToString::to_string).collect(),
            changes_secrets,
            probation,
            fired_alarm: rollout.gating.fired,
        }
    }
}

/// Converts a rollout's phase. Newer kinds of halt also get an approximate `why`, because the CLI
/// of 0.1.0 rejects the whole status if a halt has no `why` that it knows.
fn phase_to_wire(rollout: &Rollout) -> v1::RolloutPhase {
    use v1::halt::Why;
    let mut phase = v1::RolloutPhase::from(rollout.phase.clone());
    if let Some(halt) = &mut phase.halt {
        let host = halt.backup_failed.as_ref().map(|failure| failure.host.clone());
        let host = host.or_else(|| rollout.failures.last().map(|(host, _)| host.to_string()));
        halt.why
            .get_or_insert(host.map_or(Why::NotStaged(v1::HostReasons::default()), Why::Failed));
    }
    phase
}

/// Returns the wire fields `kind`, `rollback_of` and `aborted`.
pub(super) fn kind_to_wire(kind: RolloutKind) -> (i32, Option<u64>, bool) {
    let (wire_kind, rollback_of, aborted) = match kind {
        RolloutKind::Push => (v1::RolloutKind::Push, None, false),
        RolloutKind::RollbackOf { rollout, aborted } => {
            (v1::RolloutKind::RollbackOf, Some(rollout.0), aborted)
        }
        RolloutKind::Rollback => (v1::RolloutKind::Rollback, None, false),
        RolloutKind::Restart => (v1::RolloutKind::Restart, None, false),
    };
    (wire_kind.into(), rollback_of, aborted)
}

impl From<RolloutPhase> for v1::RolloutPhase {
    fn from(phase: RolloutPhase) -> Self {
        use v1::RolloutWord as Word;
        let tag = |tag: Word| Self { word: tag.into(), ..Self::default() };
        match phase {
            RolloutPhase::Queued => tag(Word::Queued),
            RolloutPhase::Staging => tag(Word::Staging),
            RolloutPhase::Migrating => tag(Word::Migrating),
            RolloutPhase::Rolling => tag(Word::Rolling),
            RolloutPhase::RollingBack { by } => {
                Self { rolling_back_by: Some(by.0), ..tag(Word::RollingBack) }
            }
            RolloutPhase::Halted { during, why } => {
                let during = match during {
                    HaltedPhase::Staging => Word::Staging,
                    HaltedPhase::Migrating => Word::Migrating,
                    HaltedPhase::Rolling => Word::Rolling,
                };
                Self { halted_during: during.into(), halt: Some(why.into()), ..tag(Word::Halted) }
            }
            RolloutPhase::Ended { outcome } => {
                let exit_code = Some(outcome.exit_code().into());
                let (outcome, superseded_by) = outcome_to_wire(&outcome);
                Self { outcome, superseded_by, exit_code, ..tag(Word::Ended) }
            }
        }
    }
}

/// Returns the wire fields `outcome` and `superseded_by`.
#[must_use]
pub fn outcome_to_wire(outcome: &Outcome) -> (i32, Option<u64>) {
    let wire = match outcome {
        Outcome::Completed => v1::Outcome::Completed,
        Outcome::FailedInMigration => v1::Outcome::FailedInMigration,
        Outcome::Failed => v1::Outcome::Failed,
        Outcome::RolledBack => v1::Outcome::RolledBack,
        Outcome::RollbackFailed => v1::Outcome::RollbackFailed,
        Outcome::Aborted => v1::Outcome::Aborted,
        Outcome::Superseded { by } => return (v1::Outcome::Superseded.into(), Some(by.0)),
    };
    (wire.into(), None)
}

impl From<Halt> for v1::Halt {
    fn from(halt: Halt) -> Self {
        use v1::halt::Why;
        let base = Self { text: halt.to_string(), ..Self::default() };
        let why = match halt {
            Halt::BackupFailed { host, reason } => {
                return Self {
                    backup_failed: Some(v1::HostReason { host: host.into(), reason }),
                    ..base
                };
            }
            Halt::Alarm { alarm } => return Self { alarm: Some(alarm), ..base },
            Halt::NoRevertPath { cause } => return Self { no_way_back: Some(cause), ..base },
            Halt::NotStaged { hosts } => {
                let hosts = hosts
                    .into_iter()
                    .map(|(host, reason)| v1::HostReason { host: host.into(), reason });
                Why::NotStaged(v1::HostReasons { hosts: hosts.collect() })
            }
            Halt::MigrationUnknown { host } => Why::MigrationUnknown(host.into()),
            Halt::WrongSystem { host, reason } => {
                return Self {
                    wrong_system: Some(v1::HostReason { host: host.into(), reason }),
                    ..base
                };
            }
            Halt::Trial { host, reason } => {
                return Self { trial: Some(v1::HostReason { host: host.into(), reason }), ..base };
            }
            Halt::Failed { host } => Why::Failed(host.into()),
            Halt::Setback { host, times, reason } => {
                Why::SetBack(v1::SetBack { host: host.into(), times, reason })
            }
        };
        Self { why: Some(why), ..base }
    }
}
