//! The replicated state machine. Every voter has a copy, which changes only through
//! [`Fleet::apply`].
//!
//! Guarantees: the same log produces the same state on every replica. Any command that would
//! violate P1 (capacity), P2 (migrate once), P3 (migrated first), P5 (evidence frees a lock) or P6
//! (a failed release stays failed) is refused. Out of scope: clocks, randomness, hash maps and
//! errors. Commands carry durations and timestamps, and a refusal is an ordinary reply.

mod access;
mod assignment;
mod cluster;
mod command;
mod context;
mod database;
mod event;
mod gates;
mod hosts;
mod jobs;
mod presence;
mod probation;
mod releases;
mod rollback;
mod rollout;
mod secrets;
mod service;
pub mod since;
pub mod stored_reason;
mod stored_text;
mod system;
#[cfg(test)]
mod tests;
mod upgrade_lock;
mod view;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

pub use self::{
    access::{
        bans::{Ban, BanRecord},
        keyring::{KeyChange, Keyring},
        tickets::{Ticket, Tickets},
    },
    assignment::{
        AssignedData, Assignment, ChangeGrant, LocalMigration, MigrationGrant, ServiceAssignment,
        TaskStep,
    },
    cluster::{
        adoption::{Adoption, UNPROVEN_MIGRATION},
        checkpoint::{Checkpoint, Holdings, Safeguards, Summary},
        disks::Disk,
        levels::{
            LEVEL_3, LEVEL_4, LEVEL_5, LEVEL_6, LEVEL_7, LEVEL_8, SUPPORTED_LEVEL, UnsupportedLevel,
        },
        mock_upgrade::{support_next_level, supported_level},
        origin::Origin,
        recovery::{Predecessor, RebuildParams},
        saved::Checkpoints,
        trail::{Milestone, Trail},
    },
    command::{
        Command, Evidence, Mutation,
        operator::{Caller, Operator},
        precondition::Basis,
        rejection::Rejection,
        reply::{Refusal, Reply},
        report::{Cause, Failure, MigrationEnd, Report},
        request::{Lock, Request},
        step::Step,
    },
    database::{
        BACKUPS_KEPT, Backup, Contract, Database, Downtime, Floor, History, Obstacle, Program,
        Recovery, Restore, RevertPath, Task, Unfinished,
        migration::{MigrationLock, MigrationState, Migrations, Verdict},
    },
    event::{
        ChangeOutcome, Event, EventKind,
        outbox::{
            EndedRollout, MESSAGES_KEPT, Message, Outbox, OutboxChange, Problem, QueuedMessage,
            Stamp, Subscription, Target,
        },
        retention::{EVENTS_KEPT, FLAPS_KEPT},
    },
    gates::{Approval, Freeze, Gating, Rights},
    hosts::{
        Availability, Declaration, Host, HostService,
        data_host::DataHost,
        data_receipt::{DataReceipt, ReceiptState},
        data_restore::DataRestore,
        enrolment::Enrolment,
    },
    jobs::{
        AssignedJobs, Job, JobEnd, JobReport, JobResult, JobRun, JobStep, JobTrigger, JobWait,
        moves::JobLinks,
    },
    presence::{
        kept_data::KeptData,
        removal::{AssignedRemoval, Removal, RemovalRequest, RemovalState},
    },
    probation::{LateFailure, Probation, ProbationState, RollbackObstacle},
    releases::{
        channel::{CHANNELS_KEPT, ChannelReading, ChannelState, ResolvedContent},
        lineage::Retreat,
        provenance::{Provenance, PushRecord},
        quarantine::Quarantine,
        signatures::{SIGNATURES_KEPT, Submission},
    },
    rollback::{
        intent::Intent,
        plan::{Ambiguity, Revert, RevertAction, RevertInput, RevertPlan},
    },
    rollout::{
        EXIT_HALTED, Outcome, Part, PartState, Rollout, RolloutKind, RolloutPhase, Timer,
        halt::{Halt, HaltedPhase},
        push::PushOptions,
        warning::Warning,
    },
    secrets::{Edits, MissingSecrets, RolloutSecrets, Secrets, SecretsChange, SecretsGrant},
    service::{COMPLETED_KEPT, RESTARTS_KEPT, ROLLOUTS_KEPT, Service, StoredService},
    upgrade_lock::{
        PhaseKind, Purpose, UpgradeLock,
        fallback::OverlapTest,
        overlap::{Order, Overlap},
        pace::{Pace, Soak},
    },
};
use self::{
    command::deduplication::Proposals,
    context::{EventWriter, ServiceContext},
    gates::freeze::FreezeState,
};
pub(crate) use self::{gates::Advance, view::View};
use crate::{ClusterId, HostId, Incarnation, Revision, ServiceName, time::WallTime};

