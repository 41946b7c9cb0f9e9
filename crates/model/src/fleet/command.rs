//! What may be asked of the fleet machine. A command carries what it assumes.

mod step;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

pub use self::step::Step;
use super::{
    Ban, PushOptions, channel::ChannelWord, keyring::KeyChange, migration::Verdict, provenance::Provenance,
};
pub use super::{
    enrolment::Enrolment,
    operator::{Caller, Operator},
    reply::{Refusal, Reply},
    report::{Cause, Failure, MigrationEnd, Report},
};
use crate::{
    ClusterId, Fence, HostId, Policy, Release, ReleaseId, Revision, RolloutId, ServiceName,
    signature::Signature, time::WallTime,
};

/// One entry of the log.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Command {
    /// One run of one agent: its host and a word drawn when it started.
    pub proposer: String,
    /// Counts this run's proposals. The same number again gets the first reply.
    pub sequence: u64,
    /// When it was proposed, for people.
    pub at: WallTime,
    /// What is asked.
    pub act: Act,
}

/// What is asked of the fleet machine.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(
    clippy::large_enum_variant,
    reason = "few acts are in memory at a time, and a box would prevent nested patterns"
)]
pub enum Act {
    /// A host says who it is and which services it declares. Done at each start of its agent.
    Enrol(Enrolment),
    /// A host is no more.
    Depart {
        /// The host.
        host: HostId,
        /// What proves it.
        evidence: Evidence,
    },
    /// The leader has not heard from a host for too long: its availability is unknown from now on.
    Silent {
        /// The host.
        host: HostId,
    },
    /// A host reports what happened on it.
    Report {
        /// The host.
        host: HostId,
        /// The service.
        service: ServiceName,
        /// What happened.
        report: Report,
    },
    /// The planner's choice, made while looking at one revision.
    Plan {
        /// The service.
        service: ServiceName,
        /// The service's revision that was looked at; another one now, and the plan is refused.
        planned_at: Revision,
        /// In this order; one that is refused does not stop those after it.
        steps: Vec<Step>,
    },
    /// An operator or CI asks.
    Ask {
        /// The service.
        service: ServiceName,
        /// Who asks, and why.
        by: Operator,
        /// What for.
        request: Request,
    },
    /// An operator drains several services of a host. They take their slots together.
    DrainHost {
        /// The host.
        host: HostId,
        /// Its services.
        services: BTreeSet<ServiceName>,
        /// The operator, and the reason.
        by: Operator,
    },
    /// The planner gives a host the slots of all services that it is to leave, or none.
    ParkHost {
        /// The host.
        host: HostId,
    },
    /// New behaviour of `apply` up to this level is switched on, as all voters support it.
    RaiseLevel {
        /// The level.
        level: u32,
    },
    /// A lost cluster is about to be rebuilt from a backup in place of this one: from here on nothing is asked of this one any more.
    GiveWay {
        /// The lost cluster.
        to: ClusterId,
        /// Who rebuilds it, and why.
        by: Operator,
    },
    /// The leader has verified a key.
    Key(KeyChange),
    /// The leader queues a notification, or records its delivery.
    Outbox(super::outbox::OutboxChange),
    /// Agents with TLS take no more plaintext, or take it again where their configuration allows it.
    RequireTls {
        /// Which of the two.
        required: bool,
        /// Who asks, and why.
        by: Operator,
    },
    /// An operator holds all rollouts and contracts.
    Freeze {
        /// The operator, and the reason.
        by: Operator,
    },
    /// An operator ends the freeze.
    Thaw {
        /// The operator.
        by: Operator,
    },
    /// An admin bans a person, host or key.
    Ban {
        /// The subject.
        ban: Ban,
        /// The admin, and the reason.
        by: Operator,
    },
    /// A ban is lifted.
    LiftBan {
        /// The subject.
        ban: Ban,
        /// The caller, and the reason.
        by: Operator,
    },
}

impl Act {
    /// Who asks for it, if it is asked for.
    #[must_use]
    pub fn by(&self) -> Option<&Operator> {
        match self {
            Self::Ask { by, .. }
            | Self::DrainHost { by, .. }
            | Self::GiveWay { by, .. }
            | Self::RequireTls { by, .. }
            | Self::Ban { by, .. }
            | Self::LiftBan { by, .. }
            | Self::Freeze { by }
            | Self::Thaw { by }
            | Self::Depart { evidence: Evidence::Removed(by), .. } => Some(by),
            _ => None,
        }
    }

    /// The same, with who made the call where nobody was said to have made it.
    #[must_use]
    pub fn asked_by(mut self, caller: impl FnOnce() -> Caller) -> Self {
        if let Self::Ask { by, .. }
        | Self::DrainHost { by, .. }
        | Self::GiveWay { by, .. }
        | Self::RequireTls { by, .. }
        | Self::Ban { by, .. }
        | Self::LiftBan { by, .. }
        | Self::Freeze { by }
        | Self::Thaw { by }
        | Self::Depart { evidence: Evidence::Removed(by), .. } = &mut self
        {
            by.caller.get_or_insert_with(|| Box::new(caller()));
        }
        self
    }
}

