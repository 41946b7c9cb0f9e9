//! The latest events.

use api::v1::{Event, HostPhase, event::Detail};
use maud::{Markup, html};

use super::{Page, widgets};

const EVENTS_SHOWN: usize = 12;

/// Whether an event is more than a routine step of a rollout.
pub(super) fn is_notable(event: &Event) -> bool {
    !matches!(
        event.kind.as_str(),
        "staged"
            | "granted"
            | "host_moved"
            | "host_settled"
            | "retiring"
            | "retired"
            | "wave_soaked"
    )
}

pub(super) fn render<'a>(
    page: &Page<'_>,
    events: impl DoubleEndedIterator<Item = &'a Event>,
    show_service: bool,
) -> Markup {
    let latest: Vec<_> =
        events.rev().filter(|it| it.kind != "granted").take(EVENTS_SHOWN).collect();
    html! {
        section.card #activity {
            header { h2 { "Recent events" } }
            @if let Some(error) = &page.snapshot.details_error {
                p.entry { "Events and history may be incomplete: " (error) }
            }
            ol.entry.events {
                @if latest.is_empty() { li.muted { "None" } }
                @for event in latest {
                    li id={ "event-" (event.cursor.unwrap_or_default()) } {
                        (widgets::time(event.at_ms, page.snapshot.polled_at_ms))
                        div {
                            @for name in event.service.iter().filter(|_| show_service).chain(&event.host) {
                                strong { (name) } " "
                            }
                            @if let (Some(id), None) = (event.rollout, &event.host) { strong { "r" (id) } " " }
                            (page.snapshot.with_commits(event.service(), &text(page, event)))
                            @if !event.tail.is_empty() {
                                details { summary.muted { "Output" } (widgets::output(&event.tail)) }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn text(page: &Page<'_>, event: &Event) -> String {
    match &event.detail {
        Some(Detail::HostMoved(moved)) if moved.from() == HostPhase::Granted => {
            event.text.trim_start_matches("granted → ").to_owned()
        }
        Some(Detail::RolloutEnded(_)) => {
            let service = page.snapshot.status.service(event.service());
            let mut rollouts = service.into_iter().flat_map(|it| page.snapshot.rollouts(it));
            match rollouts.find(|it| Some(it.id) == event.rollout && it.is_left_out()) {
                Some(rollout) => page.snapshot.push_of(rollout).state_of(rollout),
                None => event.text.clone(),
            }
        }
        _ => event.text.clone(),
    }
}
