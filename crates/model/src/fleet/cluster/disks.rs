//! P25: blocks a service while a host's disk is ahead of the log, until an operator chooses one of
//! them (fleet level 6).
//!
//! The newer disk does not win by itself, because a compromised host could then choose releases.
//!
//! Limits:
//! - The fleet follows its log until the host with the newer disk has joined.
//! - There is no choice after `cluster recover --from`, which chooses the backup, or if the host
//!   returns after 16 more changes of the service.
//! - "Recoveries" in `docs/simulation.md` has the limits of all promises after a loss.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    Fence, HostId, ServiceName,
    fleet::{
        EventKind, Fleet, Holdings, HostService, Milestone, Obstacle, Operator, Refusal, Rejection,
        Reply, Request, Safeguards, Service, Summary, View,
        context::{EventWriter, ServiceContext},
        since,
    },
    time::WallTime,
};

/// A host's checkpoint that does not come from this log.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Disk {
    /// The host's claim, which awaits the choice.
    Ahead(Arc<Holdings>),
    /// The host follows the log, although it has saved this milestone.
    Accepted(Milestone),
}

impl HostService {
    /// The state on the host's disk, while that is ahead of the log.
    pub fn claim(&self) -> Option<&Arc<Holdings>> {
        match &self.disk {
            Some(Disk::Ahead(holdings)) => Some(holdings),
            Some(Disk::Accepted(_)) | None => None,
        }
    }

    /// Keeps a later choice of this disk from counting its secrets as proof of a grant.
    pub(in crate::fleet) fn drop_claim_to_secrets(&mut self) {
        if let Some(Disk::Ahead(holdings)) = &mut self.disk {
            Arc::make_mut(holdings).batches.clear();
        }
    }

    pub(in crate::fleet) fn end_claim(&mut self) {
        if let Some(claim) = self.claim() {
            self.disk = claim.checkpoint.summary.safeguards.milestone.map(Disk::Accepted);
        }
    }
}

impl Holdings {
    fn milestone(&self) -> Option<Fence> {
        self.checkpoint.summary.milestone()
    }
}

impl Service {
    /// P14: refuses a disk whose release later rollouts have put below the floor.
    fn check_return_to(&self, claim: &Holdings) -> Result<(), Refusal> {
        let summary = &claim.checkpoint.summary;
        let saved_at = summary.safeguards.milestone.map(|milestone| milestone.at);
        match summary.completed.last() {
            Some(release) if self.rollouts().values().any(|it| Some(it.began) > saved_at) => {
                self.check_floor(release)
            }
            _ => Ok(()),
        }
    }
}

impl Summary {
    /// The topics of the saved changes that the log lacks.
    fn differences(&self, log: &Self) -> Vec<&'static str> {
        // The ignored fields follow from the others, or their loss does no harm.
        let Self {
            incarnation: _,
            policy,
            completed,
            targets,
            is_stalled: _,
            floor,
            contracted,
            partners: _,
            undone,
            ahead,
            secrets,
            staged_secrets,
            channels: _,
            is_stopped,
            git_revs: _,
            safeguards,
        } = self;
        let Safeguards {
            started_contract: _,
            level: _,
            milestone: _,
            freeze,
            quarantine,
            unsettled,
            migrated: _,
            migrate_per: _,
            broken,
            database_since,
            job_links,
            revoked,
            folder_lists: _,
            data_host,
            data_receipt: _,
        } = safeguards;
        let logged = &log.safeguards;

        let has_other_code =
            completed.last().map(|it| &it.id) != log.completed.last().map(|it| &it.id);
        let has_other_database = floor.generation > log.floor.generation
            || *contracted > log.contracted
            || (undone, ahead) != (&log.undone, &log.ahead)
            || *database_since != logged.database_since
            || !unsettled.is_subset(&logged.unsettled)
            || !broken.is_subset(&logged.broken);
        let has_other_secrets = (secrets, staged_secrets, revoked)
            != (&log.secrets, &log.staged_secrets, &logged.revoked);

        // A lost thaw or a lost end of a quarantine only makes the log stricter.
        let checks = [
            ("release", has_other_code),
            ("open rollouts", !log.targets.starts_with(targets)),
            ("database", has_other_database),
            ("quarantines", quarantine.keys().any(|id| !logged.quarantine.contains_key(id))),
            ("jobs", *job_links != logged.job_links),
            ("data host", *data_host > logged.data_host),
            ("secrets", has_other_secrets),
            ("policy", *policy != log.policy),
            ("stop", *is_stopped != log.is_stopped),
            ("freeze", freeze.is_some() && logged.freeze.is_none()),
        ];
        checks.into_iter().filter(|(_, differs)| *differs).map(|(name, _)| name).collect()
    }
}

