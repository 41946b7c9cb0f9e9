//! The part of `status` that describes a service's database.

use std::{collections::BTreeSet, time::Duration};

use api::{millis, v1};
use model::{
    ServiceName,
    fleet::{Backup, Database, Fleet, Program, Service, Timer},
};

use crate::cluster::leadership::Leadership;

pub(super) fn database(
    leadership: &Leadership,
    fleet: &Fleet,
    name: &ServiceName,
    service: &Service,
) -> Option<v1::Database> {
    let Database { mut partners, floor, contracted, last_backup, history } =
        service.database().clone();
    partners.retain(|name| {
        fleet.services.get(name).is_some_and(|it| !it.is_removed() || it.contract().is_some())
    });
    let hosts = [name].into_iter().chain(&partners).flat_map(|name| fleet.hosts_declaring(name));
    let backup_hosts: BTreeSet<_> = hosts
        .filter(|(_, host_service)| host_service.declaration.backs_up)
        .map(|(host, _)| host)
        .collect();
    let due = history.unfinished.contracts.iter().filter(|due| floor.generation <= due.generation);
    let contracts =
        [name].into_iter().chain(&partners).filter_map(|name| contract(leadership, fleet, name));
    let database = v1::Database {
        contract: contracts.min_by_key(|contract| contract.generation),
        backups: history.backups.iter().map(|it| backup(it)).collect(),
        failed: history.unfinished.failed.iter().map(program).collect(),
        due_contracts: due.map(program).collect(),
        ahead: service.ahead().iter().map(ToString::to_string).collect(),
        only_backup_host: backup_hosts
            .first()
            .filter(|_| backup_hosts.len() == 1)
            .map(ToString::to_string),
        restored_backup: history.restored.map(|backup| backup.0),
        floor: floor.generation,
        raised_by: floor.raised_by.map(Into::into),
        floor_backup: floor.backup,
        last_backup,
        partners: partners.into_iter().map(Into::into).collect(),
        contracted,
    };
    (database != v1::Database::default()).then_some(database)
}

fn program(program: &Program) -> v1::SchemaProgram {
    v1::SchemaProgram {
        program: program.task.to_string(),
        service: program.service.to_string(),
        release: program.release.to_string(),
        generation: program.generation,
    }
}

fn backup(backup: &Backup) -> v1::DatabaseBackup {
    v1::DatabaseBackup {
        id: backup.id.0,
        name: backup.name.clone(),
        host: backup.host.to_string(),
        at_ms: backup.at.0,
        before: Some(program(&backup.before)),
        floor: backup.floor.generation,
        generation: backup.generation,
        failed: backup.unfinished.failed.iter().map(program).collect(),
        unproven: backup.is_unproven,
        abandoned: backup.is_abandoned,
    }
}

fn contract(
    leadership: &Leadership,
    fleet: &Fleet,
    name: &ServiceName,
) -> Option<v1::PendingContract> {
    let service = fleet.services.get(name)?;
    let contract = service.contract()?;
    // Use the leader's timer. The replicated `contract.waited` lags by up to a minute, which would
    // overstate how long a rollback is still possible.
    let waited = leadership.sightings().map_or(Duration::ZERO, |(sightings, now)| {
        sightings.elapsed(name, contract.rollout, Timer::Contract, now)
    });
    Some(v1::PendingContract {
        service: name.to_string(),
        release: contract.release.id.to_string(),
        generation: contract.release.generation(),
        state: Some(contract.state.clone().into()),
        due_in_ms: contract.due_in(&service.policy, waited.max(contract.waited)).map(millis),
    })
}
