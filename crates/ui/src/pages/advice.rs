//! Renders a service's holds, with suggested commands.

use api::{
    format::{join_truncated, seconds, shortened},
    v1::ServiceStatus,
    view::{HoldGroup, hold_groups},
};
use maud::{Markup, html};

use super::{
    Page,
    widgets::{Tone, show_all},
};
use crate::command::{self, Suggestion, is_placeholder, quote};

const HOLDS_SHOWN: usize = 4;
const HOSTS_SHOWN: usize = 3;

/// Renders the problems that need an operator's action.
pub(super) fn action_needed(page: &Page<'_>, service: &ServiceStatus) -> Markup {
    let groups: Vec<_> =
        hold_groups(&service.holds).into_iter().filter(|it| it.first.waits_for_person()).collect();
    let actions = service.actions();
    if !page.snapshot.is_live() || (groups.is_empty() && actions.is_empty()) {
        return html! {};
    }
    let tone = if service.capacity().condition.is_alarming() { Tone::Bad } else { Tone::Warn };
    let id = format!("attention-{}", service.service);
    let limit = page.limit(HOLDS_SHOWN);
    html! {
        section.card.callout.(tone.class()) id=(id) {
            header { (tone) h2 { "Action needed for " (service.service) } }
            @for group in groups.iter().take(limit) {
                div.entry id=(hold_id(service, group)) {
                    p.reason { (reason(group)) }
                    (suggestions(page, &command::remedies(group.first, &service.service)))
                    p.small.muted { "More help: " code { "deployinator explain " (quote(&group.first.name)) } }
                }
            }
            @for action in &actions {
                div.entry {
                    (render_trusted(page, &action.text))
                    @if let Some(cause) = &action.cause { p.small.muted { (shortened(cause)) } }
                }
            }
            (show_all(&id, limit, groups.len()))
            @if is_only_viewer(page, service) {
                p.more { "You can only view " (service.service) ". Ask one of its operators to make changes." }
            }
        }
    }
}

/// The holds that clear without intervention. Their commands only shorten the wait.
pub(super) fn waits(page: &Page<'_>, service: &ServiceStatus) -> Markup {
    let groups: Vec<_> =
        hold_groups(&service.holds).into_iter().filter(|it| !it.first.waits_for_person()).collect();
    let limit = page.limit(HOLDS_SHOWN);
    html! {
        @if !groups.is_empty() {
            section.card #waits {
                header { h2 { "Waiting" } span.aside { "Ends by itself" } }
                @for group in groups.iter().take(limit) {
                    details.entry id=(hold_id(service, group)) {
                        summary.reason { (reason(group)) }
                        (suggestions(page, &command::remedies(group.first, &service.service)))
                    }
                }
                (show_all("waits", limit, groups.len()))
            }
        }
    }
}

/// Renders trusted advice. It must be hard-coded, and contain no text from the fleet except names.
pub(super) fn render_trusted(page: &Page<'_>, advice: &str) -> Markup {
    suggestions(page, &command::split(advice, |_| true))
}

fn suggestions(page: &Page<'_>, suggestions: &[Suggestion]) -> Markup {
    html! {
        @for suggestion in suggestions {
            div.suggestion {
                p { (shortened(&suggestion.text)) }
                @for command in &suggestion.commands { (copyable(page, command)) }
            }
        }
    }
}

pub(super) fn copyable(page: &Page<'_>, command: &str) -> Markup {
    let options =
        page.fleet_options.iter().map(|option| quote(option)).collect::<Vec<_>>().join(" ");
    html! {
        div.command {
            code {
                @for (position, word) in command.split(' ').enumerate() {
                    @if 0 < position { " " }
                    @if is_placeholder(word) { var title="Replace this" { (word) } } @else { span { (quote(word)) } }
                }
                " " span.options.muted title=(options) { (options) }
            }
            button type="button" aria-label={ "Copy: " (command) } { "Copy" }
        }
    }
}

fn hold_id(service: &ServiceStatus, HoldGroup { first, .. }: &HoldGroup<'_>) -> String {
    format!("hold-{}-{}-{}-{}", service.service, first.rollout(), first.name, first.host())
}

fn reason(HoldGroup { first, others }: &HoldGroup<'_>) -> Markup {
    html! {
        span {
            (shortened(&first.text))
            @if !others.is_empty() { span.muted { "; also " (join_truncated(others, HOSTS_SHOWN)) } }
        }
        span.aside {
            @if let Some(left_ms) = first.ends_in_ms { (seconds(left_ms)) " left" }
            @else { "waited " (seconds(first.lasted_ms)) }
        }
    }
}

fn is_only_viewer(page: &Page<'_>, service: &ServiceStatus) -> bool {
    page.snapshot.caller.as_ref().is_some_and(|caller| {
        let covers_all =
            caller.services.is_empty() && (!service.is_system() || caller.role == "admin");
        caller.role == "viewer" || !(covers_all || caller.services.contains(&service.service))
    })
}
