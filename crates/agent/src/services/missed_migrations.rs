//! Notices that a data host's disk is from before a migration that ran on it.
//!
//! The log counts that migration as done, so the host starts the new release on the old data.

use std::path::Path;

use api::v1::Notice;
use host::ledger;
use model::{
    HostId, ReleaseId, ServiceName,
    fleet::{Fleet, MigrationState},
};

/// `status` prints each notice after the host's name.
pub(crate) fn notices(fleet: &Fleet, host: &HostId, state: &Path) -> Vec<String> {
    let notice = |name| {
        let release = missed_release(fleet, host, state, name)?;
        Some(format!(
            "{}, as after a restore from a snapshot. If the folders of {name} have its database, {release} runs on an old schema: push a new release, which migrates it",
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
    let partners = &service.database().partners;
    let runs_only_here = |partner| {
        fleet.services.get(partner).is_some_and(|it| it.data_host() == Some(host))
            || fleet.hosts_declaring(partner).all(|(other, _)| other == host)
    };
    if service.migration(release, host) != MigrationState::Succeeded
        || !partners.iter().all(runs_only_here)
    {
        return None;
    }

    let mut rollouts = service.rollouts().values();
    let push = rollouts.find(|it| it.target.as_ref().is_some_and(|to| to.id == release.id))?;
    let load = |name| ledger::load(&ledger::service_dir(state, name)).ok();
    // Data that arrived after the push has brought its schema along.
    let mut newest = load(name)?.data_receipt?.since.revision;
    for name in partners.iter().chain([name]) {
        newest = load(name)?.migration.map_or(newest, |it| newest.max(it.fence.revision));
    }
    (newest.0 < push.id.0).then_some(&release.id)
}
