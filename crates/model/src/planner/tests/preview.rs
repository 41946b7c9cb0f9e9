//! Checks that previews match the real rollouts.

use std::fmt::Write as _;

use super::{harness::Harness, script};
use crate::{
    HostId, Policy, Release, ServiceName,
    fleet::{EventKind, Outcome, Reply, Request, RolloutPhase},
    planner::{
        Preview,
        preview::{End, MigrationForecast, Push, Start, Turn, preview, preview_with_limit},
    },
    policy::{Gate, GatePoint},
};

/// Renders a preview for the scenario files. In the output, "up to date" lists the hosts that
/// already run the release, "against it" introduces a hold, and "ends: blocked" means that the
/// rollout would be held at that point.
pub(super) fn render(preview: &Preview) -> String {
    let mut text = String::new();
    let forecast = &preview.forecast;
    let begins = match forecast.start {
        Start::Now => "begins at once".to_owned(),
        Start::Joins { rollout } => format!("joins {rollout}"),
        Start::Supersedes { rollout } => format!("supersedes {rollout} once it is staged"),
        Start::Waits { rollout } => format!("waits for {rollout}"),
    };
    let replaces =
        forecast.replaces.map_or(String::new(), |rollout| format!(", in place of {rollout}"));
    let _ = writeln!(text, "{begins}{replaces}");
    let hosts = |hosts: &[HostId]| hosts.iter().map(HostId::as_str).collect::<Vec<_>>().join(", ");
    let with_reasons = |hosts: &[(HostId, String)]| {
        hosts.iter().map(|(host, why)| format!("{host} ({why})")).collect::<Vec<_>>().join(", ")
    };
    let busy: Vec<_> =
        forecast.busy.iter().map(|(host, phase)| (host.clone(), phase.to_string())).collect();
    for (label, list) in [
        ("out", with_reasons(&forecast.unavailable)),
        ("busy", with_reasons(&busy)),
        ("up to date", hosts(&forecast.up_to_date)),
        ("fetch", hosts(&forecast.fetch)),
        ("left out", with_reasons(&forecast.skipped)),
    ] {
        if !list.is_empty() {
            let _ = writeln!(text, "{label}: {list}");
        }
    }
    match &forecast.migration {
        MigrationForecast::NotNeeded => (),
        MigrationForecast::Done => text.push_str("migration: done before\n"),
        MigrationForecast::NotReached => text.push_str("migration: not reached\n"),
        MigrationForecast::Runs { per, hosts: migrating } => {
            let _ = writeln!(text, "migration: per {per:?} on {}", hosts(migrating));
        }
    }
    for wave in &forecast.waves {
        let canary = if wave.canary { " (canary)" } else { "" };
        let turns: Vec<String> =
            wave.turns.iter().map(|each| render_turn(each, forecast.max_unavailable)).collect();
        let soak =
            if wave.soak.is_zero() { String::new() } else { format!("; soaks {:?}", wave.soak) };
        let _ = writeln!(text, "wave {}{canary}: {}{soak}", wave.number + 1, turns.join("; "));
        if !wave.waiting.is_empty() {
            let _ = writeln!(text, "waiting: {}", hosts(&wave.waiting));
        }
    }
    for (hold, ends_in) in &preview.holds {
        let ends = ends_in.map_or(String::new(), |left| format!(", for {left:?}"));
        let _ = writeln!(text, "blocked by: {}{ends}", hold.why);
    }
    let _ = match &forecast.end {
        End::Finished(outcome) => writeln!(text, "ends: {}", outcome.label()),
        End::Held => writeln!(text, "ends: blocked"),
        End::Truncated | End::Unknown => writeln!(text, "cut short"),
    };
    text
}

fn render_turn(turn: &Turn, limit: u32) -> String {
    let host = |entry: &crate::planner::preview::TurnHost| {
        if entry.already_unavailable {
            format!("{} (already unavailable)", entry.host)
        } else {
            entry.host.to_string()
        }
    };
    let hosts: Vec<String> = turn.hosts.iter().map(host).collect();
    format!("{} with {} of {limit} out", hosts.join(", "), turn.unavailable)
}

pub(super) fn render_push(
    harness: &Harness,
    service: &ServiceName,
    release: &Release,
    policy: Option<&Policy>,
) -> String {
    match preview(&harness.fleet, &harness.sightings, harness.now, service, release, policy) {
        Ok(preview) => render(&preview),
        Err(refusal) => format!("rejected: {refusal}\n"),
    }
}

/// The predicted hosts of each wave, and the predicted order of grants.
fn predicted_order(preview: &Preview) -> (Vec<Vec<HostId>>, Vec<HostId>) {
    let waves = &preview.forecast.waves;
    let turns = |wave: &crate::planner::preview::Wave| {
        wave.turns
            .iter()
            .flat_map(|turn| turn.hosts.iter().map(|entry| entry.host.clone()))
            .collect()
    };
    let grant_order: Vec<Vec<HostId>> = waves.iter().map(turns).collect();
    let sorted = grant_order.iter().map(|wave| {
        let mut wave = wave.clone();
        wave.sort();
        wave
    });
    (sorted.collect(), grant_order.concat())
}

