//! The text output of `migration show`.

use std::fmt::Write as _;

use api::{
    v1::{Migration, MigrationState, MigrationWord, StatusResponse},
    word,
};

use super::{paint::Paint, stale, text::tail};

pub(crate) fn migration_line(known: &Migration) -> String {
    let of = known.host.as_ref().map(|host| format!(" on {host}")).unwrap_or_default();
    format!("migration of {}{of}: {}", known.release, program_state(known.state.as_ref()))
}

/// The state of a migration or contract.
pub(super) fn program_state(state: Option<&MigrationState>) -> String {
    let state = state.cloned().unwrap_or_default();
    let (host, reason) = (state.host.as_deref().unwrap_or_default(), &state.reason);
    match state.word() {
        MigrationWord::Running if state.started => format!("running on {host}"),
        MigrationWord::Running => format!("assigned to {host}, not started yet"),
        MigrationWord::Failed => format!("failed: {reason}"),
        MigrationWord::Unknown => format!("result unknown on {host}: {reason}"),
        _ => word::<MigrationWord>(state.word),
    }
}

pub(super) fn migrations(status: &StatusResponse, none: &str, paint: Paint) -> String {
    let mut text = stale::banner(status, paint);
    let mut any = false;
    for service in &status.services {
        for known in &service.migrations {
            any = true;
            let line = migration_line(known);
            let line = match known.word() {
                MigrationWord::Failed | MigrationWord::Unknown => paint.bad(&line),
                MigrationWord::Running => paint.busy(&line),
                _ => line,
            };
            let _ = writeln!(text, "{}  {line}", paint.strong(&service.service));
            let lines = known.state.as_ref().map(|state| &*state.tail).unwrap_or_default();
            text.push_str(tail(lines, paint).trim_start_matches('\n'));
            if !lines.is_empty() {
                text.push('\n');
            }
            if known.word() == MigrationWord::Unknown {
                let _ = writeln!(
                    text,
                    "  next: find out the result, then record it: \
                     `deployinator migration resolve {} succeeded|failed|retry --service {} --reason WHY`",
                    known.release, service.service
                );
            }
        }
        for entry in service.database.iter().flat_map(super::database::programs) {
            any = true;
            let _ = writeln!(text, "{}  {entry}", paint.strong(&service.service));
        }
    }
    if !any {
        text.push_str(none);
    }
    text
}