/// The replicated state of the fleet.
///
/// The `raft` crate clones this whenever a reader still holds the previous state. Large parts are
/// therefore behind `Arc`s, and are copied only on write.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Fleet {
    /// The last log entry applied.
    pub revision: Revision,
    /// How often the cluster was rebuilt from a minority.
    pub incarnation: Incarnation,
    /// The fleet level, which selects the behaviour of `apply`.
    pub level: u32,
    /// All enrolled hosts, and a bounded number of departed ones.
    pub hosts: BTreeMap<HostId, Arc<Host>>,
    /// The removed hosts that may not enrol again, each with the known ids of its state directory.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    lost_hosts: BTreeMap<HostId, Vec<String>>,
    /// Every service that a host ever declared.
    pub services: BTreeMap<ServiceName, Service>,
    /// The last events, oldest first.
    pub events: VecDeque<Arc<Event>>,
    /// The revision of the newest evicted event.
    #[serde(rename = "forgotten")]
    pub last_evicted: Revision,
    /// The clusters that this one was rebuilt from, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub predecessors: Vec<Predecessor>,
    /// This cluster began by adopting services from one whose log was lost.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub has_adopted: bool,
    /// Whether this cluster has replaced one that was lost with all its hosts.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub origin: Origin,
    /// When this cluster formed, unless it had no use or no record of that when it reached level 8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    formed: Option<WallTime>,
    /// This cluster was restored from a backup, which its operator prefers to newer disks.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    prefers_log: bool,
    /// The lost cluster that is being restored to replace this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "gives_way")]
    pub replaced_by: Option<ClusterId>,
    #[serde(default, skip_serializing_if = "Keyring::is_empty")]
    pub keyring: Arc<Keyring>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    freeze: FreezeState,
    /// Undelivered notifications.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub outbox: Arc<Outbox>,
    /// The tickets of applied signed calls, for replay protection.
    #[serde(default, skip_serializing_if = "Tickets::is_empty")]
    calls: Arc<Tickets>,
    /// Cached replies, so that a duplicate proposal gets the original one.
    proposals: Proposals,
}

impl Fleet {
    /// Applies one log entry. Every command gets a reply, and a refused one only consumes its
    /// ticket.
    pub fn apply(&mut self, revision: Revision, command: &Command) -> Reply {
        self.revision = revision;
        if let Some(reply) = self.proposals.cached_reply(command) {
            return reply;
        }
        let mut writer = EventWriter::new(revision, self.incarnation, command.at);
        let reply = self.dispatch_once(command, &mut writer).unwrap_or_else(Reply::Refused);
        let reply = if self.level >= since::REFUSAL_CODES { reply } else { reply.without_codes() };
        self.review_queues(&mut writer);
        self.propagate_joint_failures(&mut writer);
        self.review_data_hosts(&mut writer);
        self.record_milestones(&writer);
        self.append_events(writer);
        self.proposals.cache_reply(command, revision, &reply);
        reply
    }

    /// Consumes a signed call's ticket first, so that the forwarding agent cannot replay the call
    /// even if it is refused.
    fn dispatch_once(
        &mut self,
        command: &Command,
        writer: &mut EventWriter,
    ) -> Result<Reply, Refusal> {
        let ticket = command.mutation.by().and_then(|by| by.caller.as_ref()?.ticket.as_ref());
        if let Some(ticket) = ticket
            && self.supports_keyring()
        {
            self.calls.check("signed call", ticket)?;
            Arc::make_mut(&mut self.calls).mark_used(ticket.clone());
        }
        self.dispatch(&command.proposer, &command.mutation, writer)
    }

