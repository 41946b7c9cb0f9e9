//! P27: the facts with which a data host finds out that its copy is not the current one.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    HostId, ReleaseId, Revision, ServiceName,
    fleet::{Fleet, MigrationState, Service},
};

/// What a service's data host is told.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AssignedData {
    /// Another host's disk claims the data, and gets it whichever choice ends the claim.
    pub has_rival: bool,
    pub migration: Option<LocalMigration>,
}

/// The current release's migration, if it can only have run on the data host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalMigration {
    pub release: ReleaseId,
    pub ended: Revision,
    /// The log does not say which of these partners ran it.
    pub services: BTreeSet<ServiceName>,
}

impl Fleet {
    /// The service's data host and its facts, unless there is nothing to tell.
    pub(super) fn assigned_data(&self, name: &ServiceName) -> Option<(&HostId, AssignedData)> {
        let service = self.services.get(name)?;
        let host = service.data_host()?;
        let data = AssignedData {
            has_rival: self.has_rival(name, service, host),
            migration: self.local_migration(name, service, host),
        };
        (!crate::is_default(&data)).then_some((host, data))
    }

    fn has_rival(&self, name: &ServiceName, service: &Service, host: &HostId) -> bool {
        let mut others = self
            .hosts_declaring(name)
            .filter(|(other, it)| *other != host && it.excluded.is_none());
        // Only a host that claims the data for itself runs a second copy.
        others.any(|(other, it)| {
            let claimed =
                it.claim().and_then(|it| it.checkpoint.summary.safeguards.data_host.as_ref());
            claimed > service.data_host.as_ref() && claimed.is_some_and(|it| it.host == *other)
        })
    }

    fn local_migration(
        &self,
        name: &ServiceName,
        service: &Service,
        host: &HostId,
    ) -> Option<LocalMigration> {
        let release = service.last_completed()?;
        if service.migration(release, host) != MigrationState::Succeeded {
            return None;
        }
        let ended = service.migrations().get(&release.id)?.ended;
        let services: BTreeSet<_> =
            service.database().partners.iter().chain([name]).cloned().collect();

        // Data that arrived later has brought its schema along.
        let was_here =
            |name| self.services.get(name).is_some_and(|it| it.had_data_host(host, ended));
        let is_local = services.iter().all(was_here);
        is_local.then(|| LocalMigration { release: release.id.clone(), ended, services })
    }
}
