//! Text output for a service's schema floor, backups and contract.

use std::fmt::Write as _;

use api::v1::{
    Database, DatabaseBackup, MigrationWord, PendingContract, SchemaProgram, StatusResponse,
};

use super::{
    migrations,
    paint::Paint,
    stale,
    text::{date, seconds, tail},
};

/// One line each for the minimum schema version, the services that share the database, the last
/// backup, the restored backup and the due contracts.
pub(crate) fn database_lines(database: &Database) -> Vec<String> {
    let Database { floor, raised_by, floor_backup, partners, .. } = database;
    let mut lines = Vec::new();
    if *floor > 0 {
        let by = raised_by
            .as_ref()
            .map_or("set by an operator".to_owned(), |id| format!("raised by {id}"));
        let backup = floor_backup
            .as_ref()
            .map(|name| format!(" after the backup {name}"))
            .unwrap_or_default();
        lines.push(format!("minimum schema version: {floor}, {by}{backup}"));
    }
    if !partners.is_empty() {
        lines.push(format!("shares its database with {}", partners.join(", ")));
    }
    lines.extend(database.last_backup_label().map(|name| format!("last backup: {name}")));
    lines.extend(database.restored_backup_label().map(|name| format!("restored from: {name}")));
    lines.extend(pending_contracts(database));
    lines
}

pub(super) fn pending_contracts(database: &Database) -> Vec<String> {
    let Database { floor, contract, .. } = database;
    let mut lines = Vec::from_iter(
        contract
            .iter()
            .map(|contract| contract_line(contract) + &rollback_window_hint(contract, *floor)),
    );
    let is_scheduled =
        |due: &&SchemaProgram| contract.as_ref().is_some_and(|it| it.generation == due.generation);
    lines.extend(database.due_contracts.iter().filter(|due| !is_scheduled(due)).map(due_line));
    lines
}

fn due_line(SchemaProgram { release, generation, .. }: &SchemaProgram) -> String {
    format!(
        "bin/contract of {release} (schema version {generation}): due before any later schema version; \
         a completed push or restart of its schema version schedules it"
    )
}

pub(crate) fn backup_line(backup: &DatabaseBackup) -> String {
    let DatabaseBackup { id, host, floor, generation, .. } = backup;
    let name = backup.name.as_deref().unwrap_or("no name");
    let before = backup.before.clone().unwrap_or_default();
    let schema = match backup.caveat() {
        Some(caveat) if !backup.failed.is_empty() || backup.unproven => caveat,
        caveat => {
            let fits = if floor < generation {
                format!("schema versions {floor} to {generation}")
            } else {
                format!("schema version {generation}")
            };
            [fits].into_iter().chain(caveat).collect::<Vec<_>>().join("; ")
        }
    };
    format!(
        "backup {id}: {name}, taken on {host} at {} UTC, before {} of {}; {schema}",
        date(backup.at_ms),
        api::format::program(&before.program),
        before.release
    )
}

/// Lines for the failed migrations and contracts, and then for the backups, newest first.
fn history(database: &Database) -> impl Iterator<Item = String> {
    let failed = database.failed.iter().map(|it| {
        format!(
            "{} of {} did not succeed, and may have changed a part of the database",
            api::format::program(&it.program),
            it.release
        )
    });
    failed.chain(database.backups.iter().rev().map(backup_line))
}

fn is_waiting(contract: &PendingContract) -> bool {
    contract.state.as_ref().is_none_or(|state| state.word() == MigrationWord::Never)
}

pub(crate) fn contract_line(contract: &PendingContract) -> String {
    let state = match contract.due_in_ms {
        _ if !is_waiting(contract) => migrations::program_state(contract.state.as_ref()),
        Some(0) => "due".to_owned(),
        Some(left) => format!("starts in {}", seconds(left)),
        None => "waits for your request".to_owned(),
    };
    format!(
        "bin/contract of {} (schema version {}): {state}",
        contract.release, contract.generation
    )
}

/// The advice for a contract that has not started. "The way back stays open" means that a rollback
/// to the previous schema version is possible until the contract runs.
fn rollback_window_hint(contract: &PendingContract, floor: u32) -> String {
    if !is_waiting(contract) || contract.due_in_ms == Some(0) {
        return String::new();
    }
    let rollback_note =
        if floor < contract.generation { "; the way back stays open until then" } else { "" };
    format!("{rollback_note}; to run it now: `deployinator contract {}`", contract.service)
}

/// The contract's state, followed by its last output.
pub(crate) fn contract_report(contract: &PendingContract) -> String {
    let output = contract.state.as_ref().map_or("", |state| &state.tail);
    contract_line(contract) + &tail(output, Paint { colored: false })
}

pub(crate) fn contract_remedy(
    PendingContract { release, service, .. }: &PendingContract,
) -> String {
    format!(
        "check the database, then record the result or retry: \
         `deployinator migration resolve {release} succeeded|failed|retry --service {service} --reason WHY`"
    )
}

/// The contract and backup entries that `migration show` prints after the migrations.
pub(super) fn programs(database: &Database) -> Vec<String> {
    let mut entries: Vec<_> = contracted_line(database).into_iter().collect();
    entries.extend(database.last_backup_label().map(|name| format!("last backup: {name}")));
    entries.extend(database.contract.iter().map(|contract| {
        let next =
            contract.needs_verdict().then(|| format!("\n  next: {}", contract_remedy(contract)));
        contract_report(contract) + &next.unwrap_or_default()
    }));
    entries
}

fn contracted_line(Database { contracted, .. }: &Database) -> Option<String> {
    (*contracted > 0).then(|| format!("contracted up to schema version {contracted}"))
}

pub(super) fn schemas(status: &StatusResponse, paint: Paint) -> String {
    let mut text = stale::banner(status, paint);
    for service in &status.services {
        let release = service.completed.as_ref().map_or("not deployed yet".to_owned(), |it| {
            format!("last completed release: {}, schema version {}", it.id, it.generation())
        });
        let _ = writeln!(text, "{}  {release}", paint.strong(&service.service));
        let database = service.database.clone().unwrap_or_default();
        let no_floor = (database.floor == 0)
            .then(|| "minimum schema version: 0, so any release may run".to_owned());
        let next = service
            .contract()
            .filter(|it| it.needs_verdict())
            .map(|it| format!("next: {}", contract_remedy(it)));
        for line in no_floor
            .into_iter()
            .chain(database_lines(&database))
            .chain(contracted_line(&database))
            .chain(history(&database))
            .chain(next)
        {
            let _ = writeln!(text, "  {line}");
        }
    }
    if status.services.is_empty() {
        text.push_str("no services");
    }
    text
}

/// The `[schema]` that the agent has read from a release. `None` if the release neither declares
/// nor changes a schema.
pub(crate) fn schema_line(release: &api::v1::Release) -> Option<String> {
    let Some(schema) = release.schema.filter(|schema| schema.generation > 0) else {
        return release.migrates.then(|| "none declared".to_owned());
    };
    let contract = if schema.contracts { ", with bin/contract" } else { "" };
    Some(format!("schema version {}, tolerates {}{contract}", schema.generation, schema.tolerates))
}