/// What proves that a host is no more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Evidence {
    /// The cloud said so.
    Terminated,
    /// An operator said so, and replaces the evidence by his word.
    Removed(Operator),
}

/// What an operator or CI may ask of a service.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Move the service to this release.
    Push {
        /// The release.
        release: Release,
        /// The service's policy from now on; unchanged when absent.
        policy: Option<Policy>,
        /// Where the release comes from.
        #[serde(default, skip_serializing_if = "Provenance::is_empty")]
        provenance: Provenance,
        /// Further services, and downtime.
        #[serde(default, skip_serializing_if = "crate::is_default")]
        options: PushOptions,
    },
    /// Move the service to what its channel says now, if that was not answered before.
    Follow(ChannelWord),
    /// Move the service to the last completed release before the present one.
    Rollback,
    /// Restart the present release on all hosts, under the same slots.
    Restart,
    /// Freeze the rollout and its deadlines; hosts in mid-step finish.
    Pause,
    /// End a pause or a halt.
    Resume,
    /// Give the rollout up.
    Abort {
        /// Leave changed hosts on the new release.
        leave: bool,
    },
    /// Replace the policy.
    SetPolicy {
        /// The new one.
        policy: Policy,
    },
    /// Say how a migration whose end nobody saw has ended.
    ResolveMigration {
        /// The release it belongs to.
        release: ReleaseId,
        /// What happened in truth.
        verdict: Verdict,
    },
    /// Let a quarantined release be used again.
    ReleaseQuarantine {
        /// The release.
        release: ReleaseId,
    },
    /// Free the slot of a host. If the host lives, the asker answers for P1.
    BreakSlot {
        /// The holder.
        host: HostId,
    },
    /// Free the migration lock; what became of the migration is then unknown. If the holder lives, the asker answers for P2.
    BreakMigrationLock,
    /// Free a lock for as long as it is under the grant that the asker was shown: one that was granted anew meanwhile is kept.
    BreakGrant {
        /// The lock.
        lock: Lock,
        /// The grant that was shown.
        fence: Fence,
    },
    /// Take a host out of P1's sum and out of rollouts.
    Exclude {
        /// The host.
        host: HostId,
    },
    /// End an exclusion.
    Include {
        /// The host.
        host: HostId,
    },
    /// Take a host out of service under a slot, and keep it out.
    Drain {
        /// The host.
        host: HostId,
    },
    /// End a drain: the host starts its release again and joins.
    Admit {
        /// The host.
        host: HostId,
    },
    /// Drain and stop the service on all hosts at once, and keep it stopped.
    Stop,
    /// End a stop.
    Start,
    /// Run the waiting `bin/contract` without further delay.
    Contract,
    /// The database is at this generation, as after a restore.
    SetSchema {
        /// The new floor.
        generation: u32,
        /// Releases up to that generation whose migrations the database lacks.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        undo: Vec<ReleaseId>,
        /// The database has the migrations of higher generations, and lacks only their contracts.
        #[serde(default, skip_serializing_if = "crate::is_default")]
        keep_migrations: bool,
    },
    /// Reboot the hosts of `@system`, one slot after the other.
    Reboot(crate::system::Reboot),
    /// Let the fleet level rise, although hosts can then not go back to systems with older agents.
    AllowLevel,
    /// Approve a rollout.
    Approve {
        /// The rollout.
        rollout: RolloutId,
        /// The gate; if absent, those at which the rollout waits, or else the first that need approvals.
        gate: Option<String>,
    },
    /// Override a gate, an alarm or the freeze for one rollout.
    OpenGate {
        /// The rollout.
        rollout: RolloutId,
        /// The name.
        gate: String,
    },
    /// Quarantine a release that is not the current one.
    Quarantine {
        /// The release.
        release: ReleaseId,
    },
    /// Roll back, and quarantine the release that the hosts leave.
    RollbackAndQuarantine,
    /// Pass a signature on to the hosts.
    Sign {
        /// The release that it is for.
        release: ReleaseId,
        /// The signature.
        signature: Signature,
    },
}

impl Request {
    /// Whether it replaces evidence by somebody's word, so that a reason is owed.
    #[must_use]
    pub fn overrides_a_promise(&self) -> bool {
        matches!(
            self,
            Self::ResolveMigration { .. }
                | Self::ReleaseQuarantine { .. }
                | Self::BreakSlot { .. }
                | Self::BreakMigrationLock
                | Self::BreakGrant { .. }
                | Self::Exclude { .. }
                | Self::Stop
                | Self::AllowLevel
                | Self::OpenGate { .. }
                | Self::Quarantine { .. }
                | Self::SetSchema { .. }
        )
    }
}

/// A lock that a host may hold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Lock {
    /// The slot of this host.
    SlotOf(HostId),
    /// The migration lock.
    Migration,
}
