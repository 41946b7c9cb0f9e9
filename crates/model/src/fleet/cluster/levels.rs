//! Fleet levels, which version the behaviour of `apply`. [`since`] names their rules.
//!
//! Guarantees: all replicas apply an entry under the same rules. New rules take effect at the entry
//! that raises the level, which is refused until every present host supports it. Older agents
//! cannot enrol afterwards, and a replica stops if it reaches a level that it does not support.

use crate::{
    HostId,
    definition::NewKey,
    fleet::{
        ChannelReading, EventKind, Fleet, JobReport, JobStep, Lock, Mutation, Refusal, Rejection,
        Reply, Report, Request, ResolvedContent, context::EventWriter, since, supported_level,
    },
};

/// The highest fleet level that this release supports. Increment it in each release that changes
/// `apply`.
pub const SUPPORTED_LEVEL: u32 = 8;
/// The level of release 0.3.0.
pub const LEVEL_3: u32 = 3;

/// The level of release 0.4.0.
pub const LEVEL_4: u32 = 4;

/// The level of release 0.5.0.
pub const LEVEL_5: u32 = 5;
/// The level of release 0.6.0.
pub const LEVEL_6: u32 = 6;
/// The level of release 0.7.0.
pub const LEVEL_7: u32 = 7;
/// The level of release 0.8.0.
pub const LEVEL_8: u32 = 8;

/// The fleet level is higher than this build supports.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "this agent supports fleet level {supported}, but the cluster is at {current}: install the version of \
     deployinatord that the other hosts run, or a newer one"
)]
pub struct UnsupportedLevel {
    /// The highest level that this build supports.
    pub supported: u32,
    /// The fleet's current level.
    pub current: u32,
}

impl Request {
    fn level_3_feature(&self) -> Option<&'static str> {
        Some(match self {
            Self::Push { release, .. }
            | Self::Follow(ChannelReading {
                content: ResolvedContent::Release { release, .. },
                ..
            }) if release.schema.is_some() => "releases with a deployinator.toml",
            Self::Push { options, .. } if !crate::is_default(options) => {
                "pushes with downtime or to several services"
            }
            Self::SetPolicy { policy } | Self::Push { policy: Some(policy), .. }
                if policy.has_database_keys() =>
            {
                "the policy keys downtime, contract_after and schema_of"
            }
            Self::SetPolicy { policy } | Self::Push { policy: Some(policy), .. }
                if *policy != policy.for_hosts() =>
            {
                "gates, alarms, percentages and the order by zone"
            }
            Self::Approve { .. } | Self::OpenGate { .. } => "gates",
            Self::Quarantine { .. } | Self::RollbackAndQuarantine => "manual quarantines",
            Self::Contract | Self::SetSchema { .. } => "contract and schema set",
            _ => return None,
        })
    }
}

impl Mutation {
    /// The newest key in the `deployinator.toml` of the release that this mutation pushes.
    #[must_use]
    pub fn new_key(&self) -> Option<NewKey> {
        match self {
            Self::Request {
                request:
                    Request::Push { release, .. }
                    | Request::Follow(ChannelReading {
                        content: ResolvedContent::Release { release, .. },
                        ..
                    }),
                ..
            } => release.definition.as_ref()?.newest_key(),
            _ => None,
        }
    }

