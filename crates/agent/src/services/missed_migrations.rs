//! Notices that a data host's disk is from before a migration that ran on it.
//!
//! The log counts that migration as done, so the host starts the new release on the old data.

use std::path::Path;

use api::v1::Notice;
use host::ledger;
use model::{
    HostId, ReleaseId, Revision, ServiceName,
    fleet::{Fleet, MigrationState},
    host::Ledger,
};

/// `status` prints each notice after the host's name.
pub(crate) fn notices(fleet: &Fleet, host: &HostId, state: &Path) -> Vec<String> {
    let notice = |name| {
        let release = missed_release(fleet, host, state, name)?;
        Some(format!(
            "{}, as after a restore from a snapshot. If the folders of {name} have its database, {release} runs on an old schema: push a new release that has the migration",
            Notice::UNMIGRATED
        ))
    };
    fleet.services.keys().filter_map(notice).collect()
}

/// The current release, if its migration can only have run here, and no ledger has a record of it.
fn missed_release<'a>(
    fleet: &'a Fleet,
    host: &HostId,
    state: &Path,
    name: &ServiceName,
) -> Option<&'a ReleaseId> {
    let service = fleet.services.get(name).filter(|it| it.data_host() == Some(host))?;
    let release = service.last_completed()?;
    if service.migration(release, host) != MigrationState::Succeeded {
        return None;
    }
    let ended = service.migrations().get(&release.id)?.ended;

    // The log does not say which partner ran the migration. Data that arrived later has brought
    // its schema along.
    let lacks_it = |name| {
        fleet.services.get(name).is_some_and(|it| it.had_data_host(host, ended))
            && ledger::load(&ledger::service_dir(state, name))
                .is_ok_and(|it| has_missed(&it, &release.id, ended))
    };
    service.database().partners.iter().chain([name]).all(lacks_it).then_some(&release.id)
}

fn has_missed(ledger: &Ledger, release: &ReleaseId, ended: Revision) -> bool {
    let mut migrations = ledger.migrated_before.iter().cloned().chain(ledger.migrated());
    migrations.all(|(fence, it)| fence.revision < ended && it.id != *release)
}
