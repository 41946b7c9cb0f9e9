//! P27: records the one host that has a service's data. The service's other hosts *stand by*: they
//! stage releases and get secrets, but start nothing.
//!
//! Guarantees:
//! - An exclusive service never runs twice, or beside its migration.
//! - A service with a data host starts nowhere else, and neither do its jobs and tasks.
//! - A move of the data needs the drain during which its copy was made.
//! - A host that obeys no leader stops its copy of the service when a member shows a later move.
//!
//! Limits:
//! - A former data host that comes back runs on its old data until it reaches such a member.
//! - A move trusts its caller to have copied the folders, and to name all services that share them.
//! - After `locks break` on a living host, a migration can start beside the service.
//! - A cluster that is recovered from before a move keeps the old data host until a host that saw
//!   the move has joined.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    Fence, HostId, Release, Revision, RolloutId, ServiceName,
    definition::DataMode,
    fleet::{
        Availability, Checkpoint, EventKind, Fleet, Host, Operator, PartState, Purpose, Refusal,
        Rejection, Reply, Rollout, Service, View,
        context::{EventWriter, ServiceContext},
        since,
    },
    policy::MigratePer,
};

/// The host that has a service's data. Of two records, the later one is greater.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DataHost {
    pub(super) since: Fence,
    pub(in crate::fleet) host: HostId,
    /// The id of the host's state directory. A reinstalled host has the name, but not the data.
    /// Empty if no disk has it.
    pub(super) state: String,
}

impl DataHost {
    /// Whether this move is later than what a host has `saved`, and to a disk other than its own.
    /// `states` are the ids that its state directory has had.
    #[must_use]
    pub fn has_left(&self, saved: &Checkpoint, states: &[String]) -> bool {
        let is_later = match &saved.summary.safeguards.data_host {
            Some(known) => self > known,
            None => self.since > saved.position(),
        };
        is_later && !states.contains(&self.state)
    }
}

impl Host {
    fn has_disk(&self, state: &String) -> bool {
        self.state == *state || self.former_states.contains(state)
    }
}

impl Service {
    /// The only host that may run the service. It may have departed, or have been reinstalled: see
    /// [`HostService::stands_by`](super::HostService::stands_by).
    #[must_use]
    pub fn data_host(&self) -> Option<&HostId> {
        self.data_host.as_ref().map(|record| &record.host)
    }

    /// Whether `host` has been the data host since before `revision`.
    pub(in crate::fleet) fn had_data_host(&self, host: &HostId, revision: Revision) -> bool {
        self.data_host.as_ref().is_some_and(|it| it.host == *host && it.since.revision < revision)
    }
}

impl View<'_> {
    /// The data host for a service that has none: its first host by name. After a failed first
    /// push it is the host of that push, because the migration may have created the data there.
    fn next_data_host(&self, (name, service): (&ServiceName, &Service)) -> Option<&HostId> {
        let mut rollouts = service.rollouts().values().rev();
        let failed_push = rollouts.find(|rollout| rollout.target.is_some()).filter(|rollout| {
            self.level >= since::REPEATED_FIRST_PUSHES
                && rollout.target.as_ref().is_some_and(|target| target.needs_data_host(name))
        });
        let hosts = || self.members(name).map(|(host, _)| host);
        let former = hosts().find(|host| failed_push.is_some_and(|push| push.has_host(host)));
        former.or(hosts().next())
    }

    /// Whether the service stops for a migration, which would be a second process on its data. The
    /// rollouts in `replaced` are about to end.
    pub(in crate::fleet) fn stops_to_migrate(
        &self,
        (name, service): (&ServiceName, &Service),
        replaced: &[RolloutId],
    ) -> bool {
        let is_exclusive = |release: &Release| release.is_exclusive(name);
        if service.policy.downtime || service.last_completed().is_some_and(is_exclusive) {
            return true;
        }
        if self.level < since::RUNNING_EXCLUSIVES {
            return service.open_targets().any(is_exclusive);
        }

        let open = service.active().into_iter().chain(service.next());
        let targets = open.filter(|it| !replaced.contains(&it.id)).flat_map(|it| &it.target);
        // A host can run a release whose rollout was replaced before it completed.
        let running = self.members(name).filter(|(_, it)| !it.stands_by).flat_map(|(_, it)| {
            it.current.iter().chain(it.change.iter().flat_map(|change| &change.to))
        });
        targets.chain(running).any(is_exclusive)
    }
}

