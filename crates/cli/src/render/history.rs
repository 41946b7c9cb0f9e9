//! The text output of `history`.

use api::{
    enum_label,
    v1::{HistoryResponse, Rollout, RolloutKind},
};
use model::RolloutId;

use super::{
    ids::short,
    paint::Paint,
    stale,
    table::Table,
    text::{by, date},
};

pub(crate) fn history(history: &HistoryResponse, paint: Paint) -> String {
    let mut text = stale::banner(history, paint);
    if history.rollouts.is_empty() {
        text.push_str("no rollouts yet");
        return text;
    }
    let mut table = Table::new(["", "started (UTC)", "kind", "release", "state", "by"]);
    let has_several =
        history.rollouts.iter().any(|rollout| rollout.service != history.rollouts[0].service);
    for rollout in &history.rollouts {
        let id = RolloutId(rollout.id);
        let release =
            rollout.target.as_ref().map_or_else(|| "none".to_owned(), |release| short(&release.id));
        let state = rollout.state();
        let state = match rollout.exit_code() {
            Some(0) => paint.good(&state),
            Some(_) => paint.bad(&state),
            None => paint.busy(&state),
        };
        let by = rollout.by.as_ref().map(by).unwrap_or_default();
        let by = match &rollout.provenance {
            Some(provenance) => format!("{by}, from {provenance}"),
            None => by,
        };
        table.row([
            if has_several { format!("{id} {}", rollout.service) } else { id.to_string() },
            date(rollout.began_ms),
            kind(rollout),
            release,
            state,
            by,
        ]);
        for (verb, decisions) in
            [("approved", &rollout.approvals), ("overridden", &rollout.overrides)]
        {
            for decision in decisions {
                let person = decision.by.as_ref().map(self::by).unwrap_or_default();
                table.note(&format!("{} {verb} by {person}", decision.gate));
            }
        }
        if let Some(probation) = rollout.probation.as_ref().filter(|it| it.has_failed()) {
            table.note(&probation.text);
        }
        rollout.fired_alarm.iter().for_each(|alarm| table.note(&format!("alarm {alarm} fired")));
    }
    text + &table.text(paint)
}

fn kind(rollout: &Rollout) -> String {
    let reverted = RolloutId(rollout.rollback_of.unwrap_or_default());
    match (rollout.kind(), rollout.aborted) {
        (RolloutKind::RollbackOf, false) => format!("rollback of {reverted}"),
        (RolloutKind::RollbackOf, true) => format!("abort of {reverted}"),
        (RolloutKind::Rollback, _) => "rollback".to_owned(),
        _ if rollout.reboot.is_some() => "reboot".to_owned(),
        _ => enum_label::<RolloutKind>(rollout.kind),
    }
}