impl View<'_> {
    /// Fails while the disk of one of the service's hosts is ahead. Excluded hosts block nothing.
    pub(crate) fn check_disks(&self, service: &ServiceName) -> Result<(), Obstacle> {
        let mut hosts = self.members(service);
        match hosts.find(|(_, it)| it.claim().is_some() && it.excluded.is_none()) {
            Some((host, _)) => {
                Err(Obstacle::DiskAhead { service: service.clone(), host: host.clone() })
            }
            None => Ok(()),
        }
    }
}

impl Fleet {
    /// The topics in which a host's saved state differs from the service's.
    pub(crate) fn differences(&self, service: &Service, holdings: &Holdings) -> Vec<&'static str> {
        holdings.checkpoint.summary.differences(&self.summary(service))
    }

    /// Lets the hosts of earlier clusters follow this log without a question. Call it after the
    /// restore of a backup, which is the operator's choice.
    pub fn prefer_log(&mut self) {
        self.prefers_log = self.level >= since::DISK_COMPARISON;
        for host in self.hosts.values_mut().map(Arc::make_mut) {
            host.services.values_mut().for_each(|host_service| host_service.end_claim());
        }
    }

    /// Records whether a host's saved state is ahead of the log.
    pub(in crate::fleet) fn compare_disk(
        &mut self,
        host: &HostId,
        name: &ServiceName,
        holdings: &Holdings,
        is_enrolment: bool,
        writer: &mut EventWriter,
    ) -> Result<Reply, Refusal> {
        let context = self.context(name, writer)?;
        let checkpoint = &holdings.checkpoint;
        let accepted = checkpoint.summary.safeguards.milestone.map(Disk::Accepted);
        if context.host(host)?.disk == accepted || context.service.trail.knows(&checkpoint.summary)
        {
            return Ok(Reply::Done);
        }

        self.pass_incarnation(checkpoint.summary.incarnation, writer);
        // A restore overrules only earlier clusters. This one keeps its nonce in every incarnation.
        let is_of_other_cluster =
            is_enrolment || checkpoint.summary.incarnation.nonce() != self.incarnation.nonce();
        // A restore of the log does not bring moved data back.
        let has_moved = checkpoint.summary.safeguards.data_host > self.services[name].data_host;
        let is_overruled = self.prefers_log && is_of_other_cluster && !has_moved;
        // A host that has run nothing may still know that the log's release must not start.
        let service = &self.services[name];
        let is_relevant = !holdings.is_empty() || service.last_completed().is_some();
        let is_ahead =
            !is_overruled && is_relevant && !self.differences(service, holdings).is_empty();

        let mut context = self.context(name, writer)?;
        context.host_mut(host)?.disk =
            if is_ahead { Some(Disk::Ahead(holdings.clone().into())) } else { accepted };
        context.touch();
        context.reconcile_rename(holdings);
        context.reconcile_migration_grants(host, &holdings.migrations);
        context.settle_started(holdings);

        if context.view().check_disks(name).is_err() {
            let changing = context.members().filter(|(_, it)| it.change.is_some());
            let hosts: Vec<HostId> = changing.map(|(host, _)| host.clone()).collect();
            hosts.iter().for_each(|host| context.revoke(host));
        }
        Ok(Reply::Done)
    }

    /// Continues from the `disk` of a host in each service for which it is ahead. Without one,
    /// continues from the log in all services.
    pub(in crate::fleet) fn choose(
        &mut self,
        disk: Option<&HostId>,
        by: &Operator,
        writer: &mut EventWriter,
    ) -> Result<Reply, Refusal> {
        self.check_not_replaced()?;
        if by.reason.trim().is_empty() {
            return Err(Refusal::ReasonMissing);
        }
        let mut claims = BTreeMap::new();
        for (_, record) in self.present().filter(|(host, _)| disk.is_none_or(|disk| disk == *host))
        {
            for (name, host_service) in &record.services {
                claims.extend(host_service.claim().map(|claim| (name.clone(), claim.clone())));
            }
        }
        if claims.is_empty() {
            return Err(Rejection::NoDiskAhead { host: disk.cloned() }.into());
        }

        if disk.is_some() {
            claims
                .iter()
                .try_for_each(|(name, claim)| self.services[name].check_return_to(claim))?;
        }

        for (name, claim) in claims {
            let mut action = "choose the log".to_owned();
            if let Some(host) = disk {
                action = format!("choose the disk of {host}");
                let adopted = self.adopt_alone(host, &name, &claim)?;
                let may_be_broken = self.may_have_broken(&name, &claim);
                self.freeze.adopt(None, &claim.checkpoint.summary);
                let mut context = self.context(&name, writer)?;
                context.merge_adopted(&adopted, true);
                context.start_merged_hosts();
                context.adopt_database(&claim);
                if may_be_broken {
                    context.service.database.mark_broken(&claim.checkpoint.summary.completed);
                }
            }

            let mut context = self.context(&name, writer)?;
            context.end_claims(disk.map(|_| &*claim), by)?;
            context.emit(None, None, EventKind::OperatorAction { action, by: by.clone() });
        }
        Ok(Reply::Done)
    }

    /// Whether a downtime that the disk has not seen may have broken its release.
    fn may_have_broken(&self, name: &ServiceName, claim: &Holdings) -> bool {
        let service = &self.services[name];
        // Even a tolerated release must stay down until the migration has ended.
        let is_interrupted = service.is_down()
            && self.view(name, service).database_services().any(|(_, it)| it.is_migrating());
        let interrupted = service.active_id().filter(|_| is_interrupted);

        let summary = &claim.checkpoint.summary;
        let saved_at = summary.safeguards.milestone.map(|milestone| milestone.at);
        let saved_release = summary.completed.last().map(|release| &release.id);
        service.rollouts().values().any(|rollout| {
            // Clocks decide only if the log does not record where it began.
            let is_unseen = match self.predecessors.last() {
                Some(predecessor) => rollout.id.0 > predecessor.last.0,
                None => self.has_adopted || Some(rollout.began) > saved_at,
            };
            is_unseen
                && (rollout.downtime.irreversible || interrupted == Some(rollout.id))
                && rollout.target.as_ref().map(|target| &target.id) != saved_release
        })
    }

    /// The service as a new cluster would adopt it from `host`.
    fn adopt_alone(
        &self,
        host: &HostId,
        name: &ServiceName,
        claim: &Holdings,
    ) -> Result<Service, Refusal> {
        let services = [(name.clone(), Service::default())].into();
        let mut empty =
            Self { level: self.level, hosts: self.hosts.clone(), services, ..Self::default() };
        let mut writer = EventWriter::new(self.revision, self.incarnation, WallTime(0));
        let mut context = empty.context(name, &mut writer)?;

        // Hosts that are merely behind do not make the service mixed. During a rollout they count,
        // or a canary's release would pass as completed.
        let summary = &claim.checkpoint.summary;
        for (member, host_service) in self.hosts_declaring(name) {
            let other = host_service.claim();
            let is_behind =
                other.is_none_or(|other| other.checkpoint.summary.completed != summary.completed);
            context.host_mut(member)?.current = match other {
                _ if is_behind && summary.targets.is_empty() => None,
                Some(other) => other.running.clone(),
                None => host_service.current.clone(),
            };
        }
        context.adopt_holdings(host, claim);
        if self.level >= since::ADOPTED_STARTS {
            for (member, host_service) in self.hosts_declaring(name) {
                context.set_starting(member, host_service.claim().is_some_and(|it| it.is_starting));
            }
            context.review_adoption();
        }
        Ok(std::mem::take(context.service))
    }
}

