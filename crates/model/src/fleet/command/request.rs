//! Requests from operators and CI, and their dispatch.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    Fence, HostId, JobName, Policy, Release, ReleaseId, Revision, RolloutId, ServiceName,
    fleet::{
        ChannelReading, Operator, Provenance, PushOptions, Refusal, RemovalRequest, Reply, Revert,
        SecretsChange, SecretsGrant, Verdict, context::ServiceContext, rollout::push::Push,
    },
    signature::Signature,
};

/// An operator or CI request for one service.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "requests are short-lived, and most are pushes")]
pub enum Request {
    /// Move the service to this release.
    Push {
        release: Release,
        /// The service's new policy. `None` keeps the current one.
        policy: Option<Policy>,
        #[serde(default, skip_serializing_if = "Provenance::is_empty")]
        provenance: Provenance,
        #[serde(default, skip_serializing_if = "crate::is_default")]
        options: PushOptions,
    },
    /// Push the release that a channel names, unless that content was already handled.
    Follow(ChannelReading),
    /// Roll back. The fleet chooses the target, unless the request names one.
    Revert(Revert),
    /// Abort the active rollout, or move the service to the previous completed release.
    Rollback,
    /// Restart the current release on all hosts, within the usual slot limit.
    Restart,
    /// Pause the rollout and its timers. Changes in progress finish.
    Pause,
    /// End a pause or a halt.
    Resume,
    /// Abort the active rollout.
    Abort {
        /// Leave changed hosts on the new release.
        leave: bool,
    },
    SetPolicy {
        policy: Policy,
    },
    /// Set a policy from a host's configuration, unless the service has a policy or has had a
    /// rollout.
    SetFirstPolicy {
        policy: Policy,
    },
    /// Record the outcome of a migration whose result is unknown, or allow a retry.
    ResolveMigration {
        release: ReleaseId,
        verdict: Verdict,
    },
    /// Run a failed migration again, and continue its deployment in all services on the database.
    RetryMigration {
        release: ReleaseId,
    },
    /// Lift a release's quarantine.
    ReleaseQuarantine {
        release: ReleaseId,
    },
    /// Force-release a host's slot. If the host is still alive, the caller is responsible for P1.
    BreakSlot {
        host: HostId,
    },
    /// Force-release the migration lock, making the result unknown. If the holder is still alive,
    /// the caller is responsible for P2.
    BreakMigrationLock,
    /// Force-release a lock, but only if it is still held with this fence.
    BreakGrant {
        lock: Lock,
        fence: Fence,
    },
    /// Exclude a host from rollouts and from the capacity count (P1).
    Exclude {
        host: HostId,
    },
    /// End an exclusion.
    Include {
        host: HostId,
    },
    /// Take a host out of service under a slot, and keep it out.
    Drain {
        host: HostId,
    },
    /// End a drain: the host restarts its release and returns to service.
    Admit {
        host: HostId,
    },
    /// Drain and stop the service on all hosts at once, and keep it stopped.
    Stop,
    /// Start a stopped service.
    Start,
    /// Run the waiting `bin/contract` without further delay.
    Contract,
    /// Set the database's schema generation, for example after a restore.
    SetSchema {
        /// The new floor.
        generation: u32,
        /// Releases at or below `generation` whose migrations the database lacks.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        undo: Vec<ReleaseId>,
        /// The database has the migrations of higher generations, and lacks only their contracts.
        #[serde(default, skip_serializing_if = "crate::is_default")]
        keep_migrations: bool,
    },
    /// Record that a listed backup was restored.
    RecordRestore {
        backup: Revision,
    },
    /// Start a rolling reboot of the hosts of `@system`.
    Reboot(crate::system::Reboot),
    /// Allow the fleet level to rise, even though hosts can then no longer roll back to systems
    /// with older agents.
    AllowLevel,
    Approve {
        rollout: RolloutId,
        /// Defaults to the gates that hold the rollout, or else the first ones that need
        /// approvals.
        gate: Option<String>,
    },
    /// Override a gate, an alarm or the freeze for one rollout.
    OpenGate {
        rollout: RolloutId,
        gate: String,
    },
    /// Quarantine a release that is not the current one.
    Quarantine {
        release: ReleaseId,
    },
    /// Roll back, and quarantine the release that is rolled back.
    RollbackAndQuarantine,
    /// Distribute a release signature to the hosts.
    Sign {
        release: ReleaseId,
        signature: Signature,
    },
    ChangeSecrets(SecretsChange),
    GrantSecrets(SecretsGrant),
    /// Delete the service from hosts that no longer declare it.
    Remove(RemovalRequest),
    /// Start a job now. Without a host, the fleet chooses one.
    RunJob {
        job: JobName,
        host: Option<HostId>,
    },
    /// Make `to` the data host, now that it has a copy of the data.
    MoveData {
        /// The services that share a folder with this one, and so move with it.
        services: BTreeSet<ServiceName>,
        to: HostId,
        /// For each service, the fence of the drain or stop during which the copy was made. There is
        /// none if the old data host had no slot and ran nothing, or is gone.
        stopped_under: BTreeMap<ServiceName, Fence>,
    },
}

