//! The text output of `push --dry-run`.
//!
//! In the API's names, `...Ahead` marks a planned step: `TurnAhead` is a batch of hosts, and
//! `GoingAhead` is one host in a batch. `there` lists the hosts that already run the release, and a
//! `sick` host is already out of service.

use std::fmt::Write as _;

use api::{
    enum_label,
    v1::{
        GatePoint, GateState, GoingAhead, Hold, HostBusy, HostReason, MigratePer, MigrationAhead,
        MigrationAheadWord, Outcome, PreviewEnd, PreviewPushResponse, PreviewStart, TurnAhead,
        WaveAhead,
    },
};
use model::RolloutId;

use super::{
    gates,
    ids::short,
    paint::{Paint, pad},
    text::{date, join_truncated},
};

/// Maximum number of batches to list per wave.
const BATCHES_SHOWN: usize = 12;
/// Maximum number of hosts per list.
const HOSTS_SHOWN: usize = 12;

pub(crate) fn text(response: &PreviewPushResponse, paint: Paint) -> String {
    let all = || [response].into_iter().chain(&response.also);
    // The services of a push start together.
    let is_gated = all().any(has_closed_start);
    let plans: String = all().map(|it| plan(it, is_gated, paint)).collect();
    // Take the outcome from a service that would change, not from one that already runs the
    // release.
    let changing = all().find(|it| !it.waves.is_empty()).unwrap_or(response);
    format!(
        "{plans}{}\n{}",
        describe_end(changing, paint),
        paint.faint("nothing was changed (dry run)")
    )
}

fn assets(response: &PreviewPushResponse) -> Option<String> {
    let definition = response.release.as_ref()?.definition.as_ref()?;
    let service = definition.services.iter().find(|it| it.service == response.service)?;
    let folder = &service.settings.iter().find(|it| it.key == "assets")?.value;
    Some(format!("the files in {folder} become public before the first host is updated"))
}

fn plan(response: &PreviewPushResponse, is_gated: bool, paint: Paint) -> String {
    let release = response.release.as_ref().map(|release| &*release.id).unwrap_or_default();
    let mut text = format!(
        "{} to {}: {}\n",
        paint.strong(&short(release)),
        paint.strong(&response.service),
        describe_start(response, is_gated)
    );
    let mut line = |label: &str, value: &str| {
        if !value.is_empty() {
            let _ = writeln!(text, "  {} {value}", pad(&paint.faint(label), 15));
        }
    };
    response.warnings.iter().for_each(|warning| line("warning", &paint.busy(warning)));
    line("out of service", &reasons(&response.out));
    line("updating", &busy(&response.busy));
    line("up to date", &join_truncated(&response.there, HOSTS_SHOWN));
    line("will fetch", &join_truncated(&response.fetch, HOSTS_SHOWN));
    for (position, gate) in response.gates.iter().enumerate() {
        line(if position == 0 { "gates" } else { "" }, &gates::painted(gate, paint));
    }
    if response.downtime {
        line("downtime", &paint.busy("all hosts would stop first"));
    }
    for (position, change) in response.definition_changes.iter().enumerate() {
        line(if position == 0 { "definition" } else { "" }, change);
    }
    for job in &response.jobs {
        line("job", &format!("{}: {} ({})", job.job, job.schedule, job.zone));
        let times: Vec<String> = job.next_ms.iter().map(|at| date(*at)).collect();
        let next = format!("next: {} UTC", times.join(", "));
        line("", if times.is_empty() { "would not run: no host allows jobs" } else { &next });
    }
    line("assets", &assets(response).unwrap_or_default());
    line("schema", &response.release.as_ref().and_then(super::schema_line).unwrap_or_default());
    line("migration", &response.migration.as_ref().map(migration).unwrap_or_default());
    for wave in &response.waves {
        let canary = if wave.canary { " (canary)" } else { "" };
        line(
            &format!("wave {}{canary}", wave.number.saturating_add(1)),
            &first_batch(wave, response.max_unavailable),
        );
        for batch in wave.turns.iter().skip(1).take(BATCHES_SHOWN - 1) {
            line("", &describe_batch(batch, response.max_unavailable));
        }
        let more = wave.turns.len().saturating_sub(BATCHES_SHOWN);
        if more > 0 {
            line("", &paint.faint(&format!("and {more} more batches")));
        }
        if !wave.waiting.is_empty() && !wave.turns.is_empty() {
            line(
                "",
                &paint.busy(&format!("{} would wait", join_truncated(&wave.waiting, HOSTS_SHOWN))),
            );
        }
        if wave.soak_ms != 0 {
            line(
                "",
                &paint.faint(&format!("then soak for {} before the next wave", time(wave.soak_ms))),
            );
        }
    }
    if !response.no_previous_apply.is_empty() {
        let hosts = join_truncated(&response.no_previous_apply, HOSTS_SHOWN);
        line(
            "no way back",
            &paint
                .busy(&format!("no previous bin/apply on {hosts}: a failure there is not undone")),
        );
    }
    if response.service == api::SYSTEM && !response.waves.is_empty() {
        line("not checked", "whether every host accepts the system, and which hosts would reboot");
    }
    line("skipped", &reasons(&response.left_out));
    for hold in &response.holds {
        let _ = writeln!(text, "  {}", describe_hold(hold, paint));
    }
    for HostReason { host, reason } in &response.troubles {
        let _ = writeln!(text, "  {} {host} reports: {reason}", paint.busy("note:"));
    }
    text
}

