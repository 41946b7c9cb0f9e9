//! The text output of `migration show`.

use std::fmt::Write as _;

use api::{
    enum_label,
    v1::{Migration, MigrationState, MigrationWord, StatusResponse},
};

use super::{paint::Paint, stale, text::tail};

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

pub(super) fn migrations(status: &StatusResponse, empty_message: &str, paint: Paint) -> String {
    let mut text = stale::banner(status, paint);
    let mut has_entries = false;
    for service in &status.services {
        for migration in &service.migrations {
            has_entries = true;
            let line = migration_line(migration);
            let line = match migration.state_kind() {
                MigrationWord::Failed | MigrationWord::Unknown => paint.bad(&line),
                MigrationWord::Running => paint.busy(&line),
                _ => line,
            };
            let _ = writeln!(text, "{}  {line}", paint.strong(&service.service));
            let lines = migration.state.as_ref().map(|state| &*state.tail).unwrap_or_default();
            text.push_str(tail(lines, paint).trim_start_matches('\n'));
            if !lines.is_empty() {
                text.push('\n');
            }
            if migration.state_kind() == MigrationWord::Unknown {
                let _ = writeln!(
                    text,
                    "  next: find out the result, then record it: \
                     `deployinator migration resolve {} succeeded|failed|retry --service {} --reason WHY`",
                    migration.release, service.service
                );
            }
        }
        for entry in service.database.iter().flat_map(super::database::programs) {
            has_entries = true;
            let _ = writeln!(text, "{}  {entry}", paint.strong(&service.service));
        }
    }
    if !has_entries {
        text.push_str(empty_message);
    }
    text
}