    /// The feature in this mutation that older agents cannot read, and the fleet level that it
    /// requires.
    #[must_use]
    pub fn required_level(&self) -> Option<(&'static str, u32)> {
        match self {
            Self::Request { by, .. } if by.expected_policy.is_some() => {
                Some(("conditional changes of a policy", since::POLICY_PRECONDITIONS))
            }
            Self::Request {
                request:
                    Request::SetPolicy { policy }
                    | Request::SetFirstPolicy { policy }
                    | Request::Push { policy: Some(policy), .. },
                ..
            } if !policy.probation.is_zero() => Some(("policies with probation", since::PROBATION)),
            _ if let Some(key) = self.new_key() => {
                Some(("new keys of deployinator.toml", key.level))
            }
            Self::Request { request: Request::Push { options, .. }, .. }
                if options.rename_from.is_some() =>
            {
                Some(("renames of an application", since::APPLICATIONS))
            }
            Self::Request { request: Request::Revert(revert), .. }
                if revert.with_staged_secrets =>
            {
                Some(("rollbacks with staged secrets", since::ORDERED_SECRETS))
            }
            Self::Request { request: Request::Revert(revert), .. } if revert.urgent => {
                Some(("urgent rollbacks", since::FAST_ROLLOUTS))
            }
            Self::Request {
                request: Request::SetPolicy { policy } | Request::Push { policy: Some(policy), .. },
                ..
            } if !crate::is_default(&policy.after_canary) => {
                Some(("policies with after_canary", since::FAST_ROLLOUTS))
            }
            Self::Request { request: Request::MoveData { .. }, .. } => {
                Some(("moves of data", since::DATA_HOSTS))
            }
            Self::Request { request: Request::SetFirstPolicy { .. }, .. } => {
                Some(("first policies", since::FIRST_POLICIES))
            }
            Self::Job { step: JobStep::Skip { count: 1.., .. }, .. }
            | Self::Report {
                report: Report::Job(JobReport::Ended { left_processes: true, .. }),
                ..
            } => Some(("records of a job's lost work", since::LOST_JOB_WORK)),
            Self::Job { .. }
            | Self::Request {
                request: Request::RunJob { .. } | Request::BreakGrant { lock: Lock::Job(_), .. },
                ..
            }
            | Self::Report { report: Report::Job(_), .. } => Some(("jobs", since::JOBS)),
            Self::Request { request: Request::Remove(_), .. }
            | Self::Report { report: Report::Removal { .. }, .. } => {
                Some(("removals of services", since::REMOVALS))
            }
            Self::Request { request: Request::Revert(_), .. } => {
                Some(("calls of Revert", since::REVERTS))
            }
            Self::Request {
                request: Request::ChangeSecrets(_) | Request::GrantSecrets(_), ..
            }
            | Self::Report { report: Report::Secrets(_), .. } => Some(("secrets", since::SECRETS)),
            Self::Request { request: Request::RecordRestore { .. }, .. } => {
                Some(("listed backups", since::DATABASE_HISTORY))
            }
            Self::Request { request: Request::RetryMigration { .. }, .. } => {
                Some(("retries of a deployment's migration", since::MIGRATION_RETRIES))
            }
            Self::Request {
                request:
                    Request::Push { release, .. }
                    | Request::Follow(ChannelReading {
                        content: ResolvedContent::Release { release, .. },
                        ..
                    }),
                ..
            } if release.definition.is_some() => {
                Some(("releases that define their services", since::DEFINITIONS))
            }
            Self::Request { service, .. } | Self::Report { service, .. } if service.is_system() => {
                Some(("system releases", since::SYSTEMS))
            }
            Self::Request { request: Request::Reboot(_) | Request::AllowLevel, .. }
            | Self::Report { report: Report::System(_), .. } => {
                Some(("system releases", since::SYSTEMS))
            }
            Self::Enrol(enrolment)
                if enrolment.declares.keys().any(crate::ServiceName::is_system) =>
            {
                Some(("system releases", since::SYSTEMS))
            }
            Self::Request { request, .. } if let Some(feature) = request.level_3_feature() => {
                Some((feature, LEVEL_3))
            }
            Self::Request { request: Request::Sign { .. }, .. } => {
                Some(("signatures", since::SIGNATURES))
            }
            Self::Request {
                request: Request::SetPolicy { policy } | Request::Push { policy: Some(policy), .. },
                ..
            } => (!policy.beside).then_some(("policies with beside = false", since::OVERLAP)),
            Self::Request { request: Request::Stop | Request::Start, .. } => {
                Some(("stop and start", since::MAINTENANCE))
            }
            Self::Freeze { .. } | Self::Thaw { .. } => Some(("freeze and thaw", since::GATES)),
            Self::Choose { .. } | Self::Report { report: Report::Disk(_), .. } => {
                Some(("comparisons of disks", since::DISK_COMPARISON))
            }
            Self::Report { report: Report::Hung { .. }, .. } => {
                Some(("restarts after a hang", since::HEALTH_KEYS))
            }
            Self::Report { report: Report::DataRestore(_), .. } => {
                Some(("records of restores", since::DATA_RESTORES))
            }
            Self::LogReverted { .. } => Some(("records of reverted logs", since::REVERTED_LOGS)),
            Self::SetOrigin { .. } => Some(("records of a cluster's origin", since::ORIGINS)),
            Self::SetLost { .. } => Some(("records of lost hosts", since::LOST_HOSTS)),
            Self::Outbox(_) => Some(("notifications", since::NOTIFICATIONS)),
            Self::Ban { .. } | Self::LiftBan { .. } => Some(("bans", since::BANS)),
            Self::DrainHost { .. } | Self::ParkHost { .. } => {
                Some(("drains of several services at once", since::MAINTENANCE))
            }
            Self::Report { report: Report::Overlap(_), .. } => {
                Some(("overlapping releases", since::OVERLAP))
            }
            Self::Report { report: Report::HandedOff { .. }, .. } => {
                Some(("handoffs", since::HANDOFF))
            }
            _ => None,
        }
    }
}

