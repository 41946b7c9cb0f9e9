//! The text output of `push --dry-run`.

use std::fmt::Write as _;

use api::{
    v1::{
        GatePoint, GateState, GoingAhead, Hold, HostBusy, HostReason, MigratePer, MigrationAhead,
        MigrationAheadWord, Outcome, PreviewEnd, PreviewPushResponse, PreviewStart, TurnAhead, WaveAhead,
    },
    word,
};
use model::RolloutId;

use super::{
    gates,
    ids::short,
    paint::{Paint, pad},
    text::{date, some_of},
};

/// Maximum number of batches to list per wave.
const BATCHES_SHOWN: usize = 12;
/// Maximum number of hosts per list.
const HOSTS_SHOWN: usize = 12;

pub(crate) fn text(ahead: &PreviewPushResponse, paint: Paint) -> String {
    let all = || [ahead].into_iter().chain(&ahead.also);
    let plans: String = all().map(|it| plan(it, paint)).collect();
    // Take the outcome from a service that would change, not from one that already runs the release.
    let changing = all().find(|it| !it.waves.is_empty()).unwrap_or(ahead);
    format!("{plans}{}\n{}", end(changing, paint), paint.faint("nothing was changed (dry run)"))
}

fn plan(ahead: &PreviewPushResponse, paint: Paint) -> String {
    let release = ahead.release.as_ref().map(|release| &*release.id).unwrap_or_default();
    let mut text = format!(
        "{} to {}: {}\n",
        paint.strong(&short(release)),
        paint.strong(&ahead.service),
        describe_start(ahead)
    );
    let mut line = |what: &str, how: &str| {
        if !how.is_empty() {
            let _ = writeln!(text, "  {} {how}", pad(&paint.faint(what), 15));
        }
    };
    ahead.warnings.iter().for_each(|warning| line("warning", &paint.busy(warning)));
    line("out of service", &reasons(&ahead.out));
    line("updating", &busy(&ahead.busy));
    line("up to date", &some_of(&ahead.there, HOSTS_SHOWN));
    line("will fetch", &some_of(&ahead.fetch, HOSTS_SHOWN));
    for (position, gate) in ahead.gates.iter().enumerate() {
        line(if position == 0 { "gates" } else { "" }, &gates::painted(gate, paint));
    }
    if ahead.downtime {
        line("downtime", &paint.busy("all hosts would stop first"));
    }
    for (position, change) in ahead.definition_changes.iter().enumerate() {
        line(if position == 0 { "definition" } else { "" }, change);
    }
    for job in &ahead.jobs {
        line("job", &format!("{}: {} ({})", job.job, job.schedule, job.zone));
        let times: Vec<String> = job.next_ms.iter().map(|at| date(*at)).collect();
        let next = format!("next: {} UTC", times.join(", "));
        line("", if times.is_empty() { "would not run: no host allows jobs" } else { &next });
    }
    line("schema", &ahead.release.as_ref().and_then(super::schema_line).unwrap_or_default());
    line("migration", &ahead.migration.as_ref().map(migration).unwrap_or_default());
    for wave in &ahead.waves {
        let canary = if wave.canary { " (canary)" } else { "" };
        line(
            &format!("wave {}{canary}", wave.number.saturating_add(1)),
            &first_batch(wave, ahead.max_unavailable),
        );
        for turn in wave.turns.iter().skip(1).take(BATCHES_SHOWN - 1) {
            line("", &describe_batch(turn, ahead.max_unavailable));
        }
        let more = wave.turns.len().saturating_sub(BATCHES_SHOWN);
        if 0 < more {
            line("", &paint.faint(&format!("and {more} more batches")));
        }
        if !wave.waiting.is_empty() && !wave.turns.is_empty() {
            line("", &paint.busy(&format!("{} would wait", some_of(&wave.waiting, HOSTS_SHOWN))));
        }
        if wave.soak_ms != 0 {
            line("", &paint.faint(&format!("then soak for {} before the next wave", time(wave.soak_ms))));
        }
    }
    if !ahead.no_previous_apply.is_empty() {
        let hosts = some_of(&ahead.no_previous_apply, HOSTS_SHOWN);
        line(
            "no way back",
            &paint.busy(&format!("no previous bin/apply on {hosts}: a failure there is not undone")),
        );
    }
    if ahead.service == api::SYSTEM && !ahead.waves.is_empty() {
        line("not checked", "whether every host accepts the system, and which hosts would reboot");
    }
    line("skipped", &reasons(&ahead.left_out));
    for hold in &ahead.holds {
        let _ = writeln!(text, "  {}", describe_hold(hold, paint));
    }
    for HostReason { host, reason } in &ahead.troubles {
        let _ = writeln!(text, "  {} {host} reports: {reason}", paint.busy("note:"));
    }
    text
}

