//! The fixed texts that `apply` writes into the replicated state for refusals, bans and similar
//! values.
//!
//! Voters of different releases must store the same bytes, so these texts never change, even where
//! their wording is dated. They duplicate the `Display` messages on purpose, so that those can be
//! reworded without a new fleet level.

use super::{Ambiguity, Ban, Obstacle, Refusal, Rejection, Verdict};
use crate::HostId;

impl Refusal {
    /// The text in a channel's state, and in replies below fleet level 4. `None` if the refusal is
    /// never stored as text.
    pub(super) fn recorded_text(&self) -> Option<String> {
        Some(match self {
            Self::BelowFloor { release, generation, floor, .. } => format!(
                "{release} has schema generation {generation}, but the database needs at least {floor}"
            ),
            Self::NotTolerated { tolerates, host, service, running } => format!(
                "its migration needs schema generation {tolerates} or later, but {host} runs the \
             older {running} of {service}"
            ),
            Self::Quarantined { release, reason } => {
                format!("release {release} is quarantined: {reason}")
            }
            Self::Rejected(rejection) => rejection_text(rejection),
            _ => return None,
        })
    }
}

pub(super) fn backup_failure_text(host: &HostId, reason: &str) -> String {
    format!("before_migrate failed on {host}: {reason}")
}

pub(super) fn ban_text(ban: &Ban) -> String {
    match ban {
        Ban::Person(name) => format!("person {name}"),
        Ban::Host(host) => format!("host {host}"),
        Ban::Key(key) => format!("key {key}"),
    }
}

pub(super) fn verdict_text(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Succeeded => "succeeded",
        Verdict::Failed => "failed",
        Verdict::Retry => "retry",
    }
}

