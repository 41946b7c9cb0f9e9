//! The labels of all counted cases.

use model::{
    fleet::{
        Act, Halt, Halting, Obstacle, Outcome, PhaseKind, Refusal, Report, Request, RolloutPhase, Step, Task,
    },
    host::Effect,
    planner::Why,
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
    /// Events of `--gates` that a short run, or one of the two worlds, may lack.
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
            Self::Rare => "gate (rare)",
            Self::Exception => "exception",
        }
    }
}

labels! {
    pub(crate) fn command_label(Act), COMMANDS:
    Act::Enrol(_) => "enrol",
    Act::Depart { .. } => "depart",
    Act::Silent { .. } => "silent",
    Act::Report { .. } => "report",
    Act::Plan { .. } => "plan",
    Act::Job { .. } => "job",
    Act::Ask { .. } => "ask",
    Act::DrainHost { .. } => "drain host",
    Act::ParkHost { .. } => "park host",
    Act::RaiseLevel { .. } => "raise level",
    Act::GiveWay { .. } => "give way",
    Act::Key(_) => "key",
    Act::Outbox(_) => "outbox",
    Act::RequireTls { .. } => "require tls",
    Act::Ban { .. } => "ban",
    Act::LiftBan { .. } => "lift ban",
    Act::Freeze { .. } | Act::Thaw { .. } => "gates",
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
    Report::Runs { .. } => "runs",
    Report::Moved { .. } => "moved",
    Report::Failed { .. } => "failed",
    Report::Changed { .. } => "changed",
    Report::Reverted { .. } => "reverted",
    Report::Stuck { .. } => "stuck",
    Report::Abandoned { .. } => "abandoned",
    Report::Parked { .. } => "parked",
    Report::Availability { .. } => "availability",
    Report::HandedOff { .. } => "handed off",
    Report::Removal { .. } => "removal",
    Report::Job(_) => "job",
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
    Refusal::GivesWay { .. } => "gives way",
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
    RolloutPhase::Halted { during: Halting::Staging, .. } => "halted in staging",
    RolloutPhase::Halted { during: Halting::Migrating, .. } => "halted in migrating",
    RolloutPhase::Halted { during: Halting::Rolling, .. } => "halted in rolling",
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
    Halt::NoWayBack { .. } => "no way back",
    Halt::WrongSystem { .. } => "wrong system",
    Halt::Trial { .. } => "trial",
    Halt::SetBack { .. } => "set back",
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
    pub(crate) fn hold_label(Why), HOLDS:
    Why::LeaderLearning => "leader_learning",
    Why::Staging { .. } => "staging",
    Why::Secrets { .. } => "secrets_missing",
    Why::Unsigned { .. } => "unsigned",
    Why::Migrating { .. } => "migrating",
    Why::MigrationUnknown { .. } => "migration_unknown",
    Why::MigrationFailed { .. } => "migration_failed",
    Why::Changing { .. } => "changing",
    Why::NoFreeSlot { .. } => "no_free_slot",
    Why::BudgetSpent { .. } => "budget_spent",
    Why::HostSilent { .. } | Why::MigratorSilent { .. } => "host_silent",
    Why::HostStuck { .. } => "host_stuck",
    Why::HostFailed { .. } => "host_failed",
    Why::Retiring { .. } => "retiring",
    Why::RetryLater { .. } => "retry_later",
    Why::WaveSoak { .. } => "wave_soak",
    Why::Paused { .. } => "paused",
    Why::Halted { .. } => "halted",
    Why::Queued { .. } => "queued",
    Why::ConfigurationDiffers { .. } => "configuration_differs",
    Why::Blocked { obstacle: Obstacle::OldRelease { .. } } => "old_release_runs",
    Why::Blocked { obstacle: Obstacle::Restored { .. } }
        | Why::Misfit { obstacle: Obstacle::Restored { .. }, .. } => "database_restored",
    Why::Blocked { obstacle: Obstacle::BelowFloor { .. } } | Why::Misfit { .. } => "below_floor",
    Why::Blocked { obstacle: Obstacle::ContractDue { .. } } => "contract_pending: not scheduled",
    Why::Stopped { .. } => "service_stopped",
    Why::Blocked { obstacle: Obstacle::ContractPending { .. } } => "contract_pending",
    Why::Blocked { obstacle: Obstacle::NoBackupHost { .. } } => "no_backup_host",
    Why::Blocked { obstacle: Obstacle::OtherService { .. } } => "other_service",
    Why::Blocked { obstacle: Obstacle::JobRunning { .. } } => "job_running",
    Why::Blocked { obstacle: Obstacle::JobHostSilent { .. } | Obstacle::JobsUnreported { .. } } => "job_host_silent",
    Why::ContractFailed { .. } => "contract_failed",
    Why::RunningTask { .. } => "migrating: backup or contract",
    Why::NoWayBack { .. } => "halted: no way back",
    Why::System { .. } => "system",
    Why::Gate { .. } => "gates",
    Why::NoHosts => "no_hosts",
}

labels! {
    pub(crate) fn effect_label(Effect), EFFECTS:
    Effect::Persist(_) => "persist",
    Effect::Observe { .. } => "observe",
    Effect::QueryStanding { .. } => "query standing",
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
