//! The operator actions and faults of a scenario.

use std::fmt;

use crate::{HostIndex, ServiceIndex, coverage::labels, gates::Action};

/// A duration in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Millis(pub u32);

impl Millis {
    #[must_use]
    pub(crate) fn ms(self) -> u64 {
        self.0.into()
    }
}

impl fmt::Display for Millis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:03} s", self.0 / 1000, self.0 % 1000)
    }
}

/// An operator action or a fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Item {
    /// CI pushes a release.
    Push { service: ServiceIndex, release: usize },
    /// CI pushes a release to these services at once.
    Deploy { services: Vec<ServiceIndex>, release: usize, downtime: bool },
    /// An operator runs a pending `bin/contract` now, without waiting for `contract_after`.
    Contract { service: ServiceIndex },
    /// An operator restores the database of the previous release, and runs `schema set`.
    Restore { service: ServiceIndex },
    /// CI repeats its last push.
    PushAgain { service: ServiceIndex },
    /// An operator rolls back.
    Rollback { service: ServiceIndex },
    /// Two operators read the same status. One rolls back; the other one rolls back too, or aborts.
    Race { service: ServiceIndex, abort: bool },
    /// The leader polls the release channel, which names this release. `None` means that it returns
    /// an error page.
    Channel { service: ServiceIndex, release: Option<usize> },
    /// An operator stops a service.
    Stop { service: ServiceIndex },
    /// An operator starts a stopped service.
    Start { service: ServiceIndex },
    /// An operator drains all services of a host.
    DrainHost { host: HostIndex },
    /// An operator restarts.
    Restart { service: ServiceIndex },
    /// An operator sets a secret of these services. A wrong value makes processes exit.
    Secrets { services: Vec<ServiceIndex>, stage: bool, wrong: bool },
    /// An operator removes a secret.
    UnsetSecret { service: ServiceIndex, stage: bool },
    /// An operator grants a host the secrets, or revokes them.
    GrantSecrets { service: ServiceIndex, host: HostIndex, revoke: bool },
    /// An operator rolls back with the staged secrets.
    RollBackWithSecrets { service: ServiceIndex },
    /// `rollback --urgent`, with the services that share the database.
    UrgentRollback { service: ServiceIndex },
    /// An operator pauses.
    Pause { service: ServiceIndex },
    /// An operator resumes.
    Resume { service: ServiceIndex },
    /// An operator aborts.
    Abort { service: ServiceIndex, leave: bool },
    /// An operator sets another policy.
    SetPolicy { service: ServiceIndex, policy: usize },
    /// An operator breaks the slot of a host, dead or alive.
    BreakSlot { service: ServiceIndex, host: HostIndex },
    /// An operator breaks the migration lock, and with `again` retries the migration.
    BreakMigrationLock { service: ServiceIndex, again: bool },
    /// An operator excludes a host from the capacity.
    Exclude { service: ServiceIndex, host: HostIndex },
    /// An operator includes an excluded host again.
    Include { service: ServiceIndex, host: HostIndex },
    /// An operator drains a host.
    Drain { service: ServiceIndex, host: HostIndex },
    /// An operator returns a drained host to service.
    Admit { service: ServiceIndex, host: HostIndex },
    /// An operator resolves a migration as succeeded, failed or to be retried.
    Resolve { service: ServiceIndex, verdict: u8 },
    /// An operator lifts all quarantines.
    Unquarantine { service: ServiceIndex },
    /// An operator removes a host that is permanently down.
    Remove { host: HostIndex },
    /// Operators act on gates. The seed chooses the details.
    Gates { action: Action, seed: u64 },
    /// An event of `--advice`.
    Incident(super::Incident),
    /// An event of `--cron`.
    Job(super::JobEvent),
    /// An event of `--recoveries`.
    Recovery(super::RecoveryEvent),
    /// Every process fails for a while, as if its database were down.
    Outage { outage: super::Outage, length: Millis },
    /// An operator drains the host that has the service's data.
    DrainDataHost { service: ServiceIndex },
    /// An operator copies the service's data, and then changes its data host.
    MoveData { service: ServiceIndex, to: HostIndex },
    /// A new host comes up.
    Join,
    /// An agent dies, and is started again.
    AgentDies { host: HostIndex, down: Millis },
    /// An agent dies after this many more effects.
    AgentDiesAt { host: HostIndex, effects: u32, down: Millis },
    /// A keeper dies.
    KeeperDies { service: ServiceIndex, host: HostIndex },
    /// A host loses power, and comes back.
    PowerLost { host: HostIndex, down: Millis },
    /// An agent's process is stalled, as by `SIGSTOP`. This is unrelated to an operator's freeze.
    AgentFrozen { host: HostIndex, length: Millis },
    /// A whole host is stalled, like a paused virtual machine.
    HostFrozen { host: HostIndex, length: Millis },
    /// A machine is terminated, and the cloud reports that later.
    Terminated { host: HostIndex, reported_after: Millis },
    /// A machine disappears, and the cloud never reports it.
    Vanished { host: HostIndex },
    /// A machine is rebuilt with its old name and an empty disk. An operator removes the old one
    /// later.
    Rebuilt { host: HostIndex, down: Millis, removed: Millis },
    /// The disk of an agent is full.
    DiskFull { host: HostIndex, length: Millis },
    /// A host can neither send nor receive.
    CutOff { host: HostIndex, length: Millis },
    /// A host cannot receive.
    InboundLost { host: HostIndex, length: Millis },
    /// A host cannot send.
    OutboundLost { host: HostIndex, length: Millis },
    /// Two hosts cannot reach each other.
    LinkDown { one: HostIndex, other: HostIndex, length: Millis },
    /// The hosts in this bit set are partitioned from the others.
    Split { side: u16, length: Millis },
    /// A host reads the fleet's state from a cluster member that lags. Its agent restarts after
    /// `restarts`, and so forgets any newer state.
    Behind { host: HostIndex, restarts: Millis, length: Millis },
    /// Another host leads; the old leader does not know it for a while.
    LeaderChange { unaware: Millis },
    /// A host receives committed entries late.
    Lagging { host: HostIndex, length: Millis },
    /// The balancer throttles calls.
    Throttled { service: ServiceIndex, length: Millis },
    /// The balancer answers slowly.
    Slow { service: ServiceIndex, length: Millis },
    /// The balancer executes calls, but its responses are lost.
    AnswersLost { service: ServiceIndex, length: Millis },
    /// The balancer reports outdated health.
    Stale { service: ServiceIndex, by: Millis, length: Millis },
    /// The balancer registers late.
    RegistersLate { service: ServiceIndex, by: Millis, length: Millis },
    /// The balancer drains slowly.
    DrainsLong { service: ServiceIndex, drain: Millis, length: Millis },
    /// The balancer loses a registration.
    LosesTarget { service: ServiceIndex, host: HostIndex },
    /// A host's store cannot fetch new releases.
    StoreEmpty { host: HostIndex, length: Millis },
    /// The store of a host is slow.
    StoreSlow { host: HostIndex, length: Millis },
    /// A host loses the releases that it does not run.
    StoreLoses { service: ServiceIndex, host: HostIndex },
    /// An agent restarts with a wrong port for the service, and again when that is fixed.
    Misconfigured { service: ServiceIndex, host: HostIndex, length: Millis },
    /// A host's staged releases are corrupted, which it detects when it starts one.
    StoreCorrupted { service: ServiceIndex, host: HostIndex },
    /// A host cannot run its health probe.
    CannotProbe { service: ServiceIndex, host: HostIndex, length: Millis },
    /// A service's process is killed from outside.
    Killed { service: ServiceIndex, host: HostIndex },
    /// A keeper dies, and loses its record and its processes.
    RecordLost { service: ServiceIndex, host: HostIndex },
    /// A fault that hits the next host to begin this work, after a delay.
    During { work: Work, service: ServiceIndex, after: Millis, disruption: Disruption },
}

