//! The part of `status` that describes a service's database.

use std::{collections::BTreeSet, time::Duration};

use api::{millis, v1};
use model::{
    ServiceName,
    fleet::{Backup, Database, EventKind, Fleet, Program, Service, Timer},
};

use crate::context::Context;

pub(super) fn database(
    context: &Context,
    fleet: &Fleet,
    name: &ServiceName,
    service: &Service,
) -> Option<v1::Database> {
    let Database { partners, floor, contracted, last_backup, history } = service.database.clone();
    let hosts = [name].into_iter().chain(&partners).flat_map(|name| fleet.declaring(name));
    let backup_hosts: BTreeSet<_> =
        hosts.filter(|(_, here)| here.declaration.backs_up).map(|(host, _)| host).collect();
    let due = history.unfinished.contracts.iter().filter(|due| floor.generation <= due.generation);
    let contracts = [name].into_iter().chain(&partners).filter_map(|name| contract(context, fleet, name));
    let database = v1::Database {
        contract: contracts.min_by_key(|contract| contract.generation),
        backups: history.backups.iter().map(|it| backup(it)).collect(),
        failed: history.unfinished.failed.iter().map(program).collect(),
        due_contracts: due.map(program).collect(),
        ahead: service.ahead.iter().map(ToString::to_string).collect(),
        only_backup_host: backup_hosts.first().filter(|_| backup_hosts.len() == 1).map(ToString::to_string),
        restored_backup: restored_backup(fleet, name, &service.database),
        floor: floor.generation,
        raised_by: floor.raised_by.map(Into::into),
        floor_backup: floor.backup,
        last_backup,
        partners: partners.into_iter().map(Into::into).collect(),
        contracted,
    };
    (database != v1::Database::default()).then_some(database)
}

/// The backup that was restored since the last one was taken. Only the event log records that.
fn restored_backup(fleet: &Fleet, name: &ServiceName, database: &Database) -> Option<u64> {
    let newest = database.history.backups.last()?.id;
    let since = fleet.events.iter().rev().take_while(|event| newest < event.revision);
    let own = since.filter(|event| {
        event.service.as_ref().is_some_and(|it| it == name || database.partners.contains(it))
    });
    for event in own {
        let EventKind::Asked { what, .. } = &event.kind else { continue };
        if let Some(id) = what.strip_prefix("record the restore of backup ") {
            return id.parse().ok();
        }
        if what.starts_with("set the schema generation") {
            break;
        }
    }
    None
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

fn contract(context: &Context, fleet: &Fleet, name: &ServiceName) -> Option<v1::PendingContract> {
    let service = fleet.services.get(name)?;
    let contract = service.contract.as_ref()?;
    // The committed time lags by up to a minute, which would overstate how long a rollback is possible.
    let waited = context.leadership.sightings().map_or(Duration::ZERO, |(sightings, now)| {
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use model::{
        Revision,
        fleet::{Act, Command, Operator, Reply, Request, SUPPORTED_LEVEL, Task},
        time::WallTime,
    };

    use super::*;

    fn web() -> ServiceName {
        "web".parse().unwrap()
    }

    fn take_backup(fleet: &mut Fleet, id: u64) {
        let release = "dir-2222".parse().unwrap();
        fleet.services.entry(web()).or_default().database.history.backups.push(Arc::new(Backup {
            id: Revision(id),
            name: None,
            host: "h1".parse().unwrap(),
            at: WallTime(0),
            before: Program { generation: 1, task: Task::Contract, service: web(), release },
            generation: 0,
            floor: Default::default(),
            contracted: 0,
            unfinished: Default::default(),
            is_unproven: false,
            is_abandoned: false,
            undone: BTreeSet::new(),
        }));
    }

    fn ask(fleet: &mut Fleet, revision: u64, request: Request) {
        let act = Act::Ask { service: web(), by: Operator::new("ann", "restored"), request };
        let command = Command { proposer: "p".into(), sequence: revision, at: WallTime(0), act };
        assert_eq!(fleet.apply(Revision(revision), &command), Reply::Done);
    }

    #[test]
    fn a_restore_is_shown_until_the_schema_is_set_or_a_backup_is_taken() {
        let restored = |fleet: &Fleet| restored_backup(fleet, &web(), &fleet.services[&web()].database);
        let mut fleet = Fleet::default();
        fleet.level = SUPPORTED_LEVEL;
        take_backup(&mut fleet, 1);
        take_backup(&mut fleet, 2);
        assert_eq!(restored(&fleet), None);
        ask(&mut fleet, 3, Request::RecordRestore { backup: Revision(1) });
        assert_eq!(restored(&fleet), Some(1));
        ask(&mut fleet, 4, Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations: false });
        assert_eq!(restored(&fleet), None);
        ask(&mut fleet, 5, Request::RecordRestore { backup: Revision(2) });
        assert_eq!(restored(&fleet), Some(2));
        take_backup(&mut fleet, 6);
        assert_eq!(restored(&fleet), None);
    }
}