fn describe_start(ahead: &PreviewPushResponse) -> String {
    let rollout = RolloutId(ahead.other.unwrap_or_default());
    let is_over = ahead.waves.is_empty() && ahead.end() == PreviewEnd::Over;
    let is_held = ahead.gates.iter().any(|gate| {
        gate.state() == GateState::Closed && matches!(gate.at(), GatePoint::Start | GatePoint::Unspecified)
    });
    let mut text = match ahead.start() {
        PreviewStart::Now if is_held => "would be staged now, and then wait".to_owned(),
        PreviewStart::Now => "would start immediately".to_owned(),
        PreviewStart::Joins if is_over => format!("already deployed by {rollout}"),
        PreviewStart::Joins => format!("would join {rollout}, which is already deploying it"),
        PreviewStart::Supersedes => {
            format!("would supersede {rollout} once it is staged on all hosts")
        }
        PreviewStart::Waits => format!("would wait for {rollout} to finish"),
        PreviewStart::Unspecified => format!("would start: {}", word::<PreviewStart>(ahead.start)),
    };
    if let Some(replaced) = ahead.replaces {
        let _ = write!(text, "; {}, which is queued, would be superseded", RolloutId(replaced));
    }
    text
}

fn reasons(hosts: &[HostReason]) -> String {
    let hosts: Vec<String> = hosts.iter().map(|it| format!("{} ({})", it.host, it.reason)).collect();
    some_of(&hosts, HOSTS_SHOWN)
}

fn busy(hosts: &[HostBusy]) -> String {
    let busy = |it: &HostBusy| format!("{} ({})", it.host, super::host_phase(it.phase));
    some_of(&hosts.iter().map(busy).collect::<Vec<_>>(), HOSTS_SHOWN)
}

fn migration(ahead: &MigrationAhead) -> String {
    let hosts = some_of(&ahead.hosts, HOSTS_SHOWN);
    match (ahead.word(), ahead.per()) {
        (MigrationAheadWord::NotNeeded, _) => String::new(),
        (MigrationAheadWord::Done, _) => "it has already run".to_owned(),
        (MigrationAheadWord::NotReached, _) => "it would not be reached".to_owned(),
        (MigrationAheadWord::Runs, MigratePer::Host) => {
            format!("it would run on each host in turn: {hosts}")
        }
        (MigrationAheadWord::Runs, _) => format!("it would run once, on {hosts}"),
        (MigrationAheadWord::Unspecified, _) => word::<MigrationAheadWord>(ahead.word),
    }
}

fn first_batch(wave: &WaveAhead, limit: u32) -> String {
    match wave.turns.first() {
        Some(turn) => describe_batch(turn, limit),
        None => format!("{} would wait", some_of(&wave.waiting, HOSTS_SHOWN)),
    }
}

fn describe_batch(turn: &TurnAhead, limit: u32) -> String {
    let host = |going: &GoingAhead| match (going.sick, going.beside) {
        (true, _) => format!("{} (already out)", going.host),
        (false, true) => format!("{} (blue-green)", going.host),
        (false, false) => going.host.clone(),
    };
    let hosts: Vec<String> = turn.hosts.iter().map(host).collect();
    let out = if turn.hosts.iter().any(|going| going.beside) { "counted as out" } else { "out" };
    format!("{} {} of {limit} {out}", pad(&some_of(&hosts, HOSTS_SHOWN), 24), turn.out)
}

fn describe_hold(hold: &Hold, paint: Paint) -> String {
    let ends = hold.ends_in_ms.map(|ends| format!(", up to {}", time(ends))).unwrap_or_default();
    let line = format!("{} {}{ends}", paint.busy("blocked by:"), hold.text);
    format!("{line}\n              until {}", hold.ends_when)
}

fn time(ms: u64) -> String {
    match ms / 1000 {
        0 => format!("{ms} ms"),
        seconds @ 1..=119 => format!("{seconds} s"),
        7200.. => api::format::seconds(ms),
        seconds if seconds % 60 == 0 => format!("{} min", seconds / 60),
        seconds => format!("{} min {} s", seconds / 60, seconds % 60),
    }
}