/// The work that triggers a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Work {
    /// The host begins a granted change.
    Change,
    /// The host runs a migration.
    Migration,
}

/// A fault during a change or migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disruption {
    AgentDies(Millis),
    KeeperDies,
    RecordLost,
    PowerLost(Millis),
    AgentFrozen(Millis),
    CutOff(Millis),
    Terminated(Millis),
    Vanished,
    Rebuilt { down: Millis, removed: Millis },
    Removed,
    CannotProbe(Millis),
    LockBroken { again: bool },
    Drained,
    Excluded,
}

/// How long a triggered fault stays armed.
pub(crate) const ARMED_FOR_MS: u64 = 30_000;

impl Disruption {
    /// The item that applies this fault to a host.
    #[must_use]
    pub(crate) fn to_item(self, work: Work, service: ServiceIndex, host: HostIndex) -> Item {
        match self {
            Self::AgentDies(down) => Item::AgentDies { host, down },
            Self::KeeperDies => Item::KeeperDies { service, host },
            Self::RecordLost => Item::RecordLost { service, host },
            Self::PowerLost(down) => Item::PowerLost { host, down },
            Self::AgentFrozen(length) => Item::AgentFrozen { host, length },
            Self::CutOff(length) => Item::CutOff { host, length },
            Self::Terminated(reported_after) => Item::Terminated { host, reported_after },
            Self::Vanished => Item::Vanished { host },
            Self::Rebuilt { down, removed } => Item::Rebuilt { host, down, removed },
            Self::CannotProbe(length) => Item::CannotProbe { service, host, length },
            Self::Removed => Item::Remove { host },
            Self::LockBroken { again } => match work {
                Work::Change => Item::BreakSlot { service, host },
                Work::Migration => Item::BreakMigrationLock { service, again },
            },
            Self::Drained => Item::Drain { service, host },
            Self::Excluded => Item::Exclude { service, host },
        }
    }
}