fn has_closed_start(response: &PreviewPushResponse) -> bool {
    response.gates.iter().any(|gate| {
        gate.state() == GateState::Closed
            && matches!(gate.at(), GatePoint::Start | GatePoint::Unspecified)
    })
}

fn describe_start(response: &PreviewPushResponse, is_gated: bool) -> String {
    let rollout = RolloutId(response.other.unwrap_or_default());
    let is_over = response.waves.is_empty() && response.end() == PreviewEnd::Over;
    let mut text = match response.start() {
        PreviewStart::Now if is_gated => "would be staged now, and then wait".to_owned(),
        PreviewStart::Now => "would start immediately".to_owned(),
        PreviewStart::Joins if is_over => format!("already deployed by {rollout}"),
        PreviewStart::Joins => format!("would join {rollout}, which is already deploying it"),
        PreviewStart::Supersedes => {
            format!("would supersede {rollout} once it is staged on all hosts")
        }
        PreviewStart::Waits => format!("would wait for {rollout} to finish"),
        PreviewStart::Unspecified => {
            format!("would start: {}", enum_label::<PreviewStart>(response.start))
        }
    };
    if let Some(replaced) = response.replaces {
        let _ = write!(text, "; {}, which is queued, would be superseded", RolloutId(replaced));
    }
    text
}

fn reasons(hosts: &[HostReason]) -> String {
    let hosts: Vec<String> =
        hosts.iter().map(|it| format!("{} ({})", it.host, it.reason)).collect();
    join_truncated(&hosts, HOSTS_SHOWN)
}

fn busy(hosts: &[HostBusy]) -> String {
    let busy = |it: &HostBusy| format!("{} ({})", it.host, super::host_phase(it.phase));
    join_truncated(&hosts.iter().map(busy).collect::<Vec<_>>(), HOSTS_SHOWN)
}

fn migration(planned: &MigrationAhead) -> String {
    let hosts = join_truncated(&planned.hosts, HOSTS_SHOWN);
    match (planned.word(), planned.per()) {
        (MigrationAheadWord::NotNeeded, _) => String::new(),
        (MigrationAheadWord::Done, _) => "it has already run".to_owned(),
        (MigrationAheadWord::NotReached, _) => "it would not be reached".to_owned(),
        (MigrationAheadWord::Runs, MigratePer::Host) => {
            format!("it would run on each host in turn: {hosts}")
        }
        (MigrationAheadWord::Runs, _) => format!("it would run once, on {hosts}"),
        (MigrationAheadWord::Unspecified, _) => enum_label::<MigrationAheadWord>(planned.word),
    }
}

fn first_batch(wave: &WaveAhead, limit: u32) -> String {
    match wave.turns.first() {
        Some(batch) => describe_batch(batch, limit),
        None => format!("{} would wait", join_truncated(&wave.waiting, HOSTS_SHOWN)),
    }
}

