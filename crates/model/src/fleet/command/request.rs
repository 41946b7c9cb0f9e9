//! Requests from operators and CI, and their dispatch.

use serde::{Deserialize, Serialize};

use crate::{
    Fence, HostId, Policy, Release, ReleaseId, RolloutId,
    fleet::{
        ChannelWord, Operator, Provenance, PushOptions, Refusal, Reply, Verdict, context::ServiceContext,
        rollout::push::Push,
    },
    signature::Signature,
};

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

impl ServiceContext<'_> {
    pub(in crate::fleet) fn ask(
        &mut self,
        by: &Operator,
        request: &Request,
        proposer: &str,
    ) -> Result<Reply, Refusal> {
        if request.overrides_a_promise() && by.reason.trim().is_empty() {
            return Err(Refusal::ReasonMissing);
        }
        self.check_fits(request)?;
        if matches!(request, Request::Follow(_) | Request::Restart) {
            self.check_not_stopped()?;
        }
        match request {
            Request::Push { release, policy, provenance, options } => {
                self.push(&Push { release, policy: policy.as_ref(), provenance, options, by })
            }
            Request::Follow(word) => self.follow(word, by),
            Request::Rollback => self.atomically(|context| {
                context.start_if_restored(None, by)?;
                context.go_back(by)
            }),
            Request::RollbackAndQuarantine => self.atomically(|context| {
                context.start_if_restored(None, by)?;
                context.go_back_and_quarantine(by)
            }),
            Request::Quarantine { release } => self.add_quarantine(release, by),
            Request::Approve { rollout, gate } => self.approve(*rollout, gate.as_deref(), by),
            Request::OpenGate { rollout, gate } => self.open_gate(*rollout, gate, by),
            Request::Restart => self.restart(by),
            Request::Reboot(reboot) => self.reboot(*reboot, by),
            Request::AllowLevel => self.allow_level(by),
            Request::Pause => self.pause(by),
            Request::Resume => self.resume_all(by),
            Request::Abort { leave } => self.abort(*leave, by),
            Request::SetPolicy { policy } => self.set_policy(policy, by),
            Request::ResolveMigration { release, verdict } => self.resolve(release, *verdict, by),
            Request::ReleaseQuarantine { release } => self.release_quarantine(release, by),
            Request::BreakSlot { host } => self.break_slot(host, by),
            Request::BreakMigrationLock => self.break_migration_lock(by),
            Request::BreakGrant { lock, fence } => self.break_grant(lock, *fence, by),
            Request::Exclude { host } => self.exclude(host, by),
            Request::Include { host } => self.include(host, by),
            Request::Drain { host } => self.drain(host, by),
            Request::Admit { host } => self.admit(host, by),
            Request::Contract => self.request_contract(by),
            Request::SetSchema { generation, undo, keep_migrations } => {
                self.set_schema(*generation, undo, *keep_migrations, by)
            }
            Request::Stop => self.stop(by),
            Request::Start => Ok(self.start(by)),
            Request::Sign { release, signature } => self.sign(release, signature, by, proposer),
        }
    }
}
