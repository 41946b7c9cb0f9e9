//! The labels of all counted cases, as the coverage report prints them. `unmet` refers to cases by
//! these labels.

use model::{
    fleet::{
        Halt, HaltedPhase, Mutation, Obstacle, Outcome, PhaseKind, Refusal, Report, Request,
        RolloutPhase, Step, Task,
    },
    host::Effect,
    planner::HoldReason,
};

use super::{EXCEPTIONS, labels};
use crate::scenario::{DISRUPTIONS, ITEMS};

/// A category of counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Group {
    /// Entries of the log.
    Command,
    /// Requests of operators and CI.
    Request,
    /// Reports of hosts.
    Report,
    /// Planner steps that were applied.
    Step,
    Refusal,
    /// Rollout phases.
    Rollout,
    Halt,
    Outcome,
    /// Phases of a host's change.
    Phase,
    Hold,
    /// Effects of host machines.
    Effect,
    /// Operator actions and faults.
    Item,
    /// Faults during a change or migration.
    Disruption,
    /// Elections.
    Consensus,
    /// The events of `--systems`.
    System,
    /// The events of `--gates`.
    Gate,
    /// The events of `--advice`.
    Advice,
    /// The events of `--cron`.
    Job,
    /// The events of `--recoveries`.
    Recovery,
    /// The events of `--data`.
    Data,
    /// The events of `--probation`.
    Probation,
    /// Events of `--gates` that need not occur: a short run may miss them, and some exist only in
    /// the service simulation or only in the system simulation.
    Rare,
    /// Cases that an invariant accepts by exception. They are counted, but need not occur.
    Exception,
}

impl Group {
    #[must_use]
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::Request => "request",
            Self::Report => "report",
            Self::Step => "step",
            Self::Refusal => "refusal",
            Self::Rollout => "rollout",
            Self::Halt => "halt",
            Self::Outcome => "outcome",
            Self::Phase => "phase",
            Self::Hold => "hold",
            Self::Effect => "effect",
            Self::Item => "item",
            Self::Disruption => "disruption",
            Self::Consensus => "consensus",
            Self::System => "system",
            Self::Gate => "gate",
            Self::Advice => "advice",
            Self::Job => "job",
            Self::Recovery => "recovery",
            Self::Data => "data",
            Self::Probation => "probation",
            Self::Rare => "gate (rare)",
            Self::Exception => "exception",
        }
    }
}

labels! {
    pub(crate) fn command_label(Mutation), COMMANDS:
    Mutation::Enrol(_) => "enrol",
    Mutation::Depart { .. } => "depart",
    Mutation::MarkSilent { .. } => "silent",
    Mutation::Report { .. } => "report",
    Mutation::Plan { .. } => "plan",
    Mutation::Job { .. } => "job",
    Mutation::Request { .. } => "ask",
    Mutation::DrainHost { .. } => "drain host",
    Mutation::LogReverted { .. } => "log reverted",
    Mutation::SetOrigin { .. } => "set origin",
    Mutation::SetLost { .. } => "set lost",
    Mutation::ParkHost { .. } => "park host",
    Mutation::RaiseLevel { .. } => "raise level",
    Mutation::MarkReplaced { .. } => "give way",
    Mutation::Choose { .. } => "choose",
    Mutation::Key(_) => "key",
    Mutation::Outbox(_) => "outbox",
    Mutation::RequireTls { .. } => "require tls",
    Mutation::Ban { .. } => "ban",
    Mutation::LiftBan { .. } => "lift ban",
    Mutation::Freeze { .. } | Mutation::Thaw { .. } => "gates",
}