impl Fleet {
    #[must_use]
    pub fn data_hosts(&self) -> BTreeMap<&ServiceName, &DataHost> {
        self.services.iter().filter_map(|(name, it)| Some((name, it.data_host.as_ref()?))).collect()
    }

    /// Runs after each log entry, because many of them add hosts or end rollouts.
    pub(in crate::fleet) fn review_data_hosts(&mut self, writer: &mut EventWriter) {
        let services = self.services.iter().filter(|(_, service)| service.data_host.is_some());
        for name in services.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            let Ok(mut context) = self.context(&name, writer) else { continue };
            if context.may_use_all_hosts() {
                context.service.data_host = None;
            }
            context.mark_standby_hosts();
        }
    }
}

impl ServiceContext<'_> {
    /// Refuses a release that needs a data host, if the fleet cannot tell which host that is.
    pub(in crate::fleet) fn check_data_mode(&self, release: &Release) -> Result<(), Rejection> {
        let needs_choice = release.needs_data_host(self.name) && self.service.data_host.is_none();
        if needs_choice && self.members().count() > 1 && !self.may_use_first_host(release) {
            let hosts = self.members().map(|(host, _)| host.clone()).collect();
            return Err(Rejection::DataOnSeveralHosts { service: self.name.clone(), hosts });
        }
        Ok(())
    }

    /// A service that never ran has no data. But it may share a folder with another service of
    /// the release, so they must all end up on one host.
    fn may_use_first_host(&self, release: &Release) -> bool {
        let view = self.view();
        let partners = view.all.iter().filter(|(name, _)| release.needs_data_host(name));
        let mut data_hosts =
            partners.filter_map(|(name, it)| it.data_host().or(view.next_data_host((name, it))));

        let service = &*self.service;
        // A push with a data host has run on that host only, which the next push gets again.
        let may_have_spread = |rollout: &Rollout| {
            self.level < since::REPEATED_FIRST_PUSHES
                || rollout.target.as_ref().is_some_and(|target| !target.needs_data_host(self.name))
        };
        let has_run = service.rollouts().values().any(|rollout| may_have_spread(rollout))
            || !service.completed().is_empty()
            || service.adoption.is_some()
            || service.may_have_kept_data()
            || self.members().any(|(_, it)| it.current.is_some());
        self.level >= since::FIRST_DATA_HOSTS
            && !has_run
            && data_hosts.all(|host| Some(host) == view.next_data_host((self.name, service)))
    }

    /// P2: a migration per host would run again on the same data after a move.
    pub(in crate::fleet) fn check_migrates_once(&self, release: &Release) -> Result<(), Rejection> {
        let is_per_host = self.service.migrates_per(release) == MigratePer::Host;
        if release.migrates && is_per_host && release.needs_data_host(self.name) {
            return Err(Rejection::DataMigratesPerHost { service: self.name.clone() });
        }
        Ok(())
    }

    /// Gives the service a data host, if a new rollout's target needs one.
    pub(in crate::fleet) fn choose_data_host(&mut self, target: Option<&Release>) {
        if self.level >= since::DATA_HOSTS
            && self.service.data_host.is_none()
            && target.is_some_and(|target| target.needs_data_host(self.name))
        {
            let host = self.view().next_data_host((self.name, self.service)).cloned();
            host.into_iter().for_each(|host| self.set_data_host(host));
        }
    }

    fn set_data_host(&mut self, host: HostId) {
        let state = self.hosts[&host].state.clone();
        self.service.data_host = Some(DataHost { since: self.writer.fence(), host, state });
        self.mark_standby_hosts();
    }

    /// Whether `"per-host"` has completed, or nothing has. A release without the key frees no host,
    /// because each would start with empty folders. Nor does a rollback, because a former data host
    /// would serve its old copy.
    fn may_use_all_hosts(&self) -> bool {
        let service = &*self.service;
        let is_per_host = |it: &Release| it.data_mode(self.name) == Some(DataMode::PerHost);
        let mut running = self.members().filter_map(|(_, it)| it.current.as_ref());
        let push = self.rollouts_newest_first().next().filter(|it| it.deploys_new_code());
        let is_intended = push.and_then(|it| it.target.as_ref()).is_some_and(is_per_host)
            || self.members().all(|(_, it)| !it.stands_by);

        service.last_completed().is_none_or(|it| is_per_host(it) && is_intended)
            && service.open_targets().all(is_per_host)
            && service.adoption.is_none()
            && running.all(is_per_host)
            && self.members().all(|(_, it)| it.change.is_none() || it.is_parked())
    }

    /// Derives each host's `stands_by` from the data host.
    pub(in crate::fleet) fn mark_standby_hosts(&mut self) {
        let lacks_data = |host: &HostId| {
            let record = self.service.data_host.as_ref();
            record.is_some_and(|it| it.host != *host || !self.hosts[host].has_disk(&it.state))
        };
        let outdated = self.members().filter(|(host, it)| it.stands_by != lacks_data(host));
        for host in outdated.map(|(host, _)| host.clone()).collect::<Vec<_>>() {
            let Ok(host_service) = self.host_mut(&host) else { continue };
            host_service.stands_by = !host_service.stands_by;
            if host_service.stands_by {
                self.withdraw(&host);
            }
            self.touch();
        }
    }

    /// Takes back every permission to start from a host that now stands by.
    fn withdraw(&mut self, host: &HostId) {
        self.revoke(host);
        for id in [self.service.active_id(), self.service.next_id()].into_iter().flatten() {
            self.set_part(id, host, PartState::Dropped);
        }

        let Ok(host_service) = self.host_mut(host) else { return };
        (host_service.failed, host_service.was_stuck) = (None, false);
        if let Some(change) = &mut host_service.change
            && change.purpose == Purpose::Park
        {
            change.to = None;
        }
    }

    /// Changes the data host of this service and of `services`. Call it atomically.
    pub(in crate::fleet) fn move_data(
        &mut self,
        services: &BTreeSet<ServiceName>,
        to: &HostId,
        stopped_under: &BTreeMap<ServiceName, Fence>,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        for name in [self.name].into_iter().chain(services) {
            let fence = stopped_under.get(name).copied();
            self.switch_to(name, |context| context.move_service(to, fence, by))??;
        }
        Ok(Reply::Done)
    }

    fn move_service(
        &mut self,
        to: &HostId,
        stopped_under: Option<Fence>,
        by: &Operator,
    ) -> Result<(), Refusal> {
        if self.service.data_host.is_none() {
            return Err(Rejection::NoDataHost { service: self.name.clone() }.into());
        }
        if !self.host(to)?.stands_by {
            return Ok(());
        }
        self.view().check_disks(self.name)?;
        let from = self.members().find(|(_, it)| !it.stands_by).map(|(host, _)| host.clone());
        if let Some(from) = &from {
            self.check_data_unchanged(from, stopped_under)?;
        }

        self.set_data_host(to.clone());
        let action = format!("move the data to {to}");
        self.emit(None, None, EventKind::OperatorAction { action, by: by.clone() });
        if let Some(from) = &from {
            self.host_mut(from)?.parked = None;
            self.return_to_service(from)?;
        }
        Ok(())
    }

    /// Fails if the host may have written to its data since the copy began.
    fn check_data_unchanged(&self, host: &HostId, fence: Option<Fence>) -> Result<(), Refusal> {
        let record = self.host(host)?;
        let is_stopped = match &record.change {
            Some(change) => record.is_parked() && fence == Some(change.fence),
            None => {
                fence.is_none()
                    && record.current.is_none()
                    && record.availability == Availability::Out
            }
        };
        if !is_stopped || self.service.migration_lock().is_some() {
            let service = self.name.clone();
            return Err(Rejection::DataInUse { service, host: host.clone() }.into());
        }
        Ok(self.view().check_no_jobs((self.name, self.service), |_| true)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Incarnation, Revision};

    fn moved(revision: u64, state: &str) -> DataHost {
        let since = Fence { incarnation: Incarnation::default(), revision: Revision(revision) };
        DataHost { since, host: "h1".parse().unwrap(), state: state.into() }
    }

    #[test]
    fn only_a_later_move_to_another_disk_counts() {
        let mut saved = Checkpoint { revision: Revision(30), ..Checkpoint::default() };
        let own = ["own".to_owned()];
        assert!(moved(40, "other").has_left(&saved, &own));
        assert!(!moved(20, "other").has_left(&saved, &own), "all hosts run it since");

        saved.summary.safeguards.data_host = Some(moved(10, "own"));
        assert!(moved(20, "other").has_left(&saved, &own), "a restored voter reuses revisions");
        assert!(!moved(5, "other").has_left(&saved, &own));
        assert!(!moved(40, "own").has_left(&saved, &own));
    }
}
