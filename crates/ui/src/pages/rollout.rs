//! One rollout, on its service's page or on a page of its own.

use api::{
    format::{seconds, shortened},
    v1::{Event, Outcome, Rollout, RolloutKind, RolloutWord, ServiceStatus},
};
use maud::{Markup, html};

use super::{
    Page, activity, advice, chart, failures, gates, steps,
    widgets::{self, Tone, badge, release},
};
use crate::{route::Route, timeline::Timeline};

pub(super) fn render(page: &Page<'_>, service: &ServiceStatus, rollout: &Rollout) -> Markup {
    let (tone, state) = explained_state(page, service, rollout);
    let name = &service.service;
    let summary = html! { "A rollout of " a href=(page.link(Route::Service(name))) { (name) } };
    let is_open = rollout.ended_ms.is_none();
    html! {
        (widgets::hero(tone, &format!("r{}: {state}", rollout.id), &summary))
        @if is_open { (advice::action_needed(page, service)) }
        (card(page, service, rollout))
        @if is_open { (advice::waits(page, service)) }
        (details(page, service, rollout))
        (activity::render(page, events(page, service, rollout).into_iter(), false))
    }
}

/// The summary card: the rollout's releases, initiator and steps.
pub(super) fn card(page: &Page<'_>, service: &ServiceStatus, rollout: &Rollout) -> Markup {
    html! {
        section.card #rollout {
            header { h2 { "Rollout r" (rollout.id) } (badge(explained_state(page, service, rollout))) span.aside { (change(page, rollout)) } }
            (steps::render(page, service, rollout))
            div.more.inline {
                span { "Started " (widgets::time(rollout.began_ms, page.snapshot.polled_at_ms)) }
                span { @if rollout.ended_ms.is_some() { "Took " } @else { "Elapsed " } (duration(page, rollout)) }
                @if let Some(by) = &rollout.by {
                    span { "By " (by.attribution()) }
                    @if !by.reason.is_empty() { span { "Reason: " (shortened(&by.reason)) } }
                }
                @if let Some(provenance) = &rollout.provenance { span { (provenance) } }
                @if rollout.downtime.is_some() { span { "With downtime: all hosts stop" } }
                @if !rollout.joint.is_empty() {
                    span {
                        "Joint push: "
                        @for (position, name) in rollout.joint.iter().enumerate() {
                            @if 0 < position { ", then " }
                            a href=(page.link(Route::Rollout(name, rollout.id))) { (name) }
                        }
                    }
                }
            }
        }
    }
}

/// The failures, gates and timeline of a rollout and its rollback.
pub(super) fn details(page: &Page<'_>, service: &ServiceStatus, rollout: &Rollout) -> Markup {
    let events = events(page, service, rollout);
    let is_held = gates::held_state(service, rollout).is_some();
    let timeline = Timeline::new(rollout, &events, page.snapshot.status_at_ms, is_held);
    html! {
        (failures::for_rollout(page, service, rollout, rollback(page, service, rollout), &events))
        (gates::card(service, rollout))
        (chart::render(page, &timeline, service.is_system()))
    }
}

/// The rollout's state, or the kind of gate that holds it.
pub(super) fn live_state(service: &ServiceStatus, rollout: &Rollout) -> (Tone, String) {
    gates::held_state(service, rollout).unwrap_or_else(|| state(rollout))
}

/// Like [`live_state`], but names the other service that has ended a joint push.
pub(super) fn explained_state(
    page: &Page<'_>,
    service: &ServiceStatus,
    rollout: &Rollout,
) -> (Tone, String) {
    let (tone, label) = live_state(service, rollout);
    if rollout.ended_ms.is_none() {
        return (tone, label);
    }
    (tone, page.snapshot.push_of(rollout).state_of(rollout))
}

pub(super) fn state(rollout: &Rollout) -> (Tone, String) {
    let outcome = rollout.phase.as_ref().map(|phase| phase.outcome());
    let tone = match (rollout.phase_kind(), outcome) {
        (RolloutWord::Ended, Some(Outcome::Completed)) => Tone::Good,
        (RolloutWord::Ended, Some(Outcome::Superseded | Outcome::Aborted)) => Tone::Off,
        _ if rollout.is_left_out() => return (Tone::Off, "not changed".into()),
        (RolloutWord::Ended, _) => Tone::Bad,
        (RolloutWord::Halted | RolloutWord::RollingBack, _) => Tone::Warn,
        _ if rollout.paused.is_some() => return (Tone::Warn, "paused".into()),
        (RolloutWord::Rolling, _) if rollout.is_rollback() => {
            return (Tone::Warn, "rolling back".into());
        }
        (RolloutWord::Queued, _) => Tone::Pending,
        _ => Tone::Busy,
    };
    (tone, rollout.state())
}

pub(super) fn change(page: &Page<'_>, rollout: &Rollout) -> Markup {
    let target = release(page, rollout.target.as_ref(), &rollout.service);
    html! {
        @match rollout.kind() {
            RolloutKind::Restart if rollout.reboot.is_some() => "Reboot",
            RolloutKind::Restart if rollout.changes_secrets => { "Change of secrets for " (target) },
            RolloutKind::Restart => { "Restart of " (target) },
            RolloutKind::Rollback | RolloutKind::RollbackOf => { "Back to " (target) },
            _ => { (release(page, rollout.before.as_ref(), &rollout.service)) " → " (target) },
        }
    }
}

pub(super) fn duration(page: &Page<'_>, rollout: &Rollout) -> String {
    seconds(rollout.ended_ms.unwrap_or(page.snapshot.status_at_ms).saturating_sub(rollout.began_ms))
}

pub(super) fn rollback<'a>(
    page: &Page<'a>,
    service: &'a ServiceStatus,
    rollout: &Rollout,
) -> Option<&'a Rollout> {
    page.snapshot.rollouts(service).into_iter().find(|it| it.rollback_of == Some(rollout.id))
}

fn events<'a>(page: &Page<'a>, service: &'a ServiceStatus, rollout: &Rollout) -> Vec<&'a Event> {
    let rollback = rollback(page, service, rollout).map(|it| it.id);
    let belongs = |id| id == rollout.id || Some(id) == rollback;
    page.snapshot
        .events_of(&service.service)
        .filter(|event| event.rollout.is_some_and(belongs))
        .collect()
}