pub(super) fn rejection_text(rejection: &Rejection) -> String {
    match rejection {
        Rejection::Blocked(obstacle) => obstacle_text(obstacle),
        Rejection::TooManyBans { limit } => {
            format!("there are {limit} bans already: lift those of keys that have expired")
        }
        Rejection::KeyHasOwner { key } => format!("the key {key} has another owner"),
        Rejection::KeyNotRenewable { old, new } => {
            format!("the key {old} is no host's, or {new} has another owner")
        }
        Rejection::MalformedSignature { problem } => problem.clone(),
        Rejection::NothingToSign { release } => {
            format!("{release} is in no rollout and has not completed: push it first")
        }
        Rejection::TicketReused { kind } => {
            format!("this {kind} was used before, and counts only once")
        }
        Rejection::HostBelowLevel { host, level } => {
            format!("host {host} supports level {level} only")
        }
        Rejection::SystemBelowLevel => {
            "a host may have to go back to a system with an older agent".into()
        }
        // "Give way to" means that this cluster would be replaced by the other.
        Rejection::ClusterInUse { service, to } => {
            format!("{service} was rolled out in this cluster, which does not give way to {to}")
        }
        Rejection::ServiceReportForSystem => "this applies only to services".into(),
        Rejection::ContractSkipped { generation } => format!(
            "bin/contract of generation {generation} has not run; complete a push or restart \
             of that generation first"
        ),
        Rejection::ContractUnresolved { service, release, state } => format!(
            "the result of bin/contract is \"{state}\"; to run it again: `deployinator \
             migration resolve {release} retry --service {service} --reason WHY`"
        ),
        Rejection::NoContract => "no bin/contract is waiting".into(),
        Rejection::NotStopping { rollout, host } => format!("{rollout} does not stop {host} now"),
        Rejection::MigrationAwaitsVerdict => "the migration must be resolved first".into(),
        Rejection::CannotSwap { host, replaces } => {
            format!("{host} cannot take the turn of {replaces}")
        }
        Rejection::NoMigrationToUndo { service, release } => {
            format!("{service} has no fleet-wide migration of {release} to undo")
        }
        Rejection::MigrationLockHeld { host, service } => {
            format!("{host} has the migration lock of {service}")
        }
        Rejection::MigratesPerHost { service } => format!(
            "[schema], downtime and a shared database need one migration for the fleet, but \
             {service} has migrate.per = \"host\""
        ),
        Rejection::MigrationRunning { service } => format!("a migration of {service} is running"),
        Rejection::NotFrozen => "the fleet is not frozen".into(),
        Rejection::NoGates { service } => format!("{service} has no gates or alarms"),
        Rejection::UnknownGate { service, gate, known } => {
            format!("{service} has no gate or alarm {gate:?}; it has {}", known.join(", "))
        }
        Rejection::UnknownRollout { service, rollout } => {
            format!("{service} has no rollout {rollout}")
        }
        Rejection::RolloutEnded { rollout, phase } => {
            format!("{rollout} is no longer under way: {phase}")
        }
        Rejection::RollbackHasNoGates { rollout } => {
            format!("{rollout} is a rollback, which no gate holds")
        }
        Rejection::NoApprovalGates { service } => format!("no gate of {service} needs approvals"),
        Rejection::UnknownApprovalGate { gate, known } => {
            format!("no gate {gate:?} needs approvals; these do: {}", known.join(", "))
        }
        Rejection::NoApprovalDue { rollout, known } => format!(
            "{rollout} is not waiting for an approval; to approve in advance, name one of \
             its gates: {}",
            known.join(", ")
        ),
        Rejection::AnonymousApproval => {
            "an approval needs an authenticated caller; set up TLS, or set self_approval = \
             true for the gate"
                .into()
        }
        Rejection::SelfApproval { person, rollout } => {
            format!(
                "{person} is the pusher of this release ({rollout}), so another deployer must approve it"
            )
        }
        Rejection::Frozen { by, reason } => format!("{by} has frozen the fleet: {reason}"),
        Rejection::OperatorRequired { action } => {
            format!("the role operator is required to {action}")
        }
        Rejection::InvalidPolicy { setting, problem } => {
            format!("invalid policy: {setting}: {problem}")
        }
        Rejection::ClientDropsGates => {
            "the stored policy has gates or alarms, which this client would drop; upgrade \
             it, or push without a policy"
                .into()
        }
        Rejection::ApprovalsMissing { gate, service } => {
            format!("gate {gate} of {service} lacks approvals")
        }
        Rejection::NotAtStart { rollout } => format!("{rollout} is not at its start gates"),
        Rejection::AlarmNotArmed { alarm, rollout } => {
            format!("alarm {alarm} is not armed for {rollout}")
        }
        Rejection::MigrationNeverStarted { release } => {
            format!("no migration of {release} was ever started")
        }
        // "A word" is an operator's verdict from `migration resolve`.
        Rejection::NothingToResolve { release } => {
            format!("no migration of {release} waits for a word")
        }
        Rejection::LeaveAfterMigration => {
            "new hosts would start the old release on the migrated database; push a fix, or \
             roll back"
                .into()
        }
        Rejection::MigrationUndone { release, service } => format!(
            "the restored database lacks the migration of {release}; use `deployinator abort \
             --leave --service {service}`, then push a release"
        ),
        // "It" is the rollout.
        Rejection::CanContinue => "it can go on".into(),
        Rejection::HostsNotRestored => "not every host came back".into(),
        Rejection::NoHostChanged => "no host has changed".into(),
        Rejection::CannotAdopt => {
            "the canary wave has not soaked, or the host takes part already".into()
        }
        Rejection::MigrationResultUnknown { target, service } => format!(
            "the end of the migration is unknown; say how it ended: `deployinator migration \
             resolve {target} succeeded|failed|retry --service {service} --reason WHY`"
        ),
        Rejection::TargetQuarantined { release, service } => format!(
            "the release is quarantined; `deployinator abort --service {service}` rolls \
             back, or release it first: `deployinator quarantine release {release} --service \
             {service} --reason WHY`"
        ),
        Rejection::NothingToResume => "it is neither paused nor halted".into(),
        Rejection::DuplicateService { service } => format!("{service} is named twice"),
        Rejection::InvalidSchema { tolerates, generation } => {
            format!("[schema] tolerates is {tolerates}, which is above generation {generation}")
        }
        Rejection::ManifestIgnored { rollout } => format!(
            "{rollout} ignored this release's deployinator.toml; change the release so that \
             it gets a new id, and push that"
        ),
        Rejection::NotQuarantined { release } => format!("{release} is not quarantined"),
        Rejection::ReleaseInUse { release, service } => format!(
            "{release} is the current release or is being rolled out; use `deployinator \
             rollback --quarantine --service {service} --reason WHY`"
        ),
        Rejection::NoNewRelease { rollout } => {
            format!("{rollout} deploys no new release; abort it, and then roll back")
        }
        Rejection::NotDeployed { rollout, release } => format!(
            "{rollout} has not deployed {release} to any host; abort it, and then roll back \
             or quarantine the bad release"
        ),
        Rejection::NothingCompleted => "no release has completed yet".into(),
        Rejection::NoHostsLeft => "no host is left in the rollout".into(),
        Rejection::SlotHeldBySystem { host } => {
            format!("a system change holds the slots of {host}; break them with --service @system")
        }
        Rejection::DrainedBelowFloor { host } => format!(
            "{host} would start a release that the database has outgrown; use `deployinator \
             hosts admit {host}`"
        ),
        Rejection::AdmittedBelowFloor { host } => format!(
            "{host} would start a release that the database has outgrown; wait for its \
             agent, or use `deployinator hosts remove {host} --reason WHY`"
        ),
        Rejection::NoSlot { host } => format!("{host} holds no slot"),
        Rejection::NoMigrationLock => "nobody has the migration lock".into(),
        Rejection::DownForMigration => "the service was stopped for a migration".into(),
        Rejection::DrainNotRequested { host } => format!("nobody asked to drain {host}"),
        Rejection::SystemReportForService => "this applies only to @system".into(),
        Rejection::StaleReport => "the report is older than the host's last change".into(),
        Rejection::WrongServiceKind { problem } => problem.clone(),
        Rejection::RollingBack { rollout } => {
            format!("{rollout} is a rollback, which this request may not interrupt")
        }
        Rejection::UnknownRelease { service, release } => {
            format!("{release} is not in the history of {service}")
        }
        Rejection::AllRolledBack { current, releases } => format!(
            "every release that completed before {current} was already rolled back: {}",
            list(releases)
        ),
        Rejection::ReleaseQueued { release, rollout } => {
            format!("{release} has not started: it is queued as {rollout}")
        }
        Rejection::ReplacementStalled { rollout, release } => {
            format!("{rollout} would replace {release}, but is paused or halted")
        }
        Rejection::RollingBackTo { rollout, release } => {
            format!("{rollout} is already rolling back to {release}")
        }
        Rejection::AmbiguousQuarantine(why) => {
            format!("the release to quarantine is ambiguous: {}", ambiguity_text(*why))
        }
        Rejection::RollbackNeedsDowntime { release } => {
            format!(
                "the migration of {release} has not succeeded, and running it may need downtime"
            )
        }
        Rejection::RollbacksDiffer { plans, .. } => {
            format!("these services cannot roll back together: {}", plans.join("; "))
        }
        Rejection::SeparateDatabases { services } => {
            format!(
                "{} cannot roll back together: they are not known to share a database",
                list(services)
            )
        }
        Rejection::Banned { person } => format!("{person} is banned"),
        Rejection::UnknownBackup { service, backup } => format!("{service} has no backup {backup}"),
        Rejection::MigrationNotFailed { release, .. } => {
            format!("the migration of {release} is not recorded as failed")
        }
        Rejection::NotLatestPush { service, release } => {
            format!("{release} is not the latest push to {service}")
        }
        Rejection::UnknownSecret { name } => format!("{name} is not set"),
        Rejection::NoStagedSecrets => "no change of secrets is staged".into(),
        Rejection::NoRollbackForSecrets => {
            "this would start no new rollback that could apply the staged secrets".into()
        }
        Rejection::SkipsQuarantined { service, release } => {
            format!("this would skip {release}, which is quarantined for {service}")
        }
        Rejection::UrgentSystem => "the rollback of a system cannot be urgent".into(),
        Rejection::OtherApplication { service, owner, application } => {
            format!("{service} belongs to the application {owner}, not to {application}")
        }
        Rejection::StillDeclared { service, host } => format!("{host} still declares {service}"),
        Rejection::DataOnSeveralHosts { service, .. } => {
            format!("{service} is on several hosts: keep one, or set data = \"per-host\"")
        }
        Rejection::DataMigratesPerHost { service } => {
            format!("{service} keeps its data on one host, so it cannot migrate per host")
        }
        Rejection::NoDataHost { service } => format!("{service} has no data host"),
        Rejection::DataInUse { service, host } => format!("{host} uses the data of {service}"),
        Rejection::HostLost { host } => format!("{host} was removed as lost"),
        Rejection::NoDiskAhead { .. } => "no such disk is ahead of the log".into(),
        Rejection::RemovalBeforeContract { service } => {
            format!("the contract of {service} has not run")
        }
        Rejection::ServiceRemoved { service } => format!("{service} was removed"),
        Rejection::UrgentPush => "only a rollback can be urgent".into(),
        Rejection::TooManySecrets { service, limit } => {
            format!("{service} would have more than {limit} secrets")
        }
        Rejection::SecretsDuringRollout { service, rollout } => {
            format!("{rollout} of {service} has not ended")
        }
        Rejection::SecretsWhileMixed { service } => {
            format!(
                "the hosts of {service} run different releases, and a restart would change their code"
            )
        }
        Rejection::GrantedToAllHosts { service } => {
            format!("the secrets of {service} are granted to every host that declares it")
        }
        Rejection::SecretIsStaged { service, name } => {
            format!("{service} has a staged change of {name}")
        }
        Rejection::SecretsOutdated { service } => {
            format!(
                "the cluster was recovered without the last changes to the secrets of {service}"
            )
        }
    }
}

