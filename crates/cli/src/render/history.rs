//! The text output of `history`.

use std::collections::BTreeSet;

use api::{
    application::Push,
    enum_label,
    v1::{HistoryResponse, Operator, Rollout, RolloutKind},
};
use model::{RolloutId, fleet::Provenance};

use super::{
    dates,
    ids::short,
    live,
    paint::{Paint, columns, truncate},
    stale,
    table::Table,
    text::{by, date},
};

/// A longer series of successful restarts and changes of secrets takes one row.
const MAX_UNFOLDED_RESTARTS: usize = 2;

pub(crate) fn history(
    history: &HistoryResponse,
    details: bool,
    limit: u32,
    paint: Paint,
) -> String {
    let limit = if limit == 0 { usize::MAX } else { limit as usize };
    let table = match history.rollouts.first() {
        None => "no rollouts yet".to_owned(),
        Some(_) if details => rollouts(&history.rollouts, usize::MAX, paint),
        Some(first) if first.service == api::SYSTEM => rollouts(&history.rollouts, limit, paint),
        Some(_) => pushes(&history.rollouts, limit, paint),
    };
    stale::banner(history, paint) + &table
}

/// The pushes of each row, newest first. A row shows its first push, and counts the others.
fn rows(all: &[Rollout], limit: usize) -> Vec<Vec<Push<'_>>> {
    let pushes = Push::group(all);
    let is_routine = |push: &Push<'_>| {
        push.rollouts().iter().all(|rollout| {
            rollout.kind() == RolloutKind::Restart
                && rollout.exit_code() == Some(0)
                && notes(rollout).is_empty()
        })
    };
    let mut rows = Vec::new();
    for series in pushes.chunk_by(|newer, older| is_routine(newer) && is_routine(older)) {
        if series.len() > MAX_UNFOLDED_RESTARTS {
            rows.push(series.to_vec());
        } else {
            rows.extend(series.iter().map(|push| vec![push.clone()]));
        }
    }
    rows.truncate(limit);

    // The row of the undone push already says that it was rolled back.
    let listed = rows.iter().flat_map(|row| row[0].rollouts());
    let undone: BTreeSet<_> =
        listed.filter(|rollout| rollout.exit_code() != Some(0)).map(|rollout| rollout.id).collect();
    rows.retain(|row| {
        let rollout = row[0].decisive();
        rollout.exit_code() != Some(0) || rollout.rollback_of.is_none_or(|id| !undone.contains(&id))
    });
    rows
}

