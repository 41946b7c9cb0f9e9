//! Holds: the reasons why the planner waits. `status` prints them verbatim.
//!
//! Guarantee (P10): every wait has a deadline and a reason.
//!
//! Limits:
//! - In a blue-green update, an overdue drain of the other side is reported, but not cut short.
//! - Below fleet level 5, a rollout can wait for a stuck host that was stopped. See "The history"
//!   in `docs/architecture/databases.md`.

mod database;
mod gates;
mod remedies;
mod system;

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

pub use self::{gates::GateWait, system::SystemWait};
use crate::{
    HostId, ReleaseId, RolloutId, ServiceName,
    fleet::{
        Fleet, Halt, MissingSecrets, Obstacle, PhaseKind, Recovery, Rollout, Service, Task, View,
        stored_reason::StoredReason,
    },
    time::WallTime,
};

/// A reason why a service is waiting.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Hold {
    pub service: ServiceName,
    /// `None` for work outside a rollout.
    pub rollout: Option<RolloutId>,
    /// Whether `abort` is safe: the rollout is active, is not a rollback, and can be reverted.
    #[serde(default)]
    pub abortable: bool,
    /// Whether `restart` would give a stuck or failed host another try.
    #[serde(default)]
    pub restartable: bool,
    /// Whether neither a deadline nor work in progress will clear the hold. Set by
    /// [`plan`](super::plan), because it depends on the fleet's state.
    #[serde(default)]
    pub needs_person: bool,
    pub why: HoldReason,
}

impl Hold {
    /// The other service whose rollout or contract this hold waits for.
    #[must_use]
    pub fn blocking_service(&self) -> Option<&ServiceName> {
        match &self.why {
            HoldReason::Blocked {
                obstacle:
                    Obstacle::OtherService { service }
                    | Obstacle::OldRelease { service, .. }
                    | Obstacle::ContractPending { service, .. },
            } => Some(service).filter(|other| **other != self.service),
            _ => None,
        }
    }

    /// Creates a hold for the service, or for one of its rollouts.
    pub(crate) fn new(view: &View<'_>, rollout: Option<&Rollout>, why: HoldReason) -> Self {
        let service = view.name;
        let state = view.service;
        let migrates =
            |host: &HostId| state.migration_lock().is_some_and(|lock| lock.host == *host);
        let why = match why {
            // The migration lock is force-released with a different command than a slot.
            HoldReason::HostSilent { host, holds_slot: true } if migrates(&host) => {
                HoldReason::MigratorSilent { host }
            }
            HoldReason::Blocked { obstacle: Obstacle::MayBeBroken { .. } }
                if state.active().is_none()
                    && let Some((owner, release, host)) = view.unsettled_task() =>
            {
                HoldReason::MigrationUnknown {
                    host: host.clone(),
                    release: release.clone(),
                    partner: (owner != service).then(|| owner.clone()),
                }
            }
            HoldReason::Blocked {
                obstacle:
                    obstacle @ (Obstacle::BelowFloor { .. }
                    | Obstacle::MayBeBroken { .. }
                    | Obstacle::Restored { .. }),
            } => HoldReason::SchemaMismatch { obstacle, recovery: view.recovery().into() },
            why => why,
        };
        let is_active = |rollout: &Rollout| state.active_id() == Some(rollout.id);
        let abortable = rollout.is_some_and(|rollout| {
            is_active(rollout) && !rollout.is_protected() && !view.lacks_revert_path(rollout)
        });
        Self {
            service: service.clone(),
            rollout: rollout.map(|rollout| rollout.id),
            abortable,
            restartable: matches!(
                why,
                HoldReason::HostStuck { .. } | HoldReason::HostFailed { .. }
            ) && view.may_restart(),
            needs_person: false,
            why,
        }
    }

