//! The steps of a rollout, from staging to its end.

use std::collections::BTreeSet;

use api::{
    application::PushStep as Step,
    v1::{Part, PartState, Rollout, RolloutKind, RolloutWord, ServiceStatus, event::Detail},
};
use maud::{Markup, html};

use super::{
    Page, gates, rollout,
    widgets::{Tone, capitalized, count},
};

pub(super) fn render(page: &Page<'_>, service: &ServiceStatus, rollout: &Rollout) -> Markup {
    let rollback = rollout::rollback(page, service, rollout);
    let held_state = gates::held_state(service, rollout);
    let migrates = rollout.kind() == RolloutKind::Push
        && rollout.target.as_ref().is_some_and(|it| it.migrates);
    let step = current_step(page, rollout);
    let reached = if held_state.is_some() { blocked_step(rollout, step, migrates) } else { step };
    let cause = page.snapshot.push_of(rollout).decisive();
    let is_over = rollout.ended_ms.is_some() || rollback.is_some();
    let current = match rollback {
        Some(rollback) if rollback.aborted => (Tone::Off, "aborted".to_owned()),
        Some(_) if rollout.fired_alarm.is_some() => (Tone::Bad, "alarm fired".to_owned()),
        Some(_) if rollout.failures.is_empty() && !rollout.joint.is_empty() => {
            (Tone::Off, "undone".to_owned())
        }
        Some(_) => (Tone::Bad, "failed".to_owned()),
        // The services of a push share one migration.
        None if rollout.is_left_out() && reached == Step::Migrate => rollout::state(cause),
        None => held_state.unwrap_or_else(|| rollout::state(rollout)),
    };
    let item = |step: Step, title: &str, hosts: Option<String>| {
        let (tone, label) = match step {
            _ if step == reached => (current.0, current.1.as_str()),
            _ if step < reached => (Tone::Good, "done"),
            _ => (Tone::Pending, if is_over { "not reached" } else { "pending" }),
        };
        entry(tone, title, label, hosts.filter(|_| !is_over || step <= reached))
    };
    let (canaries, rest): (Vec<_>, Vec<_>) =
        rollout.parts.iter().partition(|part| part.wave == Some(0));
    let hosts = |parts: &[&Part]| (rollout.waves > 0).then(|| progress(parts.iter().copied()));
    let waves = if rollout.waves > 2 {
        format!("Waves 1–{}", rollout.waves - 1)
    } else {
        "Other hosts".into()
    };
    html! {
        ol.steps {
            @if !rollout.is_undo() {
                (item(Step::Stage, "Stage", None))
                @if migrates || reached == Step::Migrate { (item(Step::Migrate, "Migrate", None)) }
                (item(Step::Canary, if rollout.is_rollback() { "Hosts" } else { "Canary" }, hosts(&canaries)))
                @if !rest.is_empty() { (item(Step::Waves, &waves, hosts(&rest))) }
            }
            @if let Some(undo) = rollback.or(rollout.is_undo().then_some(rollout)) {
                @let (tone, label) = rollout::state(undo);
                (entry(tone, "Roll back", &label, Some(overall_progress(page, service, undo))))
            } @else { (item(Step::Done, "Finish", None)) }
        }
    }
}

/// The progress of a whole rollout. An automatic rollback marks as `Changed` even the hosts that
/// the failed rollout never touched. Those hosts are not counted.
pub(super) fn overall_progress(
    page: &Page<'_>,
    service: &ServiceStatus,
    rollout: &Rollout,
) -> String {
    let cause =
        page.snapshot.rollouts(service).into_iter().find(|it| Some(it.id) == rollout.rollback_of);
    let Some(cause) = cause else { return progress(rollout.parts.iter()) };
    let started =
        cause.parts.iter().filter(|it| it.wave.is_some() && it.state() != PartState::Pending);
    // A host whose change was aborted is `Pending` again, so only the events show that it was
    // touched.
    let events = page.snapshot.events_of(&service.service);
    let phase_events = events.filter(|it| it.rollout == Some(cause.id) && it.kind == "host_moved");
    let touched: BTreeSet<_> =
        started.map(|it| &it.host).chain(phase_events.flat_map(|it| &it.host)).collect();
    let is_reverted = |part: &&Part| {
        part.state() != PartState::Changed || part.wave.is_some() || touched.contains(&part.host)
    };
    if rollout.parts.iter().any(|part| is_reverted(&part)) {
        progress(rollout.parts.iter().filter(is_reverted))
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

fn entry(tone: Tone, title: &str, label: &str, hosts: Option<String>) -> Markup {
    html! {
        li.step.(tone.class()) {
            (tone)
            strong { (title) }
            span.small.muted { (capitalized(label)) @if let Some(hosts) = hosts { ", " (hosts) } }
        }
    }
}

/// The step that a gate keeps a rollout from beginning or finishing.
fn blocked_step(rollout: &Rollout, current: Step, migrates: bool) -> Step {
    let mut remaining = rollout
        .parts
        .iter()
        .filter(|it| matches!(it.state(), PartState::Pending | PartState::Changing));
    match current {
        Step::Stage if migrates => Step::Migrate,
        Step::Stage => Step::Canary,
        step if rollout.waves == 0 => step,
        _ if remaining.clone().next().is_none() => Step::Done,
        _ if remaining.any(|part| part.wave == Some(0)) => Step::Canary,
        _ => Step::Waves,
    }
}

/// The step that a rollout is in, or in which it ended.
fn current_step(page: &Page<'_>, rollout: &Rollout) -> Step {
    let step = page.snapshot.push_of(rollout).step_of(rollout);
    if rollout.ended_ms.is_none() {
        return step;
    }

    // If it was aborted before any host changed, only its events show how far it came.
    let events =
        page.snapshot.events_of(&rollout.service).filter(|it| it.rollout == Some(rollout.id));
    let entered = events.filter_map(|event| match event.detail.as_ref()? {
        Detail::RolloutMoved(phase) if phase.word() == RolloutWord::Migrating => {
            Some(Step::Migrate)
        }
        Detail::RolloutMoved(phase) if phase.word() == RolloutWord::Rolling => Some(Step::Canary),
        _ => None,
    });
    entered.fold(step, Step::max)
}