/// Such as "and 46 restarts and 1 change of secrets since 2026-03-01".
fn folded_note(folded: &[Push<'_>]) -> Option<String> {
    let since = dates::day(folded.last()?.decisive().began_ms);
    let secrets = folded.iter().filter(|push| push.decisive().changes_secrets).count();
    let mut counts = Vec::new();
    for (count, one, many) in [
        (folded.len() - secrets, "restart", "restarts"),
        (secrets, "change of secrets", "changes of secrets"),
    ] {
        if count > 0 {
            counts.push(format!("{count} {}", if count == 1 { one } else { many }));
        }
    }
    Some(format!("and {} since {since}", counts.join(" and ")))
}

/// A row for each push.
fn pushes(all: &[Rollout], limit: usize, paint: Paint) -> String {
    let mut table = Table::new(["", "started (UTC)", "result", "version", "by", "change"]);
    let now_ms = dates::now_ms();
    for row in rows(all, limit) {
        let push = &row[0];
        let rollout = push.decisive();
        let result = push.state_of(rollout);
        let (version, change) = version_and_change(push, all);
        table.row([
            RolloutId(rollout.id).to_string(),
            dates::short_minute(rollout.began_ms, now_ms),
            painted(&result, rollout, paint),
            version,
            rollout.by.as_ref().map(Operator::attribution).unwrap_or_default(),
            // Backticks would mark a command as our suggestion.
            change.replace('`', "'"),
        ]);

        if let Some(note) = folded_note(&row[1..]) {
            table.note(&note);
        }
        let abort = all.iter().find(|it| it.aborted && it.rollback_of == Some(rollout.id));
        if let Some(person) = abort.and_then(|it| it.by.as_ref()) {
            table.note(&format!("aborted by {}", by(person)));
        }
        let mut seen = BTreeSet::new();
        for rollout in push.rollouts() {
            let state = push.state_of(rollout);
            if state != result {
                table.note(&format!("{}: {state}", rollout.service));
            }
            for note in notes(rollout).into_iter().filter(|it| seen.insert(it.clone())) {
                table.note(&note);
            }
        }
    }

    let Some(width) = live::width() else { return table.text(paint) };
    // Notes are indented. They are wrapped later, instead of cut.
    let overflows = |line: &str| !line.starts_with(' ') && columns(line) > width;
    if table.text(paint).lines().any(overflows) {
        table.remove_column("by");
    }
    let fit = |line: &str| if overflows(line) { truncate(line, width) } else { line.to_owned() };
    table.text(paint).lines().map(fit).collect::<Vec<_>>().join("\n")
}

/// The commit, or else the release, in a form that `rollback --to` accepts; and a description.
fn version_and_change(push: &Push<'_>, all: &[Rollout]) -> (String, String) {
    let rollout = push.decisive();
    // A rollback or a restart records no commit, but the push of its release has.
    let mut earlier =
        all.iter().filter(|it| it.id <= rollout.id && release(it) == release(rollout));
    let origin = earlier.find_map(|it| it.provenance.clone()).unwrap_or_default();
    let is_dirty = origin.git_rev.ends_with(Provenance::DIRTY);
    let version =
        api::application::short_commit(&origin.git_rev).unwrap_or_else(|| release(rollout));

    let mut action = kind(rollout);
    let services: Vec<_> = push.rollouts().iter().map(|it| it.service.as_str()).collect();
    if all.iter().any(|it| !services.contains(&it.service.as_str())) {
        action = format!("{action} ({})", services.join(", "));
    } else if rollout.kind() == RolloutKind::Push && !origin.subject.is_empty() {
        action.clear();
    }
    let mut subject = if is_dirty { "uncommitted changes".to_owned() } else { origin.subject };
    if rollout.changes_secrets {
        subject.clear();
    }
    let reason = rollout.by.as_ref().map(|by| by.reason.clone()).unwrap_or_default();
    let parts: Vec<_> = [action, subject, reason].into_iter().filter(|it| !it.is_empty()).collect();
    (version, parts.join(": "))
}

/// A row for each service's rollout.
fn rollouts(all: &[Rollout], limit: usize, paint: Paint) -> String {
    let mut table = Table::new(["", "started (UTC)", "kind", "release", "state", "by"]);
    let has_several = all.iter().any(|rollout| rollout.service != all[0].service);
    for rollout in all.iter().take(limit) {
        let id = RolloutId(rollout.id);
        let state = Push::of(rollout, all).state_of(rollout);
        let by = rollout.by.as_ref().map(by).unwrap_or_default();
        let by = match &rollout.provenance {
            Some(provenance) => format!("{by}, from {provenance}"),
            None => by,
        };
        table.row([
            if has_several { format!("{id} {}", rollout.service) } else { id.to_string() },
            date(rollout.began_ms),
            kind(rollout),
            release(rollout),
            painted(&state, rollout, paint),
            by,
        ]);
        notes(rollout).iter().for_each(|note| table.note(note));
    }
    table.text(paint)
}

fn release(rollout: &Rollout) -> String {
    rollout.target.as_ref().map_or_else(|| "none".to_owned(), |release| short(&release.id))
}

fn painted(state: &str, rollout: &Rollout, paint: Paint) -> String {
    match rollout.exit_code() {
        Some(0) => paint.good(state),
        Some(_) => paint.bad(state),
        None => paint.busy(state),
    }
}

fn notes(rollout: &Rollout) -> Vec<String> {
    let mut notes = Vec::new();
    for (verb, decisions) in [("approved", &rollout.approvals), ("overridden", &rollout.overrides)]
    {
        for decision in decisions {
            let person = decision.by.as_ref().map(by).unwrap_or_default();
            notes.push(format!("{} {verb} by {person}", decision.gate));
        }
    }
    if let Some(failure) = rollout.failures.first().filter(|_| rollout.exit_code() != Some(0)) {
        notes.push(format!("failed on {}: {}", failure.host, failure.reason));
    }
    notes.extend(rollout.probation.iter().filter(|it| it.has_failed()).map(|it| it.text.clone()));
    notes.extend(rollout.fired_alarm.iter().map(|alarm| format!("alarm {alarm} fired")));
    notes
}

fn kind(rollout: &Rollout) -> String {
    let reverted = RolloutId(rollout.rollback_of.unwrap_or_default());
    match (rollout.kind(), rollout.aborted) {
        (RolloutKind::RollbackOf, false) => format!("rollback of {reverted}"),
        (RolloutKind::RollbackOf, true) => format!("abort of {reverted}"),
        (RolloutKind::Rollback, _) => "rollback".to_owned(),
        _ if rollout.changes_secrets => "change of secrets".to_owned(),
        _ if rollout.reboot.is_some() => "reboot".to_owned(),
        _ => enum_label::<RolloutKind>(rollout.kind),
    }
}
