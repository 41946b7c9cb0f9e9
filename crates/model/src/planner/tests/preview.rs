//! Checks that previews match the real rollouts.

use std::fmt::Write as _;

use super::{harness::Harness, script};
use crate::{
    HostId, Policy, Release, ServiceName,
    fleet::{EventKind, Outcome, Reply, Request, RolloutPhase},
    planner::{
        Preview,
        preview::{End, MigrationAhead, Push, Start, Turn, preview, preview_with_limit},
    },
};

/// Renders a preview for the scenario files.
pub(super) fn render(preview: &Preview) -> String {
    let mut text = String::new();
    let ahead = &preview.ahead;
    let begins = match ahead.start {
        Start::Now => "begins at once".to_owned(),
        Start::Joins { rollout } => format!("joins {rollout}"),
        Start::Supersedes { rollout } => format!("supersedes {rollout} once it is staged"),
        Start::Waits { rollout } => format!("waits for {rollout}"),
    };
    let replaces = ahead.replaces.map_or(String::new(), |rollout| format!(", in place of {rollout}"));
    let _ = writeln!(text, "{begins}{replaces}");
    let hosts = |hosts: &[HostId]| hosts.iter().map(HostId::as_str).collect::<Vec<_>>().join(", ");
    let named = |hosts: &[(HostId, String)]| {
        hosts.iter().map(|(host, why)| format!("{host} ({why})")).collect::<Vec<_>>().join(", ")
    };
    let busy: Vec<_> = ahead.busy.iter().map(|(host, phase)| (host.clone(), phase.to_string())).collect();
    for (what, list) in [
        ("out", named(&ahead.out)),
        ("busy", named(&busy)),
        ("there", hosts(&ahead.there)),
        ("fetch", hosts(&ahead.fetch)),
        ("left out", named(&ahead.left_out)),
    ] {
        if !list.is_empty() {
            let _ = writeln!(text, "{what}: {list}");
        }
    }
    match &ahead.migration {
        MigrationAhead::NotNeeded => (),
        MigrationAhead::Done => text.push_str("migration: done before\n"),
        MigrationAhead::NotReached => text.push_str("migration: not reached\n"),
        MigrationAhead::Runs { per, hosts: on } => {
            let _ = writeln!(text, "migration: per {per:?} on {}", hosts(on));
        }
    }
    for wave in &ahead.waves {
        let canary = if wave.canary { " (canary)" } else { "" };
        let turns: Vec<String> = wave.turns.iter().map(|each| turn(each, ahead.max_unavailable)).collect();
        let soak = if wave.soak.is_zero() { String::new() } else { format!("; soaks {:?}", wave.soak) };
        let _ = writeln!(text, "wave {}{canary}: {}{soak}", wave.number + 1, turns.join("; "));
        if !wave.waiting.is_empty() {
            let _ = writeln!(text, "no turn: {}", hosts(&wave.waiting));
        }
    }
    for (hold, ends_in) in &preview.holds {
        let ends = ends_in.map_or(String::new(), |left| format!(", for {left:?}"));
        let _ = writeln!(text, "against it: {}{ends}", hold.why);
    }
    let _ = match &ahead.end {
        End::Over(outcome) => writeln!(text, "ends: {}", outcome.word()),
        End::Held => writeln!(text, "waits there"),
        End::Cut => writeln!(text, "cut short"),
    };
    text
}

fn turn(turn: &Turn, limit: u32) -> String {
    let host = |going: &crate::planner::preview::TurnHost| {
        if going.sick { format!("{} (sick)", going.host) } else { going.host.to_string() }
    };
    let hosts: Vec<String> = turn.hosts.iter().map(host).collect();
    format!("{} with {} of {limit} out", hosts.join(", "), turn.out)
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
    let waves = &preview.ahead.waves;
    let turns = |wave: &crate::planner::preview::Wave| {
        wave.turns.iter().flat_map(|turn| turn.hosts.iter().map(|going| going.host.clone())).collect()
    };
    let in_turn: Vec<Vec<HostId>> = waves.iter().map(turns).collect();
    let sorted = in_turn.iter().map(|wave| {
        let mut wave = wave.clone();
        wave.sort();
        wave
    });
    (sorted.collect(), in_turn.concat())
}

/// The actual hosts of each wave, and the actual order of grants.
fn actual_order(harness: &Harness, rollout: crate::RolloutId) -> (Vec<Vec<HostId>>, Vec<HostId>) {
    let ours =
        || harness.events.iter().map(|(_, event)| event).filter(|event| event.rollout == Some(rollout));
    let waves = ours().filter_map(|event| match &event.kind {
        EventKind::WaveStarted { hosts, .. } => {
            let mut hosts = hosts.clone();
            hosts.sort();
            Some(hosts)
        }
        _ => None,
    });
    let granted = ours().filter(|event| matches!(event.kind, EventKind::Granted { .. }));
    (waves.collect(), granted.filter_map(|event| event.host.clone()).collect())
}

#[test]
fn large_preview_is_marked_as_truncated() {
    let harness = script::run_commands("fleet hosts=30 running=r1\n");
    let web = "web".parse().unwrap();
    let r2 = script::release("r2");
    let options = Default::default();
    let push = || Push { service: &web, release: &r2, policy: None, options: &options };
    let cut =
        preview_with_limit(600, &harness.fleet, &harness.sightings, harness.now, push(), push().service)
            .unwrap();
    assert_eq!(cut.ahead.end, End::Cut);
    let whole =
        preview_with_limit(30 * 200, &harness.fleet, &harness.sightings, harness.now, push(), push().service)
            .unwrap();
    assert_eq!(whole.ahead.end, End::Over(Outcome::Completed));
    let turns = |predicted: &Preview| {
        predicted.ahead.waves.iter().flat_map(|wave| wave.turns.clone()).collect::<Vec<_>>()
    };
    assert!(
        !turns(&cut).is_empty() && turns(&whole).starts_with(&turns(&cut)),
        "the truncated preview is a prefix of the full one"
    );
}

#[test]
fn preview_matches_the_actual_rollout() {
    for hosts in 1..=7 {
        for options in ["", "max_unavailable=2", "max_unavailable=3 canary=2 wave=3", "wave=1 wave_soak=30s"]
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
                        preview(&harness.fleet, &harness.sightings, now, &web, &release, None).unwrap();
                    assert!(before == harness.fleet, "a preview changes nothing");
                    harness.events.clear();
                    let push = Request::Push {
                        release,
                        policy: None,
                        provenance: Default::default(),
                        options: Default::default(),
                    };
                    let Reply::Accepted(rollout) = harness.ask(&web, push) else { panic!("not accepted") };
                    let until = now + std::time::Duration::from_secs(7200);
                    while harness.fleet.services[&web].active.is_some() && harness.now < until {
                        harness.step(until);
                    }
                    let actual = &harness.fleet.services[&web].rollouts[&rollout];
                    let setting = format!("{fleet}push {name}\n{}", self::render(&predicted));
                    assert_eq!(predicted_order(&predicted), actual_order(&harness, rollout), "{setting}");
                    let RolloutPhase::Ended { outcome } = &actual.phase else {
                        assert_eq!(predicted.ahead.end, End::Held, "{setting}");
                        continue;
                    };
                    assert_eq!(predicted.ahead.end, End::Over(outcome.clone()), "{setting}");
                }
            }
        }
    }
}