labels! {
    pub(crate) fn request_label(Request), REQUESTS:
    Request::Push { options, .. } if !options.also.is_empty() => "joint push",
    Request::Push { .. } => "push",
    Request::Follow(_) => "follow",
    Request::Reboot(_) => "reboot",
    Request::AllowLevel => "allow level",
    Request::Rollback | Request::Revert(_) => "rollback",
    Request::Restart => "restart",
    Request::Pause => "pause",
    Request::Resume => "resume",
    Request::Abort { .. } => "abort",
    Request::SetPolicy { .. } | Request::SetFirstPolicy { .. } => "policy",
    Request::ResolveMigration { .. } => "resolve migration",
    Request::ReleaseQuarantine { .. } => "release quarantine",
    Request::BreakSlot { .. } => "break slot",
    Request::BreakMigrationLock => "break migration lock",
    Request::BreakGrant { .. } => "break grant",
    Request::Exclude { .. } => "exclude",
    Request::Include { .. } => "include",
    Request::Drain { .. } => "drain",
    Request::Admit { .. } => "admit",
    Request::MoveData { .. } => "move data",
    Request::Contract => "contract",
    Request::SetSchema { keep_migrations: true, .. } => "schema set, keeping migrations",
    Request::SetSchema { undo, .. } if !undo.is_empty() => "schema set with undo",
    Request::SetSchema { .. } => "schema set",
    Request::RecordRestore { .. } => "record restore",
    Request::RetryMigration { .. } => "retry migration",
    Request::ChangeSecrets(_) => "change secrets",
    Request::Remove(_) => "remove",
    Request::RunJob { .. } => "job",
    Request::GrantSecrets(_) => "grant secrets",
    Request::Stop => "stop",
    Request::Start => "start",
    Request::Sign { .. } => "sign",
    Request::Approve { .. } | Request::OpenGate { .. } => "gates",
    Request::Quarantine { .. } | Request::RollbackAndQuarantine => "quarantine",
}

labels! {
    pub(crate) fn report_label(Report), REPORTS:
    Report::Staged { .. } => "staged",
    Report::NotStaged { .. } => "not staged",
    Report::System(_) => "system",
    Report::CurrentRelease { .. } => "runs",
    Report::PhaseChanged { .. } => "moved",
    Report::Failed { .. } => "failed",
    Report::Changed { .. } => "changed",
    Report::Reverted { .. } => "reverted",
    Report::Stuck { .. } => "stuck",
    Report::Abandoned { .. } => "abandoned",
    Report::DataReceived(_) => "data received",
    Report::DataMissing(_) => "data missing",
    Report::DataRestore(_) => "data restore",
    Report::Hung { .. } => "hung",
    Report::Parked { .. } => "parked",
    Report::Availability { .. } => "availability",
    Report::HandedOff { .. } => "handed off",
    Report::Removal { .. } => "removal",
    Report::Job(_) => "job",
    Report::Disk(_) => "disk",
    Report::Secrets(_) => "secrets",
    Report::Overlap(_) => "overlap",
    Report::MigrationStarted { .. } => "migration started",
    Report::MigrationEnded { .. } => "migration ended",
}

labels! {
    pub(crate) fn step_label(Step), STEPS:
    Step::EndStaging { .. } => "end staging",
    Step::Halt { .. } => "halt",
    Step::GrantMigration { .. } => "grant migration",
    Step::GrantContract { .. } => "grant contract",
    Step::StopHost { .. } => "stop host",
    Step::EndMigrating { .. } => "end migrating",
    Step::StartWave { .. } => "start wave",
    Step::EndWave { .. } => "end wave",
    Step::Grant { .. } => "grant",
    Step::Converge { .. } => "converge",
    Step::Park { .. } => "park",
    Step::SwapIn { .. } => "swap in",
    Step::Adopt { .. } => "adopt",
    Step::Complete { .. } => "complete",
    Step::GiveUp { .. } => "give up",
    Step::FailProbation { .. } => "fail probation",
    Step::Elapsed { .. } => "elapsed",
    Step::AlarmFired { .. } | Step::PassStart { .. } | Step::SetHeld { .. } => "gates",
}

labels! {
    pub(crate) fn refusal_label(Refusal), REFUSALS:
    Refusal::UnknownService { .. } => "unknown service",
    Refusal::UnknownHost { .. } => "unknown host",
    Refusal::NotAllowed(_) => "not allowed",
    Refusal::SecondKey { .. } => "second key",
    Refusal::NoRollout => "no rollout",
    Refusal::Quarantined { .. } => "quarantined",
    Refusal::NothingBefore => "nothing before",
    Refusal::Busy { .. } => "busy",
    Refusal::Outdated { .. } => "outdated",
    Refusal::Budget { .. } => "budget",
    Refusal::NoFreeSlot { .. } => "no free slot",
    Refusal::NotMigrated { .. } => "not migrated",
    Refusal::NotStaged { .. } => "not staged",
    Refusal::MigrationLocked { .. } => "migration locked",
    Refusal::HostNotFree { .. } => "host not free",
    Refusal::Terminated { .. } => "terminated",
    Refusal::AgentTooOld { .. } => "agent too old",
    Refusal::AnotherHost { .. } => "another host",
    Refusal::ReasonMissing => "reason missing",
    Refusal::BeingReplaced { .. } => "gives way",
    Refusal::Stopped { .. } => "stopped",
    Refusal::BelowFloor { .. } => "below floor",
    Refusal::NotTolerated { .. } => "not tolerated",
    refusal if refusal.is_denial() => "denied",
    Refusal::Rejected(_) | Refusal::NotNow(_) => "not now",
}

