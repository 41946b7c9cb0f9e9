//! P3 gate: a host starts a release only if it needs no migration, or if its migration has really
//! succeeded and is recorded as succeeded.

use model::Release;

use super::{Verdict, p02_migrate_once::MigrateOnce};
use crate::{HostIndex, ServiceIndex, world::World};

pub(crate) fn check_start(
    world: &World,
    migrations: &MigrateOnce,
    host: HostIndex,
    service: ServiceIndex,
    release: &Release,
) -> Verdict {
    if !release.migrates {
        return Ok(());
    }
    let record = world.fleet.services.get(&world.services[service]);
    let state = record.map(|record| record.migration(release, &world.hosts[host].name));
    // If a restore has undone the migration, a host that already has the release may still restart
    // it. The module `recorded` checks that no other host gets the release.
    if !migrations.was_undone(&release.id)
        && !world.recoveries.has_gap
        && !state.as_ref().is_some_and(model::fleet::MigrationState::allows_start)
    {
        let state = state.map_or_else(|| "not known".to_owned(), |state| state.to_string());
        return Err(("P3", format!("h{host} starts {}, and its migration is {state}", release.id)));
    }
    if !migrations.has_succeeded(world, host, service, &release.id) {
        return Err((
            "P3",
            format!("h{host} starts {}, and its migration never really succeeded", release.id),
        ));
    }
    Ok(())
}
