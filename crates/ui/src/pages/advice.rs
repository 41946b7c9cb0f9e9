//! Renders a service's holds, with suggested commands.

use api::{
    format::{join_truncated, seconds, shortened},
    v1::{HostStatus, ServiceStatus},
    view::{HoldGroup, hold_groups},
};
use maud::{Markup, html};

use super::{
    Page, hosts,
    widgets::{Tone, show_all},
};
use crate::command::{self, Suggestion, is_placeholder, quote};

const HOLDS_SHOWN: usize = 4;
const HOSTS_SHOWN: usize = 3;

/// Renders the problems that need an operator's action.
pub(super) fn action_needed(page: &Page<'_>, service: &ServiceStatus) -> Markup {
    let groups: Vec<_> =
        hold_groups(&service.holds).into_iter().filter(|it| it.first.waits_for_person()).collect();
    let hosts = host_advice(service);
    if !page.snapshot.is_live() || (groups.is_empty() && hosts.is_empty()) {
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
            @for advice in &hosts { div.entry { (render_trusted(page, advice)) } }
            (show_all(&id, limit, groups.len()))
            @if is_only_viewer(page, service) {
                p.more { "You can only view " (service.service) ". Ask one of its operators to make changes." }
            }
        }
    }
}

/// The holds that clear without intervention.
pub(super) fn waits(page: &Page<'_>, service: &ServiceStatus) -> Markup {
    let groups: Vec<_> =
        hold_groups(&service.holds).into_iter().filter(|it| !it.first.waits_for_person()).collect();
    let limit = page.limit(HOLDS_SHOWN);
    html! {
        @if !groups.is_empty() {
            section.card #waits {
                header { h2 { "Waiting" } span.aside { "No action needed" } }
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

/// Advice for hosts that are unexpectedly out of service, unless a hold already gives advice.
fn host_advice(service: &ServiceStatus) -> Vec<String> {
    if !service.capacity().condition.is_alarming() {
        return Vec::new();
    }
    let name = &service.service;
    let is_held = |host: &HostStatus| {
        service.holds.iter().any(|it| it.waits_for_person() && it.host() == host.host)
    };
    let failing =
        service.hosts.iter().filter(|host| hosts::condition(host).0 == Tone::Bad && !is_held(host));
    let (silent, reachable): (Vec<_>, Vec<_>) = failing.partition(|host| host.silent_ms.is_some());
    let names = |hosts: &[&HostStatus]| {
        join_truncated(&hosts.iter().map(|it| &it.host).collect::<Vec<_>>(), HOSTS_SHOWN)
    };
    let mut advice = Vec::new();
    match silent[..] {
        [] => (),
        [HostStatus { host, .. }] => advice.push(format!(
            "{host} is unreachable. Start the machine or its agent. If it is permanently gone, remove it: \
             `deployinator hosts remove {host} --reason WHY`"
        )),
        _ => advice.push(format!(
            "{} are unreachable. Start the machines or their agents. Remove each one that is permanently gone: \
             `deployinator hosts remove HOST --reason WHY`",
            names(&silent)
        )),
    }
    let (unused, reachable): (Vec<_>, Vec<_>) =
        reachable.into_iter().partition(|host| host.awaits_balancer());
    if !unused.is_empty() {
        advice.push(format!(
            "{name} is running on {}, but its balancer sends it no requests. See why: `deployinator status --service {name}`",
            names(&unused)
        ));
    }
    let hosts = names(&reachable);
    match reachable[..] {
        [] => (),
        _ if service.is_system() => advice
            .push(format!("{hosts} could not undo a failed release. Read the journal there, and push a working system.")),
        [_] => advice.push(format!(
            "{name} is failing on {hosts}. Read its output: `deployinator logs --service {name} --host {hosts}`"
        )),
        _ => advice.push(format!("{name} is failing on {hosts}. Read its output: `deployinator logs --service {name}`")),
    }
    advice
}

fn is_only_viewer(page: &Page<'_>, service: &ServiceStatus) -> bool {
    page.snapshot.caller.as_ref().is_some_and(|caller| {
        let covers_all =
            caller.services.is_empty() && (!service.is_system() || caller.role == "admin");
        caller.role == "viewer" || !(covers_all || caller.services.contains(&service.service))
    })
}