labels! {
    pub(crate) fn rollout_label(RolloutPhase), ROLLOUTS:
    RolloutPhase::Queued => "queued",
    RolloutPhase::Staging => "staging",
    RolloutPhase::Migrating => "migrating",
    RolloutPhase::Rolling => "rolling",
    RolloutPhase::RollingBack { .. } => "rolling back",
    RolloutPhase::Halted { during: HaltedPhase::Staging, .. } => "halted in staging",
    RolloutPhase::Halted { during: HaltedPhase::Migrating, .. } => "halted in migrating",
    RolloutPhase::Halted { during: HaltedPhase::Rolling, .. } => "halted in rolling",
    RolloutPhase::Ended { .. } => "ended",
}

labels! {
    pub(crate) fn outcome_label(Outcome), OUTCOMES:
    Outcome::Completed => "completed",
    Outcome::FailedInMigration => "failed in migration",
    Outcome::Failed => "failed",
    Outcome::RolledBack => "rolled back",
    Outcome::RollbackFailed => "rollback failed",
    Outcome::Aborted => "aborted",
    Outcome::Superseded { .. } => "superseded",
}

labels! {
    pub(crate) fn halt_label(Halt), HALTS:
    Halt::NotStaged { .. } => "not staged",
    Halt::MigrationUnknown { .. } => "migration unknown",
    Halt::Failed { .. } => "failed",
    Halt::BackupFailed { .. } => "backup failed",
    Halt::NoRevertPath { .. } => "no way back",
    Halt::WrongSystem { .. } => "wrong system",
    Halt::Trial { .. } => "trial",
    Halt::Setback { .. } => "set back",
    Halt::Alarm { .. } => "alarm",
}

labels! {
    pub(crate) fn phase_label(PhaseKind), PHASES:
    PhaseKind::Steady => "steady",
    PhaseKind::Granted => "granted",
    PhaseKind::Draining => "draining",
    PhaseKind::Stopping => "stopping",
    PhaseKind::Starting => "starting",
    PhaseKind::Probing => "probing",
    PhaseKind::Joining => "joining",
    PhaseKind::Soaking => "soaking",
    PhaseKind::Reverting => "reverting",
    PhaseKind::Stuck => "stuck",
    PhaseKind::Aborting => "aborting",
    PhaseKind::Parked => "parked",
}

