//! The text output of `migration show`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
};

use api::{
    application::Names,
    enum_label,
    v1::{Migration, MigrationState, MigrationWord, ServiceStatus, StatusResponse},
};
use model::fleet::Provenance;

use super::{dates, paint::Paint, stale, text::tail};

/// The number of releases whose migrations are always listed.
const RELEASES_SHOWN: usize = 10;

pub(crate) fn migration_line(migration: &Migration) -> String {
    let on_host = migration.host.as_ref().map(|host| format!(" on {host}")).unwrap_or_default();
    format!(
        "migration of {}{on_host}: {}",
        migration.release,
        program_state(migration.state.as_ref())
    )
}

/// The state of a migration or contract.
pub(super) fn program_state(state: Option<&MigrationState>) -> String {
    let state = state.cloned().unwrap_or_default();
    let host = state.host.as_deref().unwrap_or_default();
    let reason = &state.reason;
    match state.word() {
        MigrationWord::Running if state.started => format!("running on {host}"),
        MigrationWord::Running => format!("assigned to {host}, not started yet"),
        MigrationWord::Failed => format!("failed: {reason}"),
        MigrationWord::Unknown => format!("result unknown on {host}: {reason}"),
        _ => enum_label::<MigrationWord>(state.word),
    }
}

/// A migration, with the services that have the same record of it.
struct Entry<'a> {
    migration: &'a Migration,
    services: Vec<&'a ServiceStatus>,
}

impl Entry<'_> {
    /// Whether it has ended, and needs no attention.
    fn is_settled(&self) -> bool {
        let is_fixed = |service: &&ServiceStatus| {
            let mut entries = service.quarantine.iter();
            entries.any(|it| it.release == self.migration.release && service.is_outdated(it))
        };
        match self.migration.state_kind() {
            MigrationWord::Succeeded | MigrationWord::NotNeeded => true,
            MigrationWord::Failed => self.services.iter().all(is_fixed),
            _ => false,
        }
    }

    fn text(&self, names: &Names, paint: Paint) -> String {
        let migration = self.migration;
        let line = names.apply(&migration_line(migration));
        let line = match migration.state_kind() {
            MigrationWord::Failed | MigrationWord::Unknown => paint.bad(&line),
            MigrationWord::Running => paint.busy(&line),
            _ => line,
        };
        let time = migration.pushed_ms.map(|at_ms| paint.faint(&dates::minute(at_ms)) + "  ");
        let services: Vec<_> = self.services.iter().map(|it| it.service.as_str()).collect();
        let output = migration.state.as_ref().map(|state| &*state.tail).unwrap_or_default();
        let mut text = format!(
            "{}{}  {line}{}\n",
            time.unwrap_or_default(),
            paint.strong(&services.join(", ")),
            tail(output, paint)
        );
        if migration.state_kind() == MigrationWord::Unknown {
            let _ = writeln!(
                text,
                "  next: find out the result, then record it: \
                 `deployinator migration resolve {} succeeded|failed|retry --service {} --reason WHY`",
                migration.release, services[0]
            );
        }
        text
    }
}

/// The migrations of all services, oldest first. Those of a shared database appear once.
fn entries(status: &StatusResponse) -> Vec<Entry<'_>> {
    let mut entries: Vec<Entry<'_>> = Vec::new();
    let mut positions: BTreeMap<_, usize> = BTreeMap::new();
    for service in &status.services {
        let partners = service.database.iter().flat_map(|database| &database.partners);
        let database = partners.chain([&service.service]).min();
        for migration in &service.migrations {
            let key = (database, &migration.release, &migration.host, migration.state_kind());
            // Each service resolves an unknown result itself, so each needs its own command.
            let is_shared = migration.state_kind() != MigrationWord::Unknown;
            if let Some(position) = positions.get(&key).filter(|_| is_shared) {
                entries[*position].services.push(service);
            } else {
                positions.insert(key, entries.len());
                entries.push(Entry { migration, services: vec![service] });
            }
        }
    }
    entries.sort_by_key(|entry| entry.migration.pushed_ms);
    entries
}

/// Removes the settled migrations of all but the newest releases, and returns the line that counts
/// them.
fn fold(entries: &mut Vec<Entry<'_>>) -> String {
    let mut newest = BTreeSet::new();
    for entry in entries.iter().rev() {
        if newest.len() < RELEASES_SHOWN {
            newest.insert(&entry.migration.release);
        }
    }
    let folded: Vec<_> = entries
        .extract_if(.., |entry| entry.is_settled() && !newest.contains(&entry.migration.release))
        .collect();
    if folded.is_empty() {
        return String::new();
    }

    let failed =
        folded.iter().filter(|entry| entry.migration.state_kind() == MigrationWord::Failed).count();
    let failures = if failed == 0 { String::new() } else { format!(", {failed} failed") };
    format!("earlier: {} succeeded{failures}; --details lists them\n", folded.len() - failed)
}

pub(super) fn migrations(
    status: &StatusResponse,
    empty_message: &str,
    details: bool,
    paint: Paint,
) -> String {
    let mut entries = entries(status);
    let mut names = Names::default();
    let mut text = String::new();
    if !details {
        status.services.iter().for_each(|service| names.add_migrations(service));
        text = fold(&mut entries);
    }
    for entry in &entries {
        text += &entry.text(&names, paint);
        if details && let Some(git_rev) = &entry.migration.git_rev {
            let _ = writeln!(text, "  commit {}", Provenance::describe_revision(git_rev));
        }
    }
    for service in &status.services {
        for program in service.database.iter().flat_map(super::database::programs) {
            let _ = writeln!(text, "{}  {program}", paint.strong(&service.service));
        }
    }
    stale::banner(status, paint) + if text.is_empty() { empty_message } else { &text }
}
