//! The steps of a rollout, from staging to its end.

use std::collections::BTreeSet;

use api::v1::{Outcome, Part, PartState, Rollout, RolloutKind, RolloutWord, ServiceStatus};
use maud::{Markup, html};

use super::{
    Page, gates, rollout,
    widgets::{Tone, capitalized, count},
};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Queue,
    Stage,
    Migrate,
    Canary,
    Waves,
    Done,
}

pub(super) fn render(page: &Page<'_>, service: &ServiceStatus, rollout: &Rollout) -> Markup {
    let (rollback, held) = (rollout::rollback(page, service, rollout), gates::held(service, rollout));
    let migrates =
        rollout.kind() == RolloutKind::Push && rollout.target.as_ref().is_some_and(|it| it.migrates);
    let reached = if held.is_some() { upcoming(rollout, migrates) } else { reached(rollout) };
    let is_over = rollout.ended_ms.is_some() || rollback.is_some();
    let current = match rollback {
        Some(rollback) if rollback.aborted => (Tone::Off, "aborted".to_owned()),
        Some(_) if rollout.fired_alarm.is_some() => (Tone::Bad, "alarm fired".to_owned()),
        Some(_) => (Tone::Bad, "failed".to_owned()),
        None => held.unwrap_or_else(|| rollout::state(rollout)),
    };
    let item = |step: Step, title: &str, hosts: Option<String>| {
        let (tone, word) = match step {
            _ if step == reached => (current.0, current.1.as_str()),
            _ if step < reached => (Tone::Good, "done"),
            _ => (Tone::Pending, if is_over { "not reached" } else { "pending" }),
        };
        entry(tone, title, word, hosts.filter(|_| !is_over || step <= reached))
    };
    let (canaries, rest): (Vec<_>, Vec<_>) = rollout.parts.iter().partition(|part| part.wave == Some(0));
    let hosts = |parts: &[&Part]| (0 < rollout.waves).then(|| progress(parts.iter().copied()));
    let waves =
        if 2 < rollout.waves { format!("Waves 1–{}", rollout.waves - 1) } else { "Other hosts".into() };
    html! {
        ol.steps {
            @if !rollout.is_undo() {
                (item(Step::Stage, "Stage", None))
                @if migrates || reached == Step::Migrate { (item(Step::Migrate, "Migrate", None)) }
                (item(Step::Canary, if rollout.goes_back() { "Hosts" } else { "Canary" }, hosts(&canaries)))
                @if !rest.is_empty() { (item(Step::Waves, &waves, hosts(&rest))) }
            }
            @if let Some(back) = rollback.or(rollout.is_undo().then_some(rollout)) {
                @let (tone, word) = rollout::state(back);
                (entry(tone, "Roll back", &word, Some(overall_progress(page, service, back))))
            } @else { (item(Step::Done, "Finish", None)) }
        }
    }
}

/// The progress of a whole rollout. An automatic rollback lists the hosts that never left its target as changed; they
/// are not counted.
pub(super) fn overall_progress(page: &Page<'_>, service: &ServiceStatus, rollout: &Rollout) -> String {
    let cause = page.snapshot.rollouts(service).into_iter().find(|it| Some(it.id) == rollout.rollback_of);
    let Some(cause) = cause else { return progress(rollout.parts.iter()) };
    let started = cause.parts.iter().filter(|it| it.wave.is_some() && it.state() != PartState::Pending);
    // The part of a host whose change was aborted is pending again.
    let events = page.snapshot.events_of(&service.service);
    let moved = events.filter(|it| it.rollout == Some(cause.id) && it.kind == "host_moved");
    let touched: BTreeSet<_> = started.map(|it| &it.host).chain(moved.flat_map(|it| &it.host)).collect();
    let goes_back = |part: &&Part| {
        part.state() != PartState::Changed || part.wave.is_some() || touched.contains(&part.host)
    };
    if rollout.parts.iter().any(|part| goes_back(&part)) {
        progress(rollout.parts.iter().filter(goes_back))
    } else {
        "no host had changed".to_owned()
    }
}

/// Formats progress, such as "2 of 5 hosts".
fn progress<'a>(parts: impl Iterator<Item = &'a Part> + Clone) -> String {
    let counted = parts.filter(|part| part.state() != PartState::Dropped);
    let changed = counted.clone().filter(|part| part.state() == PartState::Changed).count();
    format!("{changed} of {}", count(counted.count(), "host"))
}

fn entry(tone: Tone, title: &str, word: &str, hosts: Option<String>) -> Markup {
    html! {
        li.step.(tone.class()) {
            (tone)
            strong { (title) }
            span.small.muted { (capitalized(word)) @if let Some(hosts) = hosts { ", " (hosts) } }
        }
    }
}

/// The step that a gate keeps a rollout from beginning or finishing.
fn upcoming(rollout: &Rollout, migrates: bool) -> Step {
    let mut left =
        rollout.parts.iter().filter(|it| matches!(it.state(), PartState::Pending | PartState::Changing));
    match reached(rollout) {
        Step::Stage if migrates => Step::Migrate,
        Step::Stage => Step::Canary,
        step if rollout.waves == 0 => step,
        _ if left.clone().next().is_none() => Step::Done,
        _ if left.any(|part| part.wave == Some(0)) => Step::Canary,
        _ => Step::Waves,
    }
}

/// The step that a rollout is in, or in which it ended.
fn reached(rollout: &Rollout) -> Step {
    let Some(phase) = &rollout.phase else { return Step::Queue };
    let word = if phase.word() == RolloutWord::Halted { phase.halted_during() } else { phase.word() };
    match (word, phase.outcome(), rollout.waves) {
        (RolloutWord::Queued, ..) => Step::Queue,
        (_, Outcome::Completed, _) => Step::Done,
        (RolloutWord::Migrating, ..) | (_, Outcome::FailedInMigration, _) => Step::Migrate,
        (.., 2..) => Step::Waves,
        (RolloutWord::Rolling, ..) | (.., 1) => Step::Canary,
        _ => Step::Stage,
    }
}