    /// Creates the hold for a halted rollout of this service.
    #[must_use]
    pub fn for_halt(fleet: &Fleet, state: &Service, rollout: &Rollout, halt: &Halt) -> Self {
        let view = fleet.view(&rollout.service, state);
        let target = rollout.target.as_ref().map(|target| &target.id);
        let why = match (halt, target) {
            (Halt::MigrationUnknown { host }, Some(release)) => HoldReason::MigrationUnknown {
                host: host.clone(),
                release: release.clone(),
                partner: None,
            },
            _ if view.lacks_revert_path(rollout) => HoldReason::NoRevertPath {
                reason: halt.to_string(),
                recovery: view.recovery().into(),
            },
            _ => {
                let quarantined = target.filter(|target| state.quarantine().contains_key(*target));
                let mut reason = halt.to_string();
                if let Halt::Setback { times: 1, reason: failure, .. } = halt {
                    reason += &format!(". {}", rollout.stop_first_advice(failure));
                }
                HoldReason::Halted {
                    reason,
                    quarantined: quarantined.cloned(),
                    may_retry: view.retryable_migration(rollout).is_some(),
                }
            }
        };
        Self::new(&view, Some(rollout), why)
    }
}

/// The cause of a hold.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "why")]
pub enum HoldReason {
    /// A gate, an alarm or a freeze.
    Gate { wait: GateWait },
    /// A system change is blocked, or blocks this service.
    System { wait: SystemWait },
    /// The database, or another service, is not ready.
    Blocked { obstacle: Obstacle },
    /// A host runs the backup or the contract.
    RunningTask { host: HostId, task: Task },
    /// The contract or its backup has failed, or its result is unknown.
    ContractFailed { release: ReleaseId, reason: String },
    /// Halted after a migration that may have broken the previous release.
    #[serde(rename = "no_way_back")]
    NoRevertPath { reason: String, recovery: Box<Recovery> },
    /// The release is too old or too new for the database.
    #[serde(rename = "misfit")]
    SchemaMismatch { obstacle: Obstacle, recovery: Box<Recovery> },
    /// The service was stopped during the rollout, for a restore.
    Stopped { by: String },
    /// A host has saved changes that the log lacks.
    DiskAhead {
        host: HostId,
        /// The last completed release, according to the host.
        on_disk: Option<ReleaseId>,
        in_log: Option<ReleaseId>,
        differences: String,
        changed_at: WallTime,
        /// The log has begun a rollout since then, or has quarantined the host's release.
        has_log_moved_on: bool,
    },
    /// A new leader does not know yet which hosts are silent.
    LeaderLearning,
    /// The host is fetching the release.
    Staging {
        host: HostId,
        /// The last fetch error.
        #[serde(rename = "trouble")]
        error: Option<String>,
    },
    /// The host has the release, and requires more signatures for it.
    Unsigned {
        host: HostId,
        release: ReleaseId,
        /// The host's description of the signatures so far.
        signed: String,
    },
    /// The host lacks the secrets that the release runs with.
    Secrets { host: HostId, missing: MissingSecrets },
    /// The host runs `bin/migrate`.
    Migrating { host: HostId },
    /// A migration's result is unknown.
    MigrationUnknown {
        /// The host that started the migration.
        host: HostId,
        release: ReleaseId,
        /// The service that takes the verdict, if it is not the waiting one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        partner: Option<ServiceName>,
    },
    /// A joiner's own migration failed.
    MigrationFailed { host: HostId, release: ReleaseId },
    /// The host's change is in progress.
    Changing { host: HostId, phase: PhaseKind },
    /// An earlier release still drains on the host's other port.
    Retiring { host: HostId, release: ReleaseId },
    /// All slots are taken.
    NoFreeSlot {
        limit: u32,
        /// The hosts that hold a slot, with their phases.
        holders: Vec<(HostId, PhaseKind)>,
        /// The holders that an operator has drained. They keep their slots until they are
        /// admitted.
        drained: Vec<HostId>,
    },
    /// `max_unavailable` is reached (P1).
    BudgetSpent {
        /// The unavailable hosts, with the reasons.
        out: Vec<(HostId, String)>,
        /// The resolved `max_unavailable`.
        limit: u32,
    },
    /// The host is silent, so it counts as unavailable.
    HostSilent { host: HostId, holds_slot: bool },
    /// The host is silent, and has the migration lock.
    MigratorSilent { host: HostId },
    /// The host failed to revert, and keeps its slot.
    HostStuck { host: HostId, reason: String },
    /// The release has already failed on this host, and is not retried there.
    HostFailed { host: HostId, reason: String },
    /// The host abandoned a change for a reason other than the release, and will retry after a
    /// backoff.
    RetryLater { host: HostId, reason: String },
    /// The wave must stay in service for `wave_soak`.
    WaveSoak { wave: u32 },
    /// An operator has paused the rollout.
    Paused { by: String },
    /// Stopped until an operator decides.
    Halted {
        reason: String,
        /// The target release, if its quarantine must be lifted before the rollout can resume.
        quarantined: Option<ReleaseId>,
        /// The release's migration has failed, and can be retried.
        #[serde(default)]
        may_retry: bool,
    },
    /// Another rollout must end first.
    Queued { behind: RolloutId },
    /// The hosts' configurations of the service differ.
    ConfigurationDiffers {
        key: String,
        /// Each host's value.
        values: Vec<(HostId, String)>,
    },
    /// No hosts are left in the rollout.
    NoHosts,
}