/// The actual hosts of each wave, and the actual order of grants.
fn actual_order(harness: &Harness, rollout: crate::RolloutId) -> (Vec<Vec<HostId>>, Vec<HostId>) {
    let rollout_events = || {
        harness.events.iter().map(|(_, event)| event).filter(|event| event.rollout == Some(rollout))
    };
    let waves = rollout_events().filter_map(|event| match &event.kind {
        EventKind::WaveStarted { hosts, .. } => {
            let mut hosts = hosts.clone();
            hosts.sort();
            Some(hosts)
        }
        _ => None,
    });
    let granted = rollout_events().filter(|event| matches!(event.kind, EventKind::Granted { .. }));
    (waves.collect(), granted.filter_map(|event| event.host.clone()).collect())
}

#[test]
fn large_preview_is_marked_as_truncated() {
    let harness = script::run_commands("fleet hosts=30 running=r1\n");
    let web = "web".parse().unwrap();
    let r2 = script::release("r2");
    let options = Default::default();
    let push = || Push { service: &web, release: &r2, policy: None, options: &options };
    let truncated =
        preview_with_limit(600, &harness.fleet, &harness.sightings, harness.now, push())
            .unwrap()
            .remove(0);
    assert_eq!(truncated.forecast.end, End::Truncated);
    let full =
        preview_with_limit(30 * 200, &harness.fleet, &harness.sightings, harness.now, push())
            .unwrap()
            .remove(0);
    assert_eq!(full.forecast.end, End::Finished(Outcome::Completed));
    let turns = |predicted: &Preview| {
        predicted.forecast.waves.iter().flat_map(|wave| wave.turns.clone()).collect::<Vec<_>>()
    };
    assert!(
        !turns(&truncated).is_empty() && turns(&full).starts_with(&turns(&truncated)),
        "the truncated preview is a prefix of the full one"
    );
}

#[test]
fn preview_matches_the_actual_rollout() {
    for hosts in 1..=7 {
        for options in
            ["", "max_unavailable=2", "max_unavailable=3 canary=2 wave=3", "wave=1 wave_soak=30s"]
        {
            for sick in 0..=hosts.min(3) {
                for name in ["r2", "m2"] {
                    let mut fleet = format!("fleet hosts={hosts} running=r1 soak=1s {options}\n");
                    for host in 0..sick {
                        let _ = writeln!(fleet, "host h{} sick", hosts - host);
                    }
                    fleet.push_str("advance 15s\n");
                    let mut harness = script::run_commands(&fleet);
                    let web = "web".parse().unwrap();
                    let release = script::release(name);
                    let now = harness.now;
                    let before = harness.fleet.clone();
                    let predicted =
                        preview(&harness.fleet, &harness.sightings, now, &web, &release, None)
                            .unwrap();
                    assert!(before == harness.fleet, "a preview changes nothing");
                    harness.events.clear();
                    let push = Request::Push {
                        release,
                        policy: None,
                        provenance: Default::default(),
                        options: Default::default(),
                    };
                    let Reply::Accepted(rollout) = harness.submit(&web, push) else {
                        panic!("not accepted")
                    };
                    let until = now + std::time::Duration::from_secs(7200);
                    while harness.fleet.services[&web].active_id().is_some() && harness.now < until
                    {
                        harness.step(until);
                    }
                    let actual = &harness.fleet.services[&web].rollouts()[&rollout];
                    let context = format!("{fleet}push {name}\n{}", self::render(&predicted));
                    assert_eq!(
                        predicted_order(&predicted),
                        actual_order(&harness, rollout),
                        "{context}"
                    );
                    let RolloutPhase::Ended { outcome } = &actual.phase else {
                        assert_eq!(predicted.forecast.end, End::Held, "{context}");
                        continue;
                    };
                    assert_eq!(predicted.forecast.end, End::Finished(outcome.clone()), "{context}");
                }
            }
        }
    }
}

#[test]
fn truncated_preview_finds_later_blockers() {
    let web = "web".parse().unwrap();
    let r2 = script::release("r2");
    let options = Default::default();
    let gate = Gate {
        name: "review".into(),
        at: GatePoint::Done,
        approvals: 1,
        self_approval: false,
        window: None,
    };
    let gated = Policy { gates: vec![gate], ..Policy::default() };

    for (commands, policy, work_limit, blocker) in [
        ("", Some(&gated), 600, "gate_approval"),
        ("drain h30\nadvance 60s\n", None, 0, "no_free_slot"),
    ] {
        let harness = script::run_commands(&format!("fleet hosts=30 running=r1\n{commands}"));
        let push = Push { service: &web, release: &r2, policy, options: &options };
        let previews =
            preview_with_limit(work_limit, &harness.fleet, &harness.sightings, harness.now, push);
        let Preview { forecast, holds, .. } = previews.unwrap().remove(0);
        assert_eq!(forecast.end, End::Held, "{blocker}");
        assert!(holds.iter().any(|(hold, _)| hold.why.name() == blocker), "{holds:?}");
    }
}
