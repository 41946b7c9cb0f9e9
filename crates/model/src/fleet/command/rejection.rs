//! The specific rules that a command can break. Each variant's name is a stable code of the API.
//!
//! The messages may be reworded. Where `apply` stores a rejection as text, it uses
//! `fleet/stored_text.rs`.

use serde::{Deserialize, Serialize};

use crate::{
    ApplicationName, ClusterId, HostId, ReleaseId, RolloutId, ServiceName, advice::RemoveHost,
    fleet::Obstacle, key::KeyId,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Rejection {
    #[error(transparent)]
    Blocked(Obstacle),
    #[error("there are {limit} bans already: lift those of keys that have expired")]
    TooManyBans { limit: usize },
    #[error("the key {key} has another owner")]
    KeyHasOwner { key: KeyId },
    #[error("the key {old} is no host's, or {new} has another owner")]
    KeyNotRenewable { old: KeyId, new: KeyId },
    #[error("{problem}")]
    MalformedSignature { problem: String },
    #[error("{release} is in no rollout and has not completed: push it first")]
    NothingToSign { release: ReleaseId },
    #[error("this {kind} was used before, and counts only once")]
    TicketReused { kind: String },
    #[error("host {host} supports level {level} only")]
    HostBelowLevel { host: HostId, level: u32 },
    #[error("a host may have to go back to a system with an older agent")]
    SystemBelowLevel,
    /// This cluster has had a rollout, so the restored cluster `to` cannot replace it.
    #[error("{service} was rolled out in this cluster, which does not give way to {to}")]
    ClusterInUse { service: ServiceName, to: ClusterId },
    #[error("this applies only to services")]
    ServiceReportForSystem,
    #[error(
        "bin/contract of generation {generation} has not run; complete a push or restart of that generation first"
    )]
    ContractSkipped { generation: u32 },
    #[error(
        "the result of bin/contract is \"{state}\"; to run it again: `deployinator migration resolve {release} retry --service {service} --reason WHY`"
    )]
    ContractUnresolved { service: ServiceName, release: ReleaseId, state: String },
    #[error("no bin/contract is waiting")]
    NoContract,
    #[error("{rollout} does not stop {host} now")]
    NotStopping { rollout: RolloutId, host: HostId },
    #[error("the migration must be resolved first")]
    MigrationAwaitsVerdict,
    #[error("{host} cannot take the turn of {replaces}")]
    CannotSwap { host: HostId, replaces: HostId },
    #[error("{service} has no fleet-wide migration of {release} to undo")]
    NoMigrationToUndo { service: ServiceName, release: ReleaseId },
    #[error("{host} has the migration lock of {service}")]
    MigrationLockHeld { host: HostId, service: ServiceName },
    #[error(
        "{service} needs migrate.per = \"fleet\", because it uses [schema] or downtime, or shares its database with another service"
    )]
    MigratesPerHost { service: ServiceName },
    #[error("a migration of {service} is running")]
    MigrationRunning { service: ServiceName },
    #[error("the fleet is not frozen")]
    NotFrozen,
    #[error("{service} has no gates or alarms")]
    NoGates { service: ServiceName },
    #[error("{service} has no gate or alarm {gate:?}; it has {}", known.join(", "))]
    UnknownGate { service: ServiceName, gate: String, known: Vec<String> },
    #[error("{service} has no rollout {rollout}")]
    UnknownRollout { service: ServiceName, rollout: RolloutId },
    #[error("{rollout} is no longer under way: {phase}")]
    RolloutEnded { rollout: RolloutId, phase: String },
    #[error("{rollout} is a rollback, which no gate holds")]
    RollbackHasNoGates { rollout: RolloutId },
    #[error("no gate of {service} needs approvals")]
    NoApprovalGates { service: ServiceName },
    #[error("no gate {gate:?} needs approvals; these do: {}", known.join(", "))]
    UnknownApprovalGate { gate: String, known: Vec<String> },
    #[error("{rollout} is not waiting for an approval; to approve in advance, name one of its gates: {}", known.join(", "))]
    NoApprovalDue { rollout: RolloutId, known: Vec<String> },
    #[error(
        "an approval needs an authenticated caller; set up TLS, or set self_approval = true for the gate"
    )]
    AnonymousApproval,
    #[error(
        "{person} is the pusher of this release ({rollout}), so another deployer must approve it"
    )]
    SelfApproval { person: String, rollout: RolloutId },
    #[error("{by} has frozen the fleet: {reason}")]
    Frozen { by: String, reason: String },
    #[error("the role operator is required to {action}")]
    OperatorRequired { action: String },
    #[error("invalid policy: {setting}: {problem}")]
    InvalidPolicy { setting: String, problem: String },
    #[error(
        "the stored policy has gates or alarms, which this client would drop; upgrade it, or push without a policy"
    )]
    ClientDropsGates,
    #[error("gate {gate} of {service} lacks approvals")]
    ApprovalsMissing { gate: String, service: ServiceName },
    #[error("{rollout} is not at its start gates")]
    NotAtStart { rollout: RolloutId },
    #[error("alarm {alarm} is not armed for {rollout}")]
    AlarmNotArmed { alarm: String, rollout: RolloutId },
    #[error("no migration of {release} was ever started")]
    MigrationNeverStarted { release: ReleaseId },
    /// No migration of the release is waiting for an operator's verdict.
    #[error("no migration of {release} waits for a word")]
    NothingToResolve { release: ReleaseId },
    #[error(
        "new hosts would start the old release on the migrated database; push a fix, or roll back"
    )]
    LeaveAfterMigration,
    #[error(
        "the restored database lacks the migration of {release}; use `deployinator abort --leave --service {service}`, then push a release"
    )]
    MigrationUndone { release: ReleaseId, service: ServiceName },
    /// The planner asked to give up a rollout that can still make progress.
    #[error("it can go on")]
    CanContinue,
    #[error("not every host came back")]
    HostsNotRestored,
    #[error("no host has changed")]
    NoHostChanged,
    #[error("the canary wave has not soaked, or the host takes part already")]
    CannotAdopt,
    #[error(
        "the end of the migration is unknown; say how it ended: `deployinator migration resolve {target} succeeded|failed|retry --service {service} --reason WHY`"
    )]
    MigrationResultUnknown { target: String, service: ServiceName },
    #[error(
        "the release is quarantined; `deployinator abort --service {service}` rolls back, or release it first: `deployinator quarantine release {release} --service {service} --reason WHY`"
    )]
    TargetQuarantined { release: ReleaseId, service: ServiceName },
    #[error("it is neither paused nor halted")]
    NothingToResume,
    #[error("{service} is named twice")]
    DuplicateService { service: ServiceName },
    #[error("[schema] tolerates is {tolerates}, which is above generation {generation}")]
    InvalidSchema { tolerates: u32, generation: u32 },
    #[error(
        "{rollout} ignored this release's deployinator.toml; change the release so that it gets a new id, and push that"
    )]
    ManifestIgnored { rollout: RolloutId },
    #[error("{release} is not quarantined")]
    NotQuarantined { release: ReleaseId },
    #[error("{release} is the current release or is being rolled out")]
    ReleaseInUse { release: ReleaseId, service: ServiceName },
    #[error("{rollout} deploys no new release; abort it, and then roll back")]
    NoNewRelease { rollout: RolloutId },
    #[error(
        "{rollout} has not deployed {release} to any host; abort it, and then roll back or quarantine the bad release"
    )]
    NotDeployed { rollout: RolloutId, release: ReleaseId },
    #[error("no release has completed yet")]
    NothingCompleted,
    #[error("no host is left in the rollout")]
    NoHostsLeft,
    #[error("a system change holds the slots of {host}; break them with --service @system")]
    SlotHeldBySystem { host: HostId },
    #[error(
        "{host} would start a release that the database has outgrown; use `deployinator hosts admit {host}`"
    )]
    DrainedBelowFloor { host: HostId },
    #[error(
        "{host} would start a release that the database has outgrown; wait for its agent, or use `{}`",
        RemoveHost(host.as_str())
    )]
    AdmittedBelowFloor { host: HostId },
    #[error("{host} holds no slot")]
    NoSlot { host: HostId },
    #[error("nobody has the migration lock")]
    NoMigrationLock,
    #[error("the service was stopped for a migration")]
    DownForMigration,
    #[error("nobody asked to drain {host}")]
    DrainNotRequested { host: HostId },
    #[error("this applies only to @system")]
    SystemReportForService,
    #[error("the report is older than the host's last change")]
    StaleReport,
    #[error("{problem}")]
    WrongServiceKind { problem: String },

    // These arise only from fleet level 4 on.
    #[error("{rollout} is a rollback, which this request may not interrupt")]
    RollingBack { rollout: RolloutId },
    #[error("{release} is not in the history of {service}")]
    UnknownRelease { service: ServiceName, release: ReleaseId },
    #[error(
        "every release that completed before {current} was already rolled back: {}",
        super::reply::list(releases)
    )]
    AllRolledBack { current: ReleaseId, releases: Vec<ReleaseId> },
    #[error("{release} has not started: it is queued as {rollout}")]
    ReleaseQueued { release: ReleaseId, rollout: RolloutId },
    #[error("{rollout} would replace {release}, but is paused or halted")]
    ReplacementStalled { rollout: RolloutId, release: ReleaseId },
    #[error("{rollout} is already rolling back to {release}")]
    RollingBackTo { rollout: RolloutId, release: ReleaseId },
    #[error("the release to quarantine is ambiguous: {0}")]
    AmbiguousQuarantine(crate::fleet::Ambiguity),
    #[error("the migration of {release} has not succeeded, and running it may need downtime")]
    RollbackNeedsDowntime { release: ReleaseId },
    #[error("these services cannot roll back together: {}", plans.join("; "))]
    RollbacksDiffer { services: Vec<ServiceName>, plans: Vec<String> },
    #[error(
        "{} cannot roll back together: they are not known to share a database",
        super::reply::list(services)
    )]
    SeparateDatabases { services: Vec<ServiceName> },
    #[error("{person} is banned")]
    Banned { person: String },
    #[error("{service} has no backup {backup}")]
    UnknownBackup { service: ServiceName, backup: crate::Revision },
    #[error("the migration of {release} is not recorded as failed")]
    MigrationNotFailed { service: ServiceName, release: ReleaseId },
    #[error("{release} is not the latest push to {service}")]
    NotLatestPush { service: ServiceName, release: ReleaseId },
    #[error("{name} is not set")]
    UnknownSecret { name: String },
    #[error("no change of secrets is staged")]
    NoStagedSecrets,
    #[error("this would start no new rollback that could apply the staged secrets")]
    NoRollbackForSecrets,
    #[error("this would skip {release}, which is quarantined for {service}")]
    SkipsQuarantined { service: ServiceName, release: ReleaseId },
    #[error(
        "a system must soak before it becomes the boot default, so its rollback cannot be urgent"
    )]
    UrgentSystem,
    #[error("this would be a push, and only a rollback can be urgent")]
    UrgentPush,
    #[error("{service} is still in the configuration of {host}")]
    StillDeclared { service: ServiceName, host: HostId },
    #[error(
        "the services that share a database with {service} need its bin/contract, which has not run"
    )]
    RemovalBeforeContract { service: ServiceName },
    #[error("{service} was removed")]
    ServiceRemoved { service: ServiceName },
    #[error("{service} belongs to the application {owner}, not to {application}")]
    OtherApplication { service: ServiceName, owner: ApplicationName, application: ApplicationName },
    #[error("{service} would have more than {limit} secrets")]
    TooManySecrets { service: ServiceName, limit: usize },
    #[error("{rollout} of {service} has not ended")]
    SecretsDuringRollout { service: ServiceName, rollout: RolloutId },
    #[error("the hosts of {service} run different releases, and a restart would change their code")]
    SecretsWhileMixed { service: ServiceName },
    #[error("the secrets of {service} are granted to every host that declares it")]
    GrantedToAllHosts { service: ServiceName },
    #[error("{service} has a staged change of {name}")]
    SecretIsStaged { service: ServiceName, name: String },
    #[error("the cluster was recovered without the last changes to the secrets of {service}")]
    SecretsOutdated { service: ServiceName },
    #[error("no disk{} is ahead of the log", host.as_ref().map(|host| format!(" of {host}")).unwrap_or_default())]
    NoDiskAhead { host: Option<HostId> },
    #[error("this release keeps the data of {service} on one host, but {service} is on {}", crate::secrets::list(hosts.iter().map(HostId::as_str)))]
    DataOnSeveralHosts { service: ServiceName, hosts: Vec<HostId> },
    #[error(
        "this release keeps the data of {service} on one host, but the policy migrates each host"
    )]
    DataMigratesPerHost { service: ServiceName },
    #[error("{service} has no data host: each of its hosts has its own folders")]
    NoDataHost { service: ServiceName },
    #[error("{host} has the data of {service}, and may have changed it since the copy was made")]
    DataInUse { service: ServiceName, host: HostId },
    #[error("{host} was removed as lost")]
    HostLost { host: HostId },
}

impl Rejection {
    /// Whether the caller lacks a right, as opposed to the request not fitting the state.
    pub(super) fn is_denial(&self) -> bool {
        matches!(
            self,
            Self::KeyHasOwner { .. }
                | Self::KeyNotRenewable { .. }
                | Self::TicketReused { .. }
                | Self::AnonymousApproval
                | Self::SelfApproval { .. }
                | Self::OperatorRequired { .. }
                | Self::Banned { .. }
        )
    }
}