impl HoldReason {
    /// A short, stable name, as accepted by `deployinator explain`.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::LeaderLearning => "leader_learning",
            Self::Staging { .. } => "staging",
            Self::Unsigned { .. } => "unsigned",
            Self::Secrets { .. } => "secrets_missing",
            Self::Migrating { .. } | Self::RunningTask { .. } => "migrating",
            Self::MigrationUnknown { .. } => "migration_unknown",
            Self::MigrationFailed { .. } => "migration_failed",
            Self::Changing { .. } => "changing",
            Self::Retiring { .. } => "retiring",
            Self::NoFreeSlot { .. } => "no_free_slot",
            Self::BudgetSpent { .. } => "budget_spent",
            Self::HostSilent { .. } | Self::MigratorSilent { .. } => "host_silent",
            Self::HostStuck { .. } => "host_stuck",
            Self::HostFailed { .. } => "host_failed",
            Self::RetryLater { .. } => "retry_later",
            Self::WaveSoak { .. } => "wave_soak",
            Self::Paused { .. } => "paused",
            Self::Halted { .. } | Self::NoRevertPath { .. } => "halted",
            Self::Blocked { obstacle } | Self::SchemaMismatch { obstacle, .. } => obstacle.name(),
            Self::Stopped { .. } => "service_stopped",
            Self::ContractFailed { .. } => "contract_failed",
            Self::Queued { .. } => "queued",
            Self::ConfigurationDiffers { .. } => "configuration_differs",
            Self::NoHosts => "no_hosts",
            Self::DiskAhead { .. } => "disk_ahead",
            Self::System { wait } => wait.name(),
            Self::Gate { wait } => wait.name(),
        }
    }

    /// The host that the hold refers to, if any.
    #[must_use]
    pub fn host(&self) -> Option<&HostId> {
        match self {
            Self::Staging { host, .. }
            | Self::Unsigned { host, .. }
            | Self::DiskAhead { host, .. }
            | Self::Secrets { host, .. }
            | Self::Migrating { host }
            | Self::RunningTask { host, .. }
            | Self::Blocked {
                obstacle:
                    Obstacle::OldRelease { host, .. }
                    | Obstacle::DataHostLost { host, .. }
                    | Obstacle::JobRunning { host, .. }
                    | Obstacle::JobHostSilent { host, .. }
                    | Obstacle::JobsUnreported { host, .. },
            }
            | Self::MigrationUnknown { host, .. }
            | Self::MigrationFailed { host, .. }
            | Self::Changing { host, .. }
            | Self::Retiring { host, .. }
            | Self::HostSilent { host, .. }
            | Self::MigratorSilent { host }
            | Self::HostStuck { host, .. }
            | Self::HostFailed { host, .. }
            | Self::RetryLater { host, .. } => Some(host),
            Self::System { wait } => wait.host(),
            _ => None,
        }
    }
}