    fn dispatch(
        &mut self,
        proposer: &str,
        mutation: &Mutation,
        writer: &mut EventWriter,
    ) -> Result<Reply, Refusal> {
        match mutation {
            Mutation::Enrol(enrolment) => self.enrol(enrolment, proposer, writer),
            Mutation::Depart { host, evidence: Evidence::Removed(by) } => {
                self.depart(host, &Evidence::Removed(self.stored_operator(by)), writer)
            }
            Mutation::Depart { host, evidence } => self.depart(host, evidence, writer),
            Mutation::SetLost { host, is_lost, by } => {
                self.check_readable(mutation)?;
                self.set_lost(host, *is_lost, self.stored_operator(by), writer)
            }
            Mutation::MarkSilent { host } => self.mark_silent(host, writer),
            Mutation::LogReverted { host } => {
                self.check_readable(mutation)?;
                let by = Operator::new(
                    host.as_str(),
                    "its log went back, as after a restore of its disk",
                );
                let action = "copy the log again".into();
                writer.emit(None, None, Some(host), EventKind::OperatorAction { action, by });
                Ok(Reply::Done)
            }
            Mutation::SetOrigin { origin } => {
                self.check_readable(mutation)?;
                self.origin = *origin;
                Ok(Reply::Done)
            }
            Mutation::Report { host, service, report } => {
                self.check_readable(mutation)?;
                if let Report::Disk(holdings) = report {
                    return self.compare_disk(host, service, holdings, false, writer);
                }
                self.prune_signature_errors(host, service, report);
                self.context(service, writer)?.apply_report(host, report)
            }
            Mutation::Plan { service, planned_at, steps } => {
                self.context(service, writer)?.apply_plan(*planned_at, steps)
            }
            Mutation::Request { service, by, request } => {
                self.check_not_replaced()?;
                self.check_readable(mutation)?;
                if let Some(expected) = &by.expected_policy {
                    self.context(service, writer)?.check_expected_policy(expected, request)?;
                }
                let (basis, rights, by) =
                    (by.basis, by.rights, Operator { basis: None, ..self.stored_operator(by) });
                self.check_approver(request, &by)?;
                if let Request::Remove(removal) = request {
                    self.prepare_removal(service, removal)?;
                }
                let mut context = self.context(service, writer)?;
                basis.map_or(Ok(()), |basis| context.check_basis(basis))?;
                context.check_rights(request, rights)?;
                if let Some(answer) = context.answer_concurrent_rollback(request, basis) {
                    return answer;
                }
                context
                    .protect_partners(request, rights, |context| {
                        context.apply_request(&by, request, proposer)
                    })
                    .map_err(|refusal| context.view().refine_busy_refusal(refusal))
            }
            Mutation::DrainHost { host, services, by } => {
                self.check_not_replaced()?;
                self.check_readable(mutation)?;
                self.drain_host(host, services, &self.stored_operator(by), writer)
            }
            Mutation::Job { service, job, step } => {
                self.check_not_replaced()?;
                self.check_readable(mutation)?;
                self.context(service, writer)?.apply_job_step(job, step)
            }
            Mutation::ParkHost { host } => {
                self.check_readable(mutation)?;
                self.park_host(host, writer)
            }
            Mutation::MarkReplaced { to, by } => self.mark_for_replacement(to, by),
            Mutation::Choose { disk, by } => {
                self.check_readable(mutation)?;
                self.choose(disk.as_ref(), &self.stored_operator(by), writer)
            }
            Mutation::Key(change) => self.change_key(change, writer),
            Mutation::RequireTls { required, by } => self.require_tls(*required, by, writer),
            Mutation::Ban { ban, by } => {
                self.check_readable(mutation).and_then(|()| self.ban(ban, by, writer))
            }
            Mutation::LiftBan { ban, by } => {
                self.check_readable(mutation).map(|()| self.lift_ban(ban, by, writer))
            }
            Mutation::Freeze { by } => {
                self.check_readable(mutation).and_then(|()| self.begin_freeze(by, writer))
            }
            Mutation::Thaw { by } => self.check_readable(mutation).map(|()| self.thaw(by, writer)),
            Mutation::Outbox(change) => {
                self.check_readable(mutation).map(|()| self.change_outbox(change, writer))
            }
            Mutation::RaiseLevel { level } => self.raise_level(*level, writer),
        }
    }

    fn context<'a>(
        &'a mut self,
        name: &'a ServiceName,
        writer: &'a mut EventWriter,
    ) -> Result<ServiceContext<'a>, Refusal> {
        let declared = || self.listed_services().map(|(name, _)| name.clone()).collect();
        if !self.services.contains_key(name) {
            return Err(Refusal::UnknownService { service: name.clone(), declared: declared() });
        }
        let mut others: Vec<_> = self.services.iter_mut().collect();
        let (name, service) =
            others.remove(others.iter().position(|(it, _)| *it == name).expect("looked up above"));
        Ok(ServiceContext {
            name,
            service,
            others,
            hosts: &mut self.hosts,
            level: self.level,
            freeze: self.freeze.current(),
            writer,
            shared_census: None,
        })
    }

    /// The hosts that are enrolled and have not departed.
    pub fn present(&self) -> impl Iterator<Item = (&HostId, &Host)> {
        let hosts = self.hosts.iter().map(|(id, host)| (id, &**host));
        hosts.filter(|(_, host)| host.departed.is_none())
    }

    /// How many hosts of `service` may be out now, with a percentage resolved.
    #[must_use]
    pub fn max_unavailable(&self, service: &ServiceName) -> u32 {
        let counted = self
            .hosts_declaring(service)
            .filter(|(_, host_service)| host_service.counts_toward_capacity())
            .count();
        self.services.get(service).map_or(1, |it| it.policy.unavailable_limit(counted))
    }

    /// The present hosts that declare `service`, each with its state for that service.
    pub fn hosts_declaring<'a>(
        &'a self,
        service: &'a ServiceName,
    ) -> impl Iterator<Item = (&'a HostId, &'a HostService)> {
        self.present()
            .filter_map(move |(id, host)| Some((id, host.services.get(service)?.as_ref())))
    }
}
