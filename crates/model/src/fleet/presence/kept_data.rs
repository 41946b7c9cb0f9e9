//! Protects the data of a removed service through the loss of the log (fleet level 7).
//!
//! A removal deletes the service's checkpoint. In its place, a host that has kept data saves this
//! record, and offers it at each enrolment. From fleet level 8 on, every host saves it for a service
//! with a database, because that may be elsewhere.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    ApplicationName, Fence, HostId, ReleaseId, ServiceName,
    fleet::{
        Fleet, Host, Migrations, Operator, Outcome, Removal, RemovalState, Service, Summary, Trail,
        context::{EventWriter, ServiceContext},
        since,
    },
    time::WallTime,
};

/// The part of a removed service's state that protects its data.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct KeptData {
    owner: Option<ApplicationName>,
    /// Has only the database's state, the quarantines and the milestone.
    summary: Arc<Summary>,
    /// The migrations of the releases in the service's history.
    migrations: BTreeMap<ReleaseId, Arc<Migrations>>,
    /// The earlier records that this one includes.
    trail: Trail,
    /// The folders with data. The host fills this in.
    pub folders: Vec<String>,
    /// The service has a database, so a host without folders saves the record too.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    has_database: bool,
}

impl KeptData {
    pub(in crate::fleet) fn protects_anything(&self) -> bool {
        self.has_database || !self.folders.is_empty()
    }

    /// Whether a rollout that completed on other hosts has outdated this record. The record of a
    /// host's own files stays.
    pub(in crate::fleet) fn ends_at(&self, deployed_at: WallTime) -> bool {
        self.folders.is_empty() && self.saved_at() < Some(deployed_at)
    }

    fn saved_at(&self) -> Option<WallTime> {
        self.summary.safeguards.milestone.map(|milestone| milestone.at)
    }

    /// An outdated log must not overwrite a record before it has taken it.
    pub(in crate::fleet) fn replaces(&self, saved: &Self) -> bool {
        self.trail.knows(&saved.summary)
    }

    /// Whether a release has completed since, whose checkpoint protects the data, or another
    /// application has taken the service.
    pub(in crate::fleet) fn ends_with(&self, summary: &Summary) -> bool {
        (!summary.completed.is_empty() && summary.milestone() > self.summary.milestone())
            || summary.safeguards.database_since > self.summary.safeguards.database_since
    }
}

impl Summary {
    pub(in crate::fleet) fn milestone(&self) -> Option<Fence> {
        self.safeguards.milestone.map(|milestone| milestone.fence)
    }
}

impl Service {
    pub(in crate::fleet) fn kept_data(&self, level: u32) -> Option<KeptData> {
        let has_data = self.data_owner().is_some() || self.is_removed();
        if !has_data || !self.completed().is_empty() {
            return None;
        }

        let mut summary = Summary::default();
        let trail = self.kept_trail();
        trail.checkpoint(&mut summary);
        self.database.checkpoint(&mut summary);
        self.releases.checkpoint(self, &mut summary);
        let mut migrations = self.migrations().clone();
        migrations.retain(|id, _| self.rollouts().is_empty() || self.release(id).is_some());
        migrations.values_mut().for_each(|record| Arc::make_mut(record).discard_output());
        let has_database = level >= since::REMOVED_MIGRATIONS
            && (!migrations.is_empty() || summary.floor.generation > 0);
        Some(KeptData {
            owner: self.data_owner().or(self.former_owner()).cloned(),
            summary: summary.into(),
            migrations,
            trail,
            folders: Vec::new(),
            has_database,
        })
    }

    /// When the last completed rollout ended, unless the service was removed since.
    pub(in crate::fleet) fn deployed_at(&self) -> Option<WallTime> {
        self.last_completed()?;
        let last = self.rollouts().values().rfind(|it| it.outcome() == Some(&Outcome::Completed));
        last?.ended
    }

    /// The position of the adopted record of kept data in its log.
    pub(in crate::fleet) fn kept_position(&self) -> Option<Fence> {
        self.presence.kept.as_ref()?.milestone()
    }

    /// A record does not extend the service's own trail, because it says nothing about releases.
    fn kept_trail(&self) -> Trail {
        let mut trail = self.trail.clone();
        self.presence.kept.iter().for_each(|summary| trail.adopt(summary));
        trail
    }

    /// Whether the record is newer than this state. An operator's later decisions must stay.
    fn lacks(&self, kept: &KeptData, level: u32) -> bool {
        if self.rollouts().values().any(|rollout| Some(rollout.began) > kept.saved_at()) {
            return false;
        }
        // Another application has taken the service since.
        if level >= since::REMOVED_MIGRATIONS
            && kept.summary.safeguards.database_since < self.database_since()
        {
            return false;
        }

        // A checkpoint without a completed release names no owner.
        let lacks_owner =
            self.adoption.is_some() && self.completed().is_empty() && self.presence.kept.is_none();
        lacks_owner || !self.kept_trail().knows(&kept.summary)
    }
}