impl ServiceContext<'_> {
    /// Refuses a request that a later choice could undo, or that a claiming host would not obey.
    pub(in crate::fleet) fn check_no_claim(&self, request: &Request) -> Result<(), Obstacle> {
        let also = match request {
            Request::Exclude { .. }
            | Request::Include { .. }
            | Request::Drain { .. }
            | Request::Admit { .. }
            | Request::Pause
            | Request::BreakSlot { .. }
            | Request::BreakMigrationLock
            | Request::BreakGrant { .. }
            | Request::GrantSecrets(_) => return Ok(()),
            Request::Push { options, .. } => &options.also[..],
            Request::Revert(revert) => &revert.also,
            Request::ChangeSecrets(change) => &change.also,
            _ => &[],
        };
        let view = self.view();
        [self.name].into_iter().chain(also).try_for_each(|name| view.check_disks(name))
    }

    /// Ends the claims, and records what their hosts run before the planner acts on it. A claim that
    /// is newer than the `chosen` one stays.
    fn end_claims(&mut self, chosen: Option<&Holdings>, by: &Operator) -> Result<(), Refusal> {
        let claims = self
            .members()
            .filter_map(|(host, host_service)| Some((host.clone(), host_service.claim()?.clone())));
        for (host, claim) in claims.collect::<Vec<_>>() {
            if chosen.is_some_and(|chosen| chosen.milestone() < claim.milestone()) {
                continue;
            }
            // A forged milestone must not make all future disks count as known.
            if claim.milestone() < Some(self.writer.fence()) {
                self.service.trail.adopt(&claim.checkpoint.summary);
            }

            // P27: even the choice of the log must not start the service on an old copy of its data.
            let data_host = &claim.checkpoint.summary.safeguards.data_host;
            if chosen.is_none() && *data_host > self.service.data_host {
                self.service.data_host.clone_from(data_host);
                self.service.data_receipt = claim.checkpoint.summary.safeguards.data_receipt;
            }

            let host_service = self.host_mut(&host)?;
            host_service.end_claim();
            host_service.counted |= claim.running.is_some();

            if host_service.change.is_none() {
                self.on_running_release(&host, claim.running.as_ref())?;
            }
            if claim.checkpoint.is_drained {
                self.drain(&host, &claim.checkpoint.drained_by(by, self.level))?;
            }
        }
        self.reset_jobs_after_recovery();
        Ok(())
    }
}