fn obstacle_text(obstacle: &Obstacle) -> String {
    match obstacle {
        Obstacle::OldRelease { host, service, release } => {
            format!(
                "{host} may still run {release} of {service}, which the schema change would break"
            )
        }
        Obstacle::BelowFloor { release, generation, floor } => {
            format!(
                "{release} has schema generation {generation}, but the database needs at least {floor}"
            )
        }
        Obstacle::ContractPending { generation, .. } => {
            format!("bin/contract of schema generation {generation} has not succeeded yet")
        }
        Obstacle::NoBackupHost { service } => format!(
            "only hosts of {service} with before_migrate may change the schema, and none of \
             them is available for this release"
        ),
        Obstacle::DiskAhead { service, host } => {
            format!("{host} has a newer state of {service} than the log")
        }
        Obstacle::DataHostLost { host, .. } => format!("the data host {host} is lost"),
        Obstacle::MayBeBroken { release } => format!("a migration may have broken {release}"),
        Obstacle::Probation { service, .. } => format!("{service} has not passed its probation"),
        Obstacle::OtherService { service } => format!("{service} goes first"),
        Obstacle::JobRunning { service, job, host, .. } => {
            format!("the job {job} of {service} is running on {host}")
        }
        Obstacle::JobHostSilent { service, job, host } => {
            format!("{host} is unreachable, and holds the lock of the job {job} of {service}")
        }
        Obstacle::JobsUnreported { service, host } => {
            format!("{host} may be running a job of {service} from before the recovery")
        }
        Obstacle::ContractDue { generation, .. } => format!(
            "bin/contract of schema generation {generation} has never run, and a later \
             generation would skip it"
        ),
        Obstacle::Restored { release } => {
            format!("the restored database lacks a migration that {release} needs")
        }
    }
}

fn ambiguity_text(ambiguity: Ambiguity) -> &'static str {
    match ambiguity {
        Ambiguity::RollingBack => "the service is already rolling back",
        Ambiguity::NotStarted => {
            "a rollout has not reached any host yet, so its release or the running one could \
             be meant"
        }
        Ambiguity::LastPushFailed => {
            "the last push did not complete, so this would quarantine the release before it"
        }
        Ambiguity::NothingLeft => "this rollback leaves no release",
    }
}

fn list<T: ToString>(items: &[T]) -> String {
    if items.is_empty() {
        return "none".into();
    }
    items.iter().map(T::to_string).collect::<Vec<_>>().join(", ")
}
