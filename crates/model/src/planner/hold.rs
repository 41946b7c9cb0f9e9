//! Why the planner waits. `status` prints these word for word.

mod ends;
mod gates;
mod system;

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

pub use self::{gates::GateWait, system::SystemWait};
use crate::{
    HostId, ReleaseId, RolloutId, ServiceName,
    fleet::{Halt, Obstacle, PhaseKind, Rollout, Service, Task},
};

/// One wait of one service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Hold {
    /// The service.
    pub service: ServiceName,
    /// The rollout that waits; none for what is outside of rollouts.
    pub rollout: Option<RolloutId>,
    /// Whether `abort` is about that rollout: it is the one under way, and no roll back.
    #[serde(default)]
    pub abortable: bool,
    /// Whether no deadline and no work in progress will end it. [`plan`](super::plan) sets it, as it depends on the fleet.
    #[serde(default)]
    pub needs_person: bool,
    /// Why.
    pub why: Why,
}

impl Hold {
    /// A wait of the service, or of this rollout of it.
    #[must_use]
    pub fn of(service: &ServiceName, known: &Service, rollout: Option<&Rollout>, why: Why) -> Self {
        let migrates = |host: &HostId| known.migration_lock.as_ref().is_some_and(|lock| lock.host == *host);
        let why = match why {
            // That lock is no slot, and is broken by another command.
            Why::HostSilent { host, holds_slot: true } if migrates(&host) => Why::MigratorSilent { host },
            why => why,
        };
        let under_way = |rollout: &Rollout| known.active == Some(rollout.id);
        let abortable = rollout.is_some_and(|rollout| under_way(rollout) && !rollout.is_rollback());
        Self {
            service: service.clone(),
            rollout: rollout.map(|rollout| rollout.id),
            abortable,
            needs_person: false,
            why,
        }
    }

    /// Why a rollout that is halted for this reason waits.
    #[must_use]
    pub fn of_halt(service: &ServiceName, known: &Service, rollout: &Rollout, halt: &Halt) -> Self {
        let target = rollout.target.as_ref().map(|target| &target.id);
        let why = match (halt, target) {
            (Halt::MigrationUnknown { host }, Some(release)) => {
                Why::MigrationUnknown { host: host.clone(), release: release.clone() }
            }
            (Halt::NoWayBack { .. } | Halt::Failed { .. }, _) if !known.may_undo(rollout) => {
                let generation =
                    rollout.before.as_ref().filter(|it| !known.allows(it)).map(|it| it.generation());
                let backup = if generation.is_some() {
                    &known.database.floor.backup
                } else {
                    &known.database.last_backup
                };
                Why::NoWayBack { reason: halt.to_string(), generation, backup: backup.clone() }
            }
            _ => {
                let quarantined = target.filter(|target| known.quarantine.contains_key(*target));
                Why::Halted { reason: halt.to_string(), quarantined: quarantined.cloned() }
            }
        };
        Self::of(service, known, Some(rollout), why)
    }
}

/// Why the planner waits.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "why")]
pub enum Why {
    /// A gate, an alarm or a freeze.
    Gate {
        /// The cause.
        wait: GateWait,
    },
    /// A system change waits, or is waited for.
    System {
        /// The cause.
        wait: SystemWait,
    },
    /// The database, or another service, is not ready.
    Blocked {
        /// The cause.
        obstacle: Obstacle,
    },
    /// A host runs the backup or the contract.
    RunningTask {
        /// The host.
        host: HostId,
        /// The program.
        task: Task,
    },
    /// The contract or its backup has failed, or its result is unknown.
    ContractFailed {
        /// The release.
        release: ReleaseId,
        /// The result.
        reason: String,
    },
    /// Halted after a migration that the previous release may not survive.
    NoWayBack {
        /// The halt.
        reason: String,
        /// The previous release's generation, if it is below the floor.
        generation: Option<u32>,
        /// The backup from before the migration.
        backup: Option<String>,
    },
    /// A new leader does not know yet who is silent.
    LeaderLearning,
    /// The host fetches the release.
    Staging {
        /// The host.
        host: HostId,
        /// What went wrong last.
        trouble: Option<String>,
    },
    /// The host has the release, and requires more signatures for it.
    Unsigned {
        /// The host.
        host: HostId,
        /// The release.
        release: ReleaseId,
        /// How many have signed and who, in the host's words.
        signed: String,
    },
    /// The host runs `bin/migrate`.
    Migrating {
        /// The host.
        host: HostId,
    },
    /// Nobody saw the end of a migration.
    MigrationUnknown {
        /// Where it was started.
        host: HostId,
        /// The release.
        release: ReleaseId,
    },
    /// A joiner's own migration failed.
    MigrationFailed {
        /// The host.
        host: HostId,
        /// The release.
        release: ReleaseId,
    },
    /// The host is in the middle of its change.
    Changing {
        /// The host.
        host: HostId,
        /// How far it is.
        phase: PhaseKind,
    },
    /// An earlier release still drains on the host's other port.
    Retiring {
        /// The host.
        host: HostId,
        /// That release.
        release: ReleaseId,
    },
    /// All slots are taken.
    NoFreeSlot {
        /// How many there are.
        limit: u32,
        /// Who has them, and how far each is.
        holders: Vec<(HostId, PhaseKind)>,
        /// Those of them that an operator has drained: they keep theirs until they are admitted.
        drained: Vec<HostId>,
    },
    /// P1: as many hosts are out as may be.
    BudgetSpent {
        /// Who is out, with the reason.
        out: Vec<(HostId, String)>,
        /// How many may be.
        limit: u32,
    },
    /// The host is silent; unknown counts as out.
    HostSilent {
        /// The host.
        host: HostId,
        /// Whether it has a slot.
        holds_slot: bool,
    },
    /// The host is silent, and has the migration lock.
    MigratorSilent {
        /// The host.
        host: HostId,
    },
    /// The host could not go back; it keeps its slot.
    HostStuck {
        /// The host.
        host: HostId,
        /// Why.
        reason: String,
    },
    /// The release failed on this host before, so it is not tried there again.
    HostFailed {
        /// The host.
        host: HostId,
        /// How.
        reason: String,
    },
    /// The host gave a change up for reasons outside of the release, and is asked again later.
    RetryLater {
        /// The host.
        host: HostId,
        /// Why.
        reason: String,
    },
    /// The wave must stay in service for a while.
    WaveSoak {
        /// Its number.
        wave: u32,
    },
    /// An operator asked to wait.
    Paused {
        /// Who.
        by: String,
    },
    /// Stopped until an operator decides.
    Halted {
        /// Why.
        reason: String,
        /// The release, when it is quarantined: it has to be released before it can go on.
        quarantined: Option<ReleaseId>,
    },
    /// Another rollout must end first.
    Queued {
        /// That one.
        behind: RolloutId,
    },
    /// The hosts' configurations of the service differ.
    ConfigurationDiffers {
        /// The key.
        key: String,
        /// Each host's value.
        values: Vec<(HostId, String)>,
    },
    /// None of the hosts that were there at the push is left.
    NoHosts,
}