impl Item {
    /// The duration in milliseconds.
    #[must_use]
    pub(crate) fn duration_ms(&self) -> u64 {
        match self {
            Self::AgentDies { down: length, .. }
            | Self::AgentDiesAt { down: length, .. }
            | Self::PowerLost { down: length, .. }
            | Self::AgentFrozen { length, .. }
            | Self::HostFrozen { length, .. }
            | Self::Terminated { reported_after: length, .. }
            | Self::Incident(
                super::Incident::WrongVariable { length, .. } | super::Incident::Wait(length),
            )
            | Self::Outage { length, .. }
            | Self::DiskFull { length, .. }
            | Self::CutOff { length, .. }
            | Self::InboundLost { length, .. }
            | Self::OutboundLost { length, .. }
            | Self::Behind { length, .. }
            | Self::Rebuilt { down: length, .. }
            | Self::CannotProbe { length, .. }
            | Self::Split { length, .. }
            | Self::Misconfigured { length, .. }
            | Self::LinkDown { length, .. }
            | Self::LeaderChange { unaware: length }
            | Self::Lagging { length, .. }
            | Self::Throttled { length, .. }
            | Self::Slow { length, .. }
            | Self::AnswersLost { length, .. }
            | Self::Stale { length, .. }
            | Self::RegistersLate { length, .. }
            | Self::DrainsLong { length, .. }
            | Self::StoreEmpty { length, .. }
            | Self::StoreSlow { length, .. } => length.ms(),
            Self::During { work, service, after, disruption } => {
                ARMED_FOR_MS + after.ms() + disruption.to_item(*work, *service, 0).duration_ms()
            }
            Self::Recovery(event) => event.duration_ms(),
            _ => 0,
        }
    }
}