fn end(ahead: &PreviewPushResponse, paint: Paint) -> String {
    match ahead.end() {
        PreviewEnd::Over if ahead.exit_code != 0 => {
            paint.bad(&format!("would end: {}", word::<Outcome>(ahead.outcome)))
        }
        PreviewEnd::Over if ahead.waves.is_empty() => paint.good("nothing to do"),
        PreviewEnd::Over if ahead.holds.iter().any(|hold| hold.name == "gate_closed") => {
            paint.busy("would wait for the window, and then continue")
        }
        PreviewEnd::Over if ahead.service == api::SYSTEM => {
            paint.good("would complete, if every host accepts the system and passes its trial")
        }
        PreviewEnd::Over => paint.good("would complete, if every host stages it and becomes healthy"),
        PreviewEnd::Cut => paint.busy("too many hosts to preview in full; the rest follows the same pattern"),
        PreviewEnd::Held if ahead.holds.iter().any(|hold| hold.name == "gate_approval") => {
            paint.busy("would wait there for approval")
        }
        PreviewEnd::Held => paint.bad("would be blocked there until an operator acts"),
        PreviewEnd::Unspecified => paint.busy(&format!("would end: {}", word::<PreviewEnd>(ahead.end))),
    }
}

#[cfg(test)]
mod tests {
    use model::planner::preview::End;
    use serde_json::json;

    use super::*;

    fn preview(hosts: usize, end: &End) -> PreviewPushResponse {
        let host = |number: usize| format!("h{number}");
        let reason = |number, reason: &str| HostReason { host: host(number), reason: reason.into() };
        let turn = |number| {
            let going = GoingAhead { host: host(number), sick: number == 1, beside: false };
            TurnAhead { hosts: vec![going], out: 1 }
        };
        let canary =
            WaveAhead { canary: true, turns: vec![turn(1)], soak_ms: 90_000, ..WaveAhead::default() };
        let rest = WaveAhead { number: 1, turns: (2..=hosts).map(turn).collect(), ..WaveAhead::default() };
        let mut preview = PreviewPushResponse {
            service: "web".into(),
            release: Some(api::v1::Release { id: "r2".into(), ..Default::default() }),
            start: PreviewStart::Now.into(),
            max_unavailable: 1,
            out: vec![reason(1, "silent")],
            fetch: vec![host(1), host(2)],
            migration: Some(MigrationAhead {
                word: MigrationAheadWord::Runs.into(),
                per: MigratePer::Fleet.into(),
                hosts: vec![host(1)],
            }),
            waves: vec![canary, rest],
            left_out: vec![reason(9, "excluded by ann")],
            holds: vec![Hold {
                name: "budget_spent".into(),
                text: "max_unavailable (1) is reached; out of service: h9: silent".into(),
                ends_when: "a host is back".into(),
                ..Hold::default()
            }],
            troubles: vec![reason(2, "throttled")],
            ..PreviewPushResponse::default()
        };
        preview.ends(end);
        preview
    }

    #[test]
    fn only_a_start_gate_or_a_freeze_delays_the_start() {
        for (at, waits) in
            [(GatePoint::Start, true), (GatePoint::Unspecified, true), (GatePoint::Wave, false)]
        {
            let mut ahead = preview(3, &End::Held);
            ahead.gates = vec![api::v1::GateStatus {
                at: at.into(),
                state: GateState::Closed.into(),
                ..Default::default()
            }];
            assert_eq!(describe_start(&ahead).contains("then wait"), waits, "{at:?}");
        }
    }

    #[test]
    fn preview_shows_order_and_blockers() {
        let text = text(&preview(3, &End::Held), Paint { colored: false });
        assert_eq!(
            text,
            "r2 to web: would start immediately\n\
             \x20 out of service  h1 (silent)\n\
             \x20 will fetch      h1, h2\n\
             \x20 migration       it would run once, on h1\n\
             \x20 wave 1 (canary) h1 (already out)         1 of 1 out\n\
             \x20                 then soak for 90 s before the next wave\n\
             \x20 wave 2          h2                       1 of 1 out\n\
             \x20                 h3                       1 of 1 out\n\
             \x20 skipped         h9 (excluded by ann)\n\
             \x20 blocked by: max_unavailable (1) is reached; out of service: h9: silent\n\
             \x20             until a host is back\n\
             \x20 note: h2 reports: throttled\n\
             would be blocked there until an operator acts\n\
             nothing was changed (dry run)"
        );
    }

    #[test]
    fn large_preview_is_summarised_only_in_text() {
        let preview = preview(300, &End::Over(model::fleet::Outcome::Completed));
        let text = text(&preview, Paint { colored: false });
        assert!(text.contains("and 287 more batches"), "{text}");
        assert!(text.lines().count() < 40, "{text}");
        let json = crate::render::json::preview(&preview);
        assert_eq!(json["waves"][1]["turns"].as_array().unwrap().len(), 299);
        assert_eq!((&json["exit_code"], &json["end"]), (&json!(0), &json!("over")));
    }
}
