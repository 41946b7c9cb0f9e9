//! The freeze, and the gates and alarms of a rollout.

use api::{
    format::shortened,
    v1::{GatePoint, GateState, GateStatus, Hold, Rollout, ServiceStatus},
};
use maud::{Markup, html};

use super::{
    Page, advice,
    widgets::{Tone, badge, operator, time},
};

pub(super) fn freeze(page: &Page<'_>) -> Markup {
    let Some(freeze) = &page.snapshot.status.freeze else { return html! {} };
    html! {
        section.card.callout.busy #freeze {
            header {
                (Tone::Off) h2 { "The fleet is frozen" }
                span.aside { "Since " (time(freeze.at_ms, page.snapshot.polled_at_ms)) }
            }
            div.entry {
                @if let Some(by) = &freeze.by { p.reason { (shortened(&operator(by))) } }
                (advice::render_trusted(page, "Rollbacks still work. Other rollouts wait until an operator runs: `deployinator thaw`"))
            }
        }
    }
}

/// A rollout's holds that are caused by a gate, an alarm or the freeze.
fn holds<'a>(service: &'a ServiceStatus, rollout: &'a Rollout) -> impl Iterator<Item = &'a Hold> {
    service.holds.iter().filter(|hold| hold.rollout == Some(rollout.id) && hold.gate.is_some())
}

/// The badge of a rollout that a gate, an alarm or the freeze blocks. An alarm's watch period does
/// not count.
pub(super) fn held_state(service: &ServiceStatus, rollout: &Rollout) -> Option<(Tone, String)> {
    let states = holds(service, rollout).filter_map(|hold| match hold.name.as_str() {
        "alarm_watch" => None,
        "alarm_firing" => Some((Tone::Bad, "alarm firing")),
        "alarm_unknown" => Some((Tone::Warn, "alarm unknown")),
        "gate_approval" => Some((Tone::Warn, "needs approval")),
        "frozen" => Some((Tone::Warn, "frozen")),
        _ => Some((Tone::Off, "gate closed")),
    });
    states.min().map(|(tone, label)| (tone, label.to_owned()))
}

/// The headline while a time window is closed. "Is being updated" would be misleading for a wait of
/// days.
pub(super) fn window_headline(service: &ServiceStatus) -> Option<String> {
    let is_closed = service.holds.iter().any(|hold| hold.name == "gate_closed");
    (is_closed && service.holds.iter().all(|hold| hold.gate.is_some()))
        .then(|| format!("{} is waiting for its time window", service.service))
}

pub(super) fn card(service: &ServiceStatus, rollout: &Rollout) -> Markup {
    let is_holding =
        |gate: &GateStatus| holds(service, rollout).any(|hold| hold.gate() == gate.name);
    let mut rows: Vec<_> =
        rollout.gates.iter().map(|gate| live_row(gate, is_holding(gate))).collect();
    if rows.is_empty() {
        rows = history_rows(rollout);
    }
    html! {
        @if !rows.is_empty() {
            section.card #gates {
                header { h2 { "Gates and alarms" } }
                table { tbody { @for row in rows { (row) } } }
            }
        }
    }
}

fn live_row(gate: &GateStatus, is_holding: bool) -> Markup {
    let state = match gate.state() {
        GateState::Open => (Tone::Good, "open"),
        GateState::Passed => (Tone::Good, "passed"),
        GateState::Quiet => (Tone::Good, "quiet"),
        GateState::Closed => (if is_holding { Tone::Warn } else { Tone::Pending }, "closed"),
        GateState::Overridden => (Tone::Off, "overridden"),
        GateState::Firing => (Tone::Bad, "firing"),
        GateState::Unknown | GateState::Unspecified => (Tone::Unknown, "unknown"),
        GateState::NotAsked => (Tone::Pending, "not read"),
    };
    let point = match gate.at() {
        GatePoint::Start => "Before the start",
        GatePoint::Wave => "Between waves",
        GatePoint::Done => "Before the finish",
        GatePoint::Unspecified => "Throughout",
    };
    let details = html! {
        (shortened(&gate.text))
        @if let Some(reading) = gate.reading() { div.muted { (reading) } }
        @if let Some(query) = &gate.query { div.muted { code { (query) } } }
    };
    row(&gate.name, state, point, &details)
}

/// The history does not record gate states, only approvals, overrides and fired alarms.
fn history_rows(rollout: &Rollout) -> Vec<Markup> {
    let fired = rollout
        .fired_alarm
        .iter()
        .map(|name| row(name, (Tone::Bad, "fired"), "", &"it stopped the rollout"));
    let approvals = rollout.approvals.iter().map(|it| (it, (Tone::Good, "approved")));
    let overrides = rollout.overrides.iter().map(|it| (it, (Tone::Off, "overridden")));
    let decisions = approvals.chain(overrides).filter_map(|(it, state)| {
        Some(row(&it.gate, state, "", &shortened(&format!("by {}", operator(it.by.as_ref()?)))))
    });
    fired.chain(decisions).collect()
}

fn row(name: &str, state: (Tone, &str), point: &str, details: &impl maud::Render) -> Markup {
    html! {
        tr data-gate=(name) {
            th scope="row" { (name) }
            td { (badge(state)) }
            td.muted { (point) }
            td.wide { (details) }
        }
    }
}