impl Fleet {
    /// Checks that all agents can read this mutation. Call this before appending it: an unreadable
    /// entry stops a voter.
    ///
    /// # Errors
    /// The fleet's level is too low; names the hosts to upgrade.
    pub fn check_readable(&self, mutation: &Mutation) -> Result<(), Refusal> {
        let Some((feature, level)) =
            mutation.required_level().filter(|(_, level)| self.level < *level)
        else {
            return Ok(());
        };
        let behind = self.present().filter(|(_, host)| host.level < level);
        let behind: Vec<&str> = behind.map(|(host, _)| host.as_str()).collect();
        let hint = match behind.is_empty() {
            true => "it is about to be raised, try again".to_owned(),
            false => format!("upgrade the agents of {}", behind.join(", ")),
        };
        Err(Refusal::NotNow(match mutation.new_key() {
            Some(key) => key.refusal(&hint),
            None => format!("{feature} need fleet level {level}: {hint}"),
        }))
    }

    /// Checks that this build supports the current fleet level.
    ///
    /// # Errors
    /// The level is too high. The caller must stop applying entries.
    pub fn check_supported(&self) -> Result<(), UnsupportedLevel> {
        let supported = supported_level();
        if supported < self.level {
            return Err(UnsupportedLevel { supported, current: self.level });
        }
        Ok(())
    }

    /// Rejects an agent below the current level. It could otherwise become a replica, or block the
    /// next level indefinitely.
    pub(in crate::fleet) fn check_level(
        &self,
        host: &HostId,
        supported: u32,
    ) -> Result<(), Refusal> {
        if supported < self.level {
            return Err(Refusal::AgentTooOld {
                host: host.clone(),
                supported,
                current: self.level,
            });
        }
        Ok(())
    }

    pub(in crate::fleet) fn raise_level(
        &mut self,
        level: u32,
        writer: &mut EventWriter,
    ) -> Result<Reply, Refusal> {
        if level <= self.level {
            return Ok(Reply::Done);
        }
        let present = self.hosts.iter().filter(|(_, host)| host.departed.is_none());
        if let Some((host, behind)) = present.clone().find(|(_, host)| host.level < level) {
            return Err(
                Rejection::HostBelowLevel { host: host.clone(), level: behind.level }.into()
            );
        }
        if self.level_limit() < level {
            return Err(Rejection::SystemBelowLevel.into());
        }

        let reached = self.level + 1..=level;
        self.level = level;
        if reached.contains(&since::REVERTS) {
            for service in
                self.services.values_mut().filter(|service| !service.rollouts().is_empty())
            {
                service.derive_lineage();
                service.mark_ahead(|service, release| {
                    service
                        .migrations()
                        .get(&release.id)
                        .is_some_and(|migrations| migrations.undone)
                        && service.will_migrate(release)
                });
                service.changed = writer.revision;
            }
            for name in self.services.keys().cloned().collect::<Vec<_>>() {
                self.context(&name, writer)?.derive_due_contracts();
            }
            self.revoke_banned_approvals();
        }
        if reached.contains(&LEVEL_6) {
            for name in self.services.keys().cloned().collect::<Vec<_>>() {
                let mut context = self.context(&name, writer)?;
                context.service.trail.accept_until(context.writer.fence());
                context.service.derive_broken();
                context.service.derive_former_owner();
                context.link_related_jobs();
            }
        }
        if reached.contains(&since::ORIGINS) {
            self.record_forming(writer.at);
        }

        writer.emit(None, None, None, EventKind::LevelRaised { level });
        Ok(Reply::Done)
    }
}