fn describe_batch(batch: &TurnAhead, limit: u32) -> String {
    let host = |entry: &GoingAhead| match (entry.sick, entry.beside) {
        (true, _) => format!("{} (already out)", entry.host),
        (false, true) => format!("{} (blue-green)", entry.host),
        (false, false) => entry.host.clone(),
    };
    let hosts: Vec<String> = batch.hosts.iter().map(host).collect();
    let out = if batch.hosts.iter().any(|entry| entry.beside) { "counted as out" } else { "out" };
    format!("{} {} of {limit} {out}", pad(&join_truncated(&hosts, HOSTS_SHOWN), 24), batch.out)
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

fn describe_end(response: &PreviewPushResponse, paint: Paint) -> String {
    match response.end() {
        PreviewEnd::Over if response.exit_code != 0 => {
            paint.bad(&format!("would end: {}", enum_label::<Outcome>(response.outcome)))
        }
        PreviewEnd::Over if response.waves.is_empty() => paint.good("nothing to do"),
        PreviewEnd::Over if response.holds.iter().any(|hold| hold.name == "gate_closed") => {
            paint.busy("would wait for the window, and then continue")
        }
        PreviewEnd::Over if response.service == api::SYSTEM => {
            paint.good("would complete, if every host accepts the system and passes its trial")
        }
        PreviewEnd::Over => {
            paint.good("would complete, if every host stages it and becomes healthy")
        }
        PreviewEnd::Cut if response.exit() != 0 => paint.bad("unknown: too many hosts to preview"),
        PreviewEnd::Cut => {
            paint.busy("no blocker was found; there are too many hosts to list all turns")
        }
        PreviewEnd::Held if response.holds.iter().any(|hold| hold.name == "gate_approval") => {
            paint.busy("would wait there for approval")
        }
        PreviewEnd::Held => paint.bad("would be blocked there until an operator acts"),
        PreviewEnd::Unspecified => {
            paint.busy(&format!("would end: {}", enum_label::<PreviewEnd>(response.end)))
        }
    }
}

#[cfg(test)]
mod tests {
    use model::planner::preview::End;
    use serde_json::json;

    use super::*;

    fn preview(hosts: usize, end: &End) -> PreviewPushResponse {
        let host = |number: usize| format!("h{number}");
        let reason =
            |number, reason: &str| HostReason { host: host(number), reason: reason.into() };
        let batch = |number| {
            let entry = GoingAhead { host: host(number), sick: number == 1, beside: false };
            TurnAhead { hosts: vec![entry], out: 1 }
        };
        let canary = WaveAhead {
            canary: true,
            turns: vec![batch(1)],
            soak_ms: 90_000,
            ..WaveAhead::default()
        };
        let rest = WaveAhead {
            number: 1,
            turns: (2..=hosts).map(batch).collect(),
            ..WaveAhead::default()
        };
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
        preview.fill_outcome(end);
        preview
    }

    #[test]
    fn only_a_start_gate_or_a_freeze_delays_the_start() {
        for (at, waits) in
            [(GatePoint::Start, true), (GatePoint::Unspecified, true), (GatePoint::Wave, false)]
        {
            let mut response = preview(3, &End::Held);
            response.gates = vec![api::v1::GateStatus {
                at: at.into(),
                state: GateState::Closed.into(),
                ..Default::default()
            }];
            response.also = vec![preview(3, &End::Held)];
            let text = text(&response, Paint { colored: false });
            assert_eq!(text.matches("then wait").count(), if waits { 2 } else { 0 }, "{at:?}");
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
        let preview = preview(300, &End::Finished(model::fleet::Outcome::Completed));
        let text = text(&preview, Paint { colored: false });
        assert!(text.contains("and 287 more batches"), "{text}");
        assert!(text.lines().count() < 40, "{text}");
        let json = crate::render::json::preview(&preview);
        assert_eq!(json["waves"][1]["turns"].as_array().unwrap().len(), 299);
        assert_eq!((&json["exit_code"], &json["end"]), (&json!(0), &json!("over")));
    }
}