labels! {
    pub(crate) fn item_label(Item), ITEMS:
    Item::Push { .. } => "push",
    Item::Deploy { downtime: false, .. } => "push to a shared database",
    Item::Deploy { downtime: true, .. } => "push with downtime",
    Item::Contract { .. } => "contract",
    Item::Restore { .. } => "restore the database",
    Item::Secrets { .. } => "set a secret",
    Item::UnsetSecret { .. } => "unset a secret",
    Item::GrantSecrets { .. } => "grant or revoke secrets",
    Item::RollBackWithSecrets { .. } => "roll back with secrets",
    Item::PushAgain { .. } => "push again",
    Item::Rollback { .. } => "rollback",
    Item::UrgentRollback { .. } => "urgent rollback",
    Item::Race { .. } => "two operators at once",
    Item::Channel { release: Some(_), .. } => "a channel names a release",
    Item::Channel { release: None, .. } => "a channel shows an error page",
    Item::Stop { .. } => "stop",
    Item::Start { .. } => "start",
    Item::DrainHost { .. } => "drain a whole host",
    Item::Restart { .. } => "restart",
    Item::Pause { .. } => "pause",
    Item::Resume { .. } => "resume",
    Item::Abort { .. } => "abort",
    Item::SetPolicy { .. } => "policy set",
    Item::BreakSlot { .. } => "break a slot",
    Item::BreakMigrationLock { .. } => "break the migration lock",
    Item::Exclude { .. } => "exclude",
    Item::Include { .. } => "include",
    Item::Drain { .. } => "drain",
    Item::Admit { .. } => "admit",
    Item::Resolve { .. } => "resolve a migration",
    Item::Unquarantine { .. } => "release from quarantine",
    Item::Remove { .. } => "remove a host",
    Item::Gates { .. } => "gates",
    Item::Incident(_) => "incident",
    Item::Job(_) => "job",
    Item::Recovery(_) => "recovery",
    Item::Outage { .. } => "outage",
    Item::DrainDataHost { .. } | Item::MoveData { .. } => "move data",
    Item::Join => "a host joins",
    Item::AgentDies { .. } => "an agent dies",
    Item::AgentDiesAt { .. } => "an agent dies at an effect",
    Item::KeeperDies { .. } => "a keeper dies",
    Item::PowerLost { .. } => "a host loses power",
    Item::AgentFrozen { .. } => "an agent is frozen",
    Item::HostFrozen { .. } => "a host is frozen",
    Item::Terminated { .. } => "a host is terminated",
    Item::Vanished { .. } => "a host vanishes",
    Item::Rebuilt { .. } => "a host is rebuilt",
    Item::DiskFull { .. } => "a disk is full",
    Item::CutOff { .. } => "a host is cut off",
    Item::InboundLost { .. } => "a host cannot receive",
    Item::OutboundLost { .. } => "a host cannot send",
    Item::LinkDown { .. } => "two hosts are disconnected",
    Item::Split { .. } => "the hosts are split in two",
    Item::Behind { .. } => "a host follows one that is behind",
    Item::LeaderChange { .. } => "another host leads",
    Item::Lagging { .. } => "a host lags",
    Item::Throttled { .. } => "the balancer throttles",
    Item::Slow { .. } => "the balancer is slow",
    Item::AnswersLost { .. } => "the balancer's answers are lost",
    Item::Stale { .. } => "the balancer is stale",
    Item::RegistersLate { .. } => "the balancer registers late",
    Item::DrainsLong { .. } => "the balancer drains slowly",
    Item::LosesTarget { .. } => "the balancer loses a target",
    Item::StoreEmpty { .. } => "a store finds nothing",
    Item::StoreSlow { .. } => "a store is slow",
    Item::StoreLoses { .. } => "a store loses releases",
    Item::Misconfigured { .. } => "a host is misconfigured",
    Item::StoreCorrupted { .. } => "a store is corrupted",
    Item::CannotProbe { .. } => "a host cannot probe",
    Item::Killed { .. } => "a process is killed",
    Item::RecordLost { .. } => "a keeper loses its record",
    Item::During { work: Work::Change, .. } => "a fault during a change",
    Item::During { work: Work::Migration, .. } => "a fault during a migration",
}

labels! {
    pub(crate) fn disruption_label(Disruption), DISRUPTIONS:
    Disruption::AgentDies(_) => "its agent dies",
    Disruption::KeeperDies => "its keeper dies",
    Disruption::RecordLost => "its keeper loses its record",
    Disruption::PowerLost(_) => "it loses power",
    Disruption::AgentFrozen(_) => "its agent is frozen",
    Disruption::CutOff(_) => "it is cut off",
    Disruption::Terminated(_) => "it is terminated",
    Disruption::Rebuilt { .. } => "it is rebuilt",
    Disruption::Vanished => "it vanishes",
    Disruption::CannotProbe(_) => "it cannot probe",
    Disruption::Removed => "it is removed",
    Disruption::LockBroken { .. } => "its lock is broken",
    Disruption::Drained => "it is drained",
    Disruption::Excluded => "it is excluded",
}