impl Fleet {
    pub(in crate::fleet) fn kept_data(&self) -> BTreeMap<ServiceName, KeptData> {
        let services = self.services.iter().filter(|_| self.level >= since::KEPT_DATA);
        services.filter_map(|(name, it)| Some((name.clone(), it.kept_data(self.level)?))).collect()
    }

    /// Tells a host which of its records have ended. For its own services, its checkpoints do that.
    pub(in crate::fleet) fn deployed_elsewhere(
        &self,
        host: &Host,
    ) -> BTreeMap<ServiceName, WallTime> {
        if self.level < since::REMOVED_MIGRATIONS {
            return BTreeMap::new();
        }
        let others = self.services.iter().filter(|(name, _)| !host.services.contains_key(*name));
        others.filter_map(|(name, it)| Some((name.clone(), it.deployed_at()?))).collect()
    }

    pub(in crate::fleet) fn adopt_kept_data(
        &mut self,
        host: &HostId,
        records: &BTreeMap<ServiceName, KeptData>,
        writer: &mut EventWriter,
    ) {
        for (name, kept) in records.iter().filter(|(name, _)| !name.is_system()) {
            // A host may come from another fleet that had a service of this name. A log that went back
            // to a snapshot was never recovered either, but shares milestones with the record.
            let is_unrelated = self.services.get(name).is_some_and(|service| {
                service.deployed_at().is_some() && !service.trail.may_overlap(&kept.trail)
            });
            if kept.folders.is_empty()
                && self.predecessors.is_empty()
                && is_unrelated
                && self.level >= since::REMOVED_MIGRATIONS
            {
                continue;
            }

            let is_news = self.services.entry(name.clone()).or_default().lacks(kept, self.level);
            if is_news && let Some(fence) = kept.summary.milestone() {
                self.pass_incarnation(fence.incarnation, writer);
            }

            let Ok(mut context) = self.context(name, writer) else { continue };
            if is_news {
                context.adopt_safeguards(host, kept);
            }
            context.record_kept_folders(host, kept);
        }
    }
}

impl ServiceContext<'_> {
    fn adopt_safeguards(&mut self, host: &HostId, kept: &KeptData) {
        let KeptData { owner, summary, migrations, trail: _, folders: _, has_database: _ } = kept;
        let has_files = self.has_kept_files(kept);
        self.adopt_kept_database(host, summary, migrations);

        // P6: the log may be from before the removal, and still deploy these.
        let service = &mut *self.service;
        let mut summary = Summary::clone(summary);
        for release in service.last_completed().into_iter().chain(service.open_targets()) {
            summary.safeguards.quarantine.remove(&release.id);
        }
        service.releases.adopt_quarantines(&summary, service.presence.kept.as_deref());

        if service.completed().is_empty() && service.active().is_none() {
            service.presence.former_owner.clone_from(owner);
        }
        if has_files {
            service.presence.data_owner.clone_from(owner);
        }
        service.presence.kept = Some(summary.into());
        self.touch();
    }

    /// Whether the host has files of the service. Below fleet level 8, every record means that.
    fn has_kept_files(&self, kept: &KeptData) -> bool {
        !kept.folders.is_empty() || self.level < since::REMOVED_MIGRATIONS
    }

    /// Lets `status` show the folders, and an operator delete them.
    fn record_kept_folders(&mut self, host: &HostId, kept: &KeptData) {
        let is_deployed = !self.service.completed().is_empty() || self.service.active().is_some();
        if is_deployed || self.service.presence.kept.is_none() {
            return;
        }
        let has_files = self.has_kept_files(kept);
        let declares = self.host(host).is_ok();
        // A host without files may have brought the same record first.
        if has_files
            && self.service.data_owner().is_none()
            && (!declares || self.level >= since::REMOVED_MIGRATIONS)
        {
            self.service.presence.data_owner.clone_from(&kept.owner);
        }
        if declares {
            return;
        }

        let is_declared = self.members().next().is_some();
        let presence = &mut self.service.presence;
        if !is_declared && !presence.is_removed {
            presence.is_removed = true;
            presence.stopped = Some(Operator::new(host.as_str(), "removed before the recovery"));
        }
        if has_files {
            let state = RemovalState::Done { kept: kept.folders.clone() };
            let removal = Removal { id: self.writer.revision, deletes_data: false, state };
            presence.removals.entry(host.clone()).or_insert(removal);
        }
        self.touch();
    }
}
