//! No migration or contract starts without its backup. A failed backup (a veto) halts the rollout
//! and quarantines nothing.

use std::collections::BTreeMap;

use model::{
    HostId, Release, ReleaseId, ServiceName,
    fleet::{MigrationEnd, Mutation, Report, RolloutPhase, Task},
    policy::MigratePer,
};

use super::{AppliedEntry, Verdict};
use crate::world::{Instance, World};

/// The successful backups whose migration or contract has not started yet.
#[derive(Default)]
pub(crate) struct Backups(BTreeMap<Instance, ReleaseId>);

impl Backups {
    pub(crate) fn record_success(&mut self, instance: Instance, release: &ReleaseId) {
        self.0.insert(instance, release.clone());
    }

    pub(crate) fn check_start(
        &mut self,
        world: &World,
        instance: Instance,
        release: &Release,
        task: Task,
    ) -> Verdict {
        let has_backup = self.0.remove(&instance).as_ref() == Some(&release.id);
        if !has_backup
            && !task.is_backup()
            && world.scenario.backs_up(instance.host, instance.service)
        {
            return Err((
                "backup",
                format!("{instance} starts {task} of {} without a backup", release.id),
            ));
        }
        Ok(())
    }
}

pub(crate) fn on_entry(world: &World, applied: &AppliedEntry<'_>) -> Verdict {
    let backs_up = |host: &HostId, name: &ServiceName| {
        world
            .host_number(host)
            .zip(world.service_number(name))
            .is_some_and(|(host, service)| world.scenario.backs_up(host, service))
    };
    for (name, service) in &applied.after.services {
        let mut sharing = service.database().partners.iter().chain([name]);
        if let Some(lock) = applied.new_lock(name).filter(|lock| !backs_up(&lock.host, name))
            && service
                .migrations()
                .get(&lock.release.id)
                .is_none_or(|it| it.per == MigratePer::Fleet)
            && sharing.any(|name| {
                applied
                    .after
                    .hosts_declaring(name)
                    .any(|(_, host_service)| host_service.declaration.backs_up)
            })
        {
            return Err((
                "backup",
                format!("{} gets the lock, but only other hosts have before_migrate", lock.host),
            ));
        }
        let Some(before) = applied.before.services.get(name) else { continue };
        let Some(lock) = before.migration_lock().filter(|lock| lock.task.is_backup()) else {
            continue;
        };
        let succeeded = matches!(
            applied.mutation,
            Mutation::Report {
                report: Report::MigrationEnded { end: MigrationEnd::Succeeded, .. },
                ..
            }
        );
        if succeeded || service.migration_lock() == Some(lock) {
            continue;
        }
        if before.quarantine() != service.quarantine() {
            return Err(("P6", format!("a failed backup quarantines {}", lock.release.id)));
        }
        let continues = service.active().is_some_and(|it| {
            it.phase == RolloutPhase::Migrating
                && !it.is_undo()
                && it.target.as_ref() == Some(&lock.release)
        });
        if continues && lock.task == Task::BackupForMigrate {
            return Err(("backup", format!("the rollout of {name} continues after a veto")));
        }
    }
    Ok(())
}
