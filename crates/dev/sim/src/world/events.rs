//! The simulator's events, and proposals in flight.

use model::{
    fleet::{Command, Reply},
    host::{Effect, Event, ReportId, Sighting},
};

use super::Instance;
use crate::{HostIndex, ServiceIndex, scenario::RecoveryEvent};

/// An event in the simulator's queue.
#[derive(Debug)]
pub(crate) enum SimEvent {
    /// An item of the scenario starts.
    Item(usize),
    /// An item ends.
    ItemEnds(usize),
    /// An event for a host machine of one run of an agent.
    ToMachine {
        host: HostIndex,
        service: ServiceIndex,
        run: u64,
        event: Box<Event>,
    },
    /// A host machine's deadline expires.
    Deadline {
        host: HostIndex,
        service: ServiceIndex,
        run: u64,
    },
    /// A call reaches a keeper, store or balancer.
    Call {
        host: HostIndex,
        service: ServiceIndex,
        run: u64,
        effect: Box<Effect>,
    },
    /// An agent sends a proposal.
    SendProposal {
        host: HostIndex,
        run: u64,
        proposal: usize,
    },
    /// A proposal reaches the leader.
    ProposalArrives {
        proposal: usize,
        from: HostIndex,
    },
    /// The reply reaches the proposer.
    ReplyArrives {
        proposal: usize,
        run: u64,
    },
    /// A host receives the committed state.
    DeliverState {
        host: HostIndex,
    },
    /// A host sends a status report.
    SendSighting {
        host: HostIndex,
        run: u64,
    },
    /// A status report reaches the leader.
    SightingArrives {
        host: HostIndex,
        /// One for each service. Empty without `--probation`.
        reports: Vec<Sighting>,
    },
    /// The voters elect a leader, if they need one.
    Elect,
    /// A leader plans.
    Plan {
        term: u64,
    },
    /// A leader proposes its next planned mutation.
    Propose {
        term: u64,
    },
    /// A leader finds out that it no longer leads.
    Deposed {
        term: u64,
    },
    /// A process becomes healthy or unhealthy.
    Health {
        instance: Instance,
        pid: u32,
        healthy: bool,
    },
    /// A process ends by itself.
    Exit {
        instance: Instance,
        pid: u32,
    },
    /// A keeper restarts a process that has exited.
    Restart {
        instance: Instance,
        pid: u32,
    },
    /// A process exits after a stop request.
    Stopped {
        instance: Instance,
        pid: u32,
    },
    /// A migration ends.
    MigrationEnds {
        instance: Instance,
        run: u64,
    },
    /// The balancer checks a target's health.
    HealthCheck {
        instance: Instance,
    },
    /// An agent is started.
    StartAgent {
        host: HostIndex,
    },
    RestartAgent {
        host: HostIndex,
    },
    /// An operator removes the predecessor of a rebuilt host.
    RemovePredecessor {
        host: HostIndex,
    },
    /// An agent retries its enrolment.
    RetryEnrolment {
        host: HostIndex,
        run: u64,
    },
    /// The cloud reports a host as terminated.
    TerminationReported {
        host: HostIndex,
    },
    /// Checks that a host serves again after a reboot.
    CheckServing {
        host: HostIndex,
        boot: u64,
    },
    /// A client sends or retries a request.
    ClientRequest {
        proposal: usize,
        tries: u32,
    },
    /// A target is registered late.
    LateRegistration {
        instance: Instance,
        deregistrations: u64,
    },
    /// The check of probations looks at every process.
    SampleSymptoms,
    /// The operator acts on holds.
    OperatorRound,
    /// The next step of a recovery or removal.
    Recovery(RecoveryEvent),
}

/// A proposed command and its reply.
#[derive(Debug)]
pub(crate) struct Proposal {
    pub(crate) command: Command,
    pub(crate) host: HostIndex,
    pub(crate) run: u64,
    pub(crate) origin: Origin,
    /// When it was first sent, by the host's clock.
    pub(crate) sent_at: model::Timestamp,
    pub(crate) reply: Option<Reply>,
    /// The revision at which it was committed.
    pub(crate) revision: model::Revision,
    pub(crate) done: bool,
}

/// The receiver of a proposal's reply.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Origin {
    Machine { service: ServiceIndex, id: ReportId },
    Enrolment,
    Job,
    Client { push: Option<usize> },
    Detached,
}