impl fmt::Display for HoldReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LeaderLearning => f.write_str("the new leader is collecting status reports"),
            Self::Staging { host, error: None } => write!(f, "{host} is fetching the release"),
            Self::Staging { host, error: Some(error) } if StoredReason(error).lacks_program() => {
                write!(f, "{host} cannot run the release: {error}")
            }
            Self::Staging { host, error: Some(error) } => {
                write!(f, "{host} cannot fetch the release: {error}")
            }
            Self::Unsigned { host, signed, .. } => {
                write!(f, "{host} needs more signatures: {signed}")
            }
            Self::Secrets { host, missing } => write!(f, "{host} {missing}"),
            Self::Migrating { host } => write!(f, "{host} is running the migration"),
            Self::MigrationUnknown { host, release, .. } => {
                write!(f, "the result of the migration of {release} on {host} is unknown")
            }
            Self::MigrationFailed { host, release } => {
                write!(f, "the migration of {release} failed on {host}")
            }
            Self::Changing { host, phase: PhaseKind::Granted } => {
                write!(f, "{host} has its turn, but has not started")
            }
            Self::Changing { host, phase } => write!(f, "{host} is {}", phase.label()),
            Self::Retiring { host, release } => write!(f, "{release} is still draining on {host}"),
            Self::NoFreeSlot { limit, holders, .. } => {
                let taken = holders.len();
                let holders = holders.iter().map(|(host, phase)| match phase {
                    PhaseKind::Granted => format!("{host} (about to begin)"),
                    _ => format!("{host} ({})", phase.label()),
                });
                let holders = holders.collect::<Vec<_>>().join(", ");
                write!(f, "no more hosts may update at once ({taken} of {limit}): {holders}")
            }
            Self::BudgetSpent { out, limit } => {
                let out = out
                    .iter()
                    .map(|(host, why)| format!("{host}: {why}"))
                    .collect::<Vec<_>>()
                    .join("; ");
                write!(f, "max_unavailable ({limit}) is reached; out of service: {out}")
            }
            Self::HostSilent { host, holds_slot: true } => {
                write!(f, "{host} is unreachable and holds an upgrade lock")
            }
            Self::HostSilent { host, holds_slot: false } => {
                write!(f, "{host} is unreachable, and counts as out of service")
            }
            Self::MigratorSilent { host } => {
                write!(f, "{host} is unreachable and holds the migration lock")
            }
            Self::HostStuck { host, reason } => {
                write!(f, "{host} failed to roll back, and keeps its upgrade lock: {reason}")
            }
            Self::HostFailed { host, reason } => {
                write!(f, "the release already failed on {host}: {reason}")
            }
            Self::RetryLater { host, reason } => {
                write!(f, "{host} abandoned its update, and will retry: {reason}")
            }
            Self::WaveSoak { wave } => write!(f, "wave {} is soaking", wave.saturating_add(1)),
            Self::DiskAhead { host, on_disk, in_log, differences, has_log_moved_on, .. } => {
                write!(f, "{host} has changes that the cluster's log lacks ({differences})")?;
                if on_disk != in_log {
                    let [on_disk, in_log] = [on_disk, in_log]
                        .map(|id| id.as_ref().map_or("no release", ReleaseId::as_str));
                    write!(f, ": it has {on_disk}, and the log has {in_log}")?;
                }
                if differences.contains("data host") {
                    f.write_str(". Either choice keeps that data host; later writes on another host stay in its folders")?;
                }
                if *has_log_moved_on {
                    f.write_str(
                        ". The log has later rollouts or quarantines, which the host lacks",
                    )?;
                }
                Ok(())
            }
            Self::Paused { by } => write!(f, "paused by {by}"),
            Self::Blocked { obstacle } | Self::SchemaMismatch { obstacle, .. } => obstacle.fmt(f),
            Self::Stopped { by } => write!(f, "{by} has stopped the service"),
            Self::System { wait } => wait.fmt(f),
            Self::Gate { wait } => wait.fmt(f),
            Self::RunningTask { host, task } => write!(f, "{host} is running {task}"),
            Self::ContractFailed { release, reason } => {
                write!(f, "bin/contract of {release} is recorded as {reason}")
            }
            Self::Halted { reason, .. } | Self::NoRevertPath { reason, .. } => {
                write!(f, "halted: {reason}")
            }
            Self::Queued { behind } => write!(f, "queued behind {behind}"),
            Self::ConfigurationDiffers { key, values } => {
                let values = values
                    .iter()
                    .map(|(host, value)| format!("{host} has {value}"))
                    .collect::<Vec<_>>()
                    .join(", ");
                write!(f, "the hosts' configurations differ in {key}: {values}")
            }
            Self::NoHosts => f.write_str("no hosts are left in the rollout"),
        }
    }
}

/// A hold with its timing, as measured by the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimedHold {
    pub hold: Hold,
    /// The time since this leader first saw the hold.
    pub lasted: Duration,
    /// The time until the hold expires, if it has a deadline.
    pub ends_in: Option<Duration>,
}