impl Why {
    /// A short, stable name: `deployinator explain` takes it.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::LeaderLearning => "leader_learning",
            Self::Staging { .. } => "staging",
            Self::Unsigned { .. } => "unsigned",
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
            Self::Halted { .. } | Self::NoWayBack { .. } => "halted",
            Self::Blocked { obstacle } => obstacle.name(),
            Self::ContractFailed { .. } => "contract_failed",
            Self::Queued { .. } => "queued",
            Self::ConfigurationDiffers { .. } => "configuration_differs",
            Self::NoHosts => "no_hosts",
            Self::System { wait } => wait.name(),
            Self::Gate { wait } => wait.name(),
        }
    }

    /// The host it names, if it names one.
    #[must_use]
    pub fn host(&self) -> Option<&HostId> {
        match self {
            Self::Staging { host, .. }
            | Self::Unsigned { host, .. }
            | Self::Migrating { host }
            | Self::RunningTask { host, .. }
            | Self::Blocked { obstacle: Obstacle::OldRelease { host, .. } }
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

impl fmt::Display for Why {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LeaderLearning => f.write_str("the new leader is collecting status reports"),
            Self::Staging { host, trouble: None } => write!(f, "{host} is fetching the release"),
            Self::Staging { host, trouble: Some(trouble) } => {
                write!(f, "{host} cannot fetch the release: {trouble}")
            }
            Self::Unsigned { host, signed, .. } => write!(f, "{host} needs more signatures: {signed}"),
            Self::Migrating { host } => write!(f, "{host} is running bin/migrate"),
            Self::MigrationUnknown { host, release } => {
                write!(f, "the result of the migration of {release} on {host} is unknown")
            }
            Self::MigrationFailed { host, release } => {
                write!(f, "the migration of {release} failed on {host}")
            }
            Self::Changing { host, phase: PhaseKind::Granted } => {
                write!(f, "{host} has a slot, but has not started")
            }
            Self::Changing { host, phase } => write!(f, "{host} is {}", phase.label()),
            Self::Retiring { host, release } => write!(f, "{release} is still draining on {host}"),
            Self::NoFreeSlot { limit, holders, .. } => {
                let taken = holders.len();
                let holders = holders.iter().map(|(host, phase)| format!("{host} ({})", phase.label()));
                let holders = holders.collect::<Vec<_>>().join(", ");
                write!(f, "no free slot ({taken} of {limit} held): {holders}")
            }
            Self::BudgetSpent { out, limit } => {
                let out =
                    out.iter().map(|(host, why)| format!("{host}: {why}")).collect::<Vec<_>>().join("; ");
                write!(f, "max_unavailable ({limit}) is reached; out of service: {out}")
            }
            Self::HostSilent { host, holds_slot: true } => write!(f, "{host} is silent and holds a slot"),
            Self::HostSilent { host, holds_slot: false } => {
                write!(f, "{host} is silent, and counts as out of service")
            }
            Self::MigratorSilent { host } => write!(f, "{host} is silent and holds the migration lock"),
            Self::HostStuck { host, reason } => {
                write!(f, "{host} failed to roll back, and keeps its slot: {reason}")
            }
            Self::HostFailed { host, reason } => write!(f, "the release already failed on {host}: {reason}"),
            Self::RetryLater { host, reason } => {
                write!(f, "{host} abandoned its update, and will retry: {reason}")
            }
            Self::WaveSoak { wave } => write!(f, "wave {wave} is soaking"),
            Self::Paused { by } => write!(f, "paused by {by}"),
            Self::Blocked { obstacle } => obstacle.fmt(f),
            Self::System { wait } => wait.fmt(f),
            Self::Gate { wait } => wait.fmt(f),
            Self::RunningTask { host, task } => write!(f, "{host} is running {task}"),
            Self::ContractFailed { release, reason } => {
                write!(f, "bin/contract of {release} is recorded as {reason}")
            }
            Self::Halted { reason, .. } | Self::NoWayBack { reason, .. } => write!(f, "halted: {reason}"),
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

/// A hold with what the leader knows of its time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimedHold {
    /// The hold.
    pub hold: Hold,
    /// How long it has lasted.
    pub lasted: Duration,
    /// When it ends by itself, if it does.
    pub ends_in: Option<Duration>,
}
