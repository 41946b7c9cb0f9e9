//! P21 safe advice: an operator who follows the advice of `status` never runs a release on an
//! incompatible database, repeats a migration that a restore has undone, skips a contract, or
//! restores a damaged backup when a good one exists.

use model::{Release, ReleaseId, Revision, fleet::Task};

use super::Verdict;
use crate::world::{Instance, World, advice::Data};

pub(crate) fn check_running(world: &World, instance: Instance, release: &ReleaseId) -> Verdict {
    let storage = &world.storage;
    if storage.is_restoring {
        return Err(("P21", format!("{instance} runs {release} during a restore")));
    }
    if world.scenario.has_advice
        && !storage.data.fits(&world.release_spec(instance.service, release).release())
    {
        return Err((
            "P21",
            format!("{instance} runs {release}, which does not fit {:?}", storage.data),
        ));
    }
    Ok(())
}

pub(crate) fn on_program_start(world: &World, release: &Release, task: Task) -> Verdict {
    let storage = &world.storage;
    let current_generation = world.storage.data.generation();
    let is_due = world.scenario.has_contract(current_generation)
        && !storage.data.contracted.contains(&current_generation);
    let problem = match task {
        _ if storage.is_restoring => "starts during a restore",
        Task::Migrate if storage.before_restore.contains(&release.id) => {
            "migrates the restored database without a push"
        }
        Task::Migrate if is_due && current_generation < release.generation() => "skips a contract",
        Task::Contract if !storage.data.fits(release) => "does not fit the database",
        _ => return Ok(()),
    };
    Err(("P21", format!("{task} of {} {problem}: {:?}", release.id, storage.data)))
}

/// The operator has begun to overwrite the database.
pub(crate) fn check_restore_start(world: &World) -> Verdict {
    for service in 0..world.services.len() {
        world
            .processes(service)
            .try_for_each(|(instance, release)| check_running(world, instance, release))?;
        if let Some(host) = (0..world.hosts.len())
            .find(|host| world.keeper(Instance::first(*host, service)).is_migrating())
        {
            return Err(("P21", format!("h{host} runs a program during a restore")));
        }
    }
    Ok(())
}

/// Checks a backup that the advice recommends for a return to `generation`, which defaults to the
/// backup's own.
pub(crate) fn check_advised_backup(
    world: &World,
    id: Revision,
    generation: Option<u32>,
) -> Verdict {
    let storage = &world.storage;
    let generation =
        generation.or(storage.backups.get(&id).map(Data::generation)).unwrap_or_default();
    let Some(advised) = storage.backups.get(&id).filter(|data| data.supports(generation)) else {
        return Err(("P21", format!("backup {id} does not fit generation {generation}")));
    };
    let is_good = |data: &Data| {
        let mut migrated = advised.migrated.iter();
        data.half_done.is_empty()
            && data.supports(generation)
            && migrated.all(|(release, release_generation)| {
                generation < *release_generation || data.migrated.contains_key(release)
            })
    };
    match storage
        .backups
        .iter()
        .find(|(other, data)| !storage.abandoned.contains(other) && is_good(data))
    {
        Some((good, _)) if !is_good(advised) => {
            Err(("P21", format!("backup {id} is damaged, and {good} is not")))
        }
        _ => Ok(()),
    }
}