impl Request {
    /// Whether the request overrides a safety guarantee, and therefore requires a reason.
    #[must_use]
    pub fn requires_reason(&self) -> bool {
        matches!(
            self,
            Self::ResolveMigration { .. }
                | Self::ReleaseQuarantine { .. }
                | Self::BreakSlot { .. }
                | Self::BreakMigrationLock
                | Self::BreakGrant { .. }
                | Self::Exclude { .. }
                | Self::Revert(Revert { quarantine: true, .. })
                | Self::Stop
                | Self::AllowLevel
                | Self::OpenGate { .. }
                | Self::Quarantine { .. }
                | Self::SetSchema { .. }
                | Self::RecordRestore { .. }
                | Self::RetryMigration { .. }
        )
    }
}

/// A lock that a host may hold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Lock {
    SlotOf(HostId),
    Migration,
    Job(JobName),
}

impl ServiceContext<'_> {
    pub(in crate::fleet) fn apply_request(
        &mut self,
        by: &Operator,
        request: &Request,
        proposer: &str,
    ) -> Result<Reply, Refusal> {
        if request.requires_reason() && by.reason.trim().is_empty() {
            return Err(Refusal::ReasonMissing);
        }
        self.check_request_kind(request)?;
        self.check_no_claim(request)?;
        if matches!(request, Request::Follow(_) | Request::Restart) {
            self.check_not_stopped()?;
        }
        match request {
            Request::Push { release, policy, provenance, options } => self.push_as_owner(&Push {
                release,
                policy: policy.as_ref(),
                provenance,
                options,
                by,
            }),
            Request::Follow(reading) => self.follow_channel(reading, by),
            Request::Revert(revert) => self.atomically(|context| context.revert(revert, by)),
            Request::Rollback | Request::RollbackAndQuarantine
                if self.service.unacknowledged_rollback().is_some() =>
            {
                let quarantine = *request == Request::RollbackAndQuarantine;
                self.atomically(|it| it.revert(&Revert { quarantine, ..Revert::default() }, by))
            }
            Request::Rollback => self.atomically(|context| {
                context.start_if_restored(None, by)?;
                context.request_rollback(by)
            }),
            Request::RollbackAndQuarantine => self.atomically(|context| {
                context.start_if_restored(None, by)?;
                context.roll_back_and_quarantine(by)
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
            Request::SetFirstPolicy { policy } if self.service.accepts_first_policy() => {
                self.set_policy(policy, by)
            }
            Request::SetFirstPolicy { .. } => Ok(Reply::Done),
            Request::ResolveMigration { release, verdict } => {
                self.atomically(|context| context.resolve(release, *verdict, by))
            }
            Request::RetryMigration { release } => {
                self.atomically(|context| context.retry_migration(release, by))
            }
            Request::RecordRestore { backup } => self.record_restore(*backup, by),
            Request::ReleaseQuarantine { release } => self.lift_quarantine(release, by),
            Request::BreakSlot { host } => self.break_slot(host, by),
            Request::BreakMigrationLock => self.break_migration_lock(by),
            Request::BreakGrant { lock, fence } => self.break_grant(lock, *fence, by),
            Request::Exclude { host } => self.exclude(host, by),
            Request::Include { host } => self.include(host, by),
            Request::Drain { host } => self.drain(host, by),
            Request::Admit { host } => self.admit_host(host, by),
            Request::Contract => self.request_contract(by),
            Request::SetSchema { generation, undo, keep_migrations } => {
                self.set_schema(*generation, undo, *keep_migrations, by)
            }
            Request::ChangeSecrets(change) => {
                self.atomically(|context| context.change_secrets(change, by))
            }
            Request::GrantSecrets(grant) => self.grant_secrets(grant, by),
            Request::Remove(removal) => self.remove(removal, by),
            Request::RunJob { job, host } => self.run_job(job, host.as_ref(), by),
            Request::MoveData { services, to, stopped_under } => {
                self.atomically(|context| context.move_data(services, to, stopped_under, by))
            }
            Request::Stop => self.stop(by),
            Request::Start => self.request_start(by),
            Request::Sign { release, signature } => self.sign(release, signature, by, proposer),
        }
    }
}