labels! {
    pub(crate) fn hold_label(HoldReason), HOLDS:
    HoldReason::LeaderLearning => "leader_learning",
    HoldReason::Staging { .. } => "staging",
    HoldReason::Secrets { .. } => "secrets_missing",
    HoldReason::Unsigned { .. } => "unsigned",
    HoldReason::Migrating { .. } => "migrating",
    HoldReason::MigrationUnknown { .. } => "migration_unknown",
    HoldReason::MigrationFailed { .. } => "migration_failed",
    HoldReason::Changing { .. } => "changing",
    HoldReason::NoFreeSlot { .. } => "no_free_slot",
    HoldReason::BudgetSpent { .. } => "budget_spent",
    HoldReason::HostSilent { .. } | HoldReason::MigratorSilent { .. } => "host_silent",
    HoldReason::HostStuck { .. } => "host_stuck",
    HoldReason::HostFailed { .. } => "host_failed",
    HoldReason::Retiring { .. } => "retiring",
    HoldReason::RetryLater { .. } => "retry_later",
    HoldReason::WaveSoak { .. } => "wave_soak",
    HoldReason::Paused { .. } => "paused",
    HoldReason::Halted { .. } => "halted",
    HoldReason::Queued { .. } => "queued",
    HoldReason::ConfigurationDiffers { .. } => "configuration_differs",
    HoldReason::DiskAhead { .. } | HoldReason::Blocked { obstacle: Obstacle::DiskAhead { .. } } => "disk_ahead",
    HoldReason::Blocked { obstacle: Obstacle::MayBeBroken { .. } }
        | HoldReason::SchemaMismatch { obstacle: Obstacle::MayBeBroken { .. }, .. } => "database_migrated",
    HoldReason::Blocked { obstacle: Obstacle::OldRelease { .. } } => "old_release_runs",
    HoldReason::Blocked { obstacle: Obstacle::Restored { .. } }
        | HoldReason::SchemaMismatch { obstacle: Obstacle::Restored { .. }, .. } => "database_restored",
    HoldReason::Blocked { obstacle: Obstacle::BelowFloor { .. } } | HoldReason::SchemaMismatch { .. } => "below_floor",
    HoldReason::Blocked { obstacle: Obstacle::ContractDue { .. } } => "contract_pending: not scheduled",
    HoldReason::Stopped { .. } => "service_stopped",
    HoldReason::Blocked { obstacle: Obstacle::ContractPending { .. } } => "contract_pending",
    HoldReason::Blocked { obstacle: Obstacle::DataHostLost { .. } } => "data_host_lost",
    HoldReason::Blocked { obstacle: Obstacle::NoBackupHost { .. } } => "no_backup_host",
    HoldReason::Blocked { obstacle: Obstacle::OtherService { .. } } => "other_service",
    HoldReason::Blocked { obstacle: Obstacle::JobRunning { .. } } => "job_running",
    HoldReason::Blocked { obstacle: Obstacle::JobHostSilent { .. } | Obstacle::JobsUnreported { .. } } => "job_host_silent",
    HoldReason::Blocked { obstacle: Obstacle::Probation { .. } } => "probation",
    HoldReason::ContractFailed { .. } => "contract_failed",
    HoldReason::RunningTask { .. } => "migrating: backup or contract",
    HoldReason::NoRevertPath { .. } => "halted: no way back",
    HoldReason::System { .. } => "system",
    HoldReason::Gate { .. } => "gates",
    HoldReason::NoHosts => "no_hosts",
}

labels! {
    pub(crate) fn effect_label(Effect), EFFECTS:
    Effect::Persist(_) => "persist",
    Effect::Observe { .. } => "observe",
    Effect::QueryTargetHealth { .. } => "query standing",
    Effect::QueryStaged { .. } => "query staged",
    Effect::Stage { .. } => "stage",
    Effect::Collect { .. } => "collect",
    Effect::PrestartCheck { .. } => "look ahead",
    Effect::Leave { .. } => "leave",
    Effect::Join { .. } => "join",
    Effect::Stop { .. } => "stop",
    Effect::VerifyAndStart { .. } => "verify and start",
    Effect::KeepRunning { .. } => "keep running",
    Effect::Probe { .. } => "probe",
    Effect::Migrate { step, .. } if step.task == Task::Contract => "contract",
    Effect::Migrate { step, .. } if step.task == Task::BackupForMigrate => "backup for a migration",
    Effect::Migrate { step, .. } if step.task == Task::BackupForContract => "backup for a contract",
    Effect::Migrate { .. } => "migrate",
    Effect::StopMigration { .. } => "stop migration",
    Effect::ReadTail { .. } => "read tail",
    Effect::Propose { .. } => "propose",
    Effect::Log(_) => "log",
    Effect::Beside(_) => "beside",
    Effect::Only(..) => "only",
}

pub(crate) const ELECTED: &str = "a leader is elected";

/// Every name, by group.
pub(crate) const ALL: &[(Group, &[&str])] = &[
    (Group::Command, COMMANDS),
    (Group::Request, REQUESTS),
    (Group::Report, REPORTS),
    (Group::Step, STEPS),
    (Group::Refusal, REFUSALS),
    (Group::Rollout, ROLLOUTS),
    (Group::Halt, HALTS),
    (Group::Outcome, OUTCOMES),
    (Group::Phase, PHASES),
    (Group::Hold, HOLDS),
    (Group::Effect, EFFECTS),
    (Group::Item, ITEMS),
    (Group::Disruption, DISRUPTIONS),
    (Group::Consensus, &[ELECTED]),
    (Group::Exception, EXCEPTIONS),
];
