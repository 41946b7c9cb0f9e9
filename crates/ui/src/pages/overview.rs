//! The start page: all applications, the worst first.

use std::collections::BTreeSet;

use api::{
    application::Application,
    format::{join_truncated, shortened},
    v1::ServiceStatus,
    view::{State, hold_groups},
};
use maud::{Markup, html};

use super::{
    Page, activity, advice, hosts, jobs, rollout, steps,
    widgets::{self, Tone, badge, count, headline},
};
use crate::route::Route;

const HOSTS_SHOWN: usize = 6;

pub(super) fn render(page: &Page<'_>) -> Markup {
    let snapshot = page.snapshot;
    let mut services: Vec<_> = snapshot.status.with_system().collect();
    services.sort_by_cached_key(|service| snapshot.state_of(service));

    let mut applications = snapshot.status.applications();
    applications.extend(
        snapshot.status.system.iter().map(|it| Application { name: None, services: vec![it] }),
    );
    applications.sort_by_cached_key(|it| it.services.iter().map(|it| snapshot.state_of(it)).min());
    html! {
        (hero(page, &services))
        @for service in &services { (advice::action_needed(page, service)) }
        (notices(page))
        @if !services.is_empty() {
            div.stack #services { @for application in &applications { (card(page, application)) } }
        }
        // Omit routine per-host events, which would crowd out the rest.
        (activity::render(page, snapshot.events.iter().map(AsRef::as_ref).filter(|it| activity::is_notable(it)), true))
    }
}

fn hero(page: &Page<'_>, services: &[&ServiceStatus]) -> Markup {
    let snapshot = page.snapshot;
    let state = snapshot.state();
    let affected: Vec<_> = services.iter().filter(|it| snapshot.state_of(it) == state).collect();
    let problems: Vec<_> = snapshot.status.problems().iter().map(ToString::to_string).collect();
    let title = match (state, &affected[..]) {
        (State::NeedsPerson, []) => headline("the fleet", state, false),
        (State::Unknown, _) => headline("the fleet", state, false),
        (_, []) => "No services yet".to_owned(),
        (State::Ok, all) if all.len() == services.len() => headline("All services", state, true),
        (_, [one]) => super::service::headline(one, state),
        (_, several) => headline(&count(several.len(), "service"), state, true),
    };
    let hosts: BTreeSet<_> = services.iter().flat_map(|it| &it.hosts).map(|it| &it.host).collect();
    let summary = html! {
        (count(snapshot.status.services.len(), "service")) " on " (count(hosts.len(), "host"))
        @if !problems.is_empty() && state != State::Unknown { ", " (problems.join("; ")) }
    };
    widgets::hero(widgets::state(state).0, &title, &summary)
}

fn card(page: &Page<'_>, application: &Application<'_>) -> Markup {
    let commit = application.commit();
    html! {
        section.card id={ "application-" (application.services[0].service) } {
            header {
                h2 { (application.title()) }
                span.muted { (application.domains().join(", ")) }
                @if let Some(commit) = &commit { span.aside { "commit " (commit) } }
            }
            table {
                thead { tr { th { "Service" } th { "State" } th { "Hosts" } th { "Release" } th.wide { "Rollout" } } }
                tbody { @for service in &application.services { (row(page, service, commit.is_none())) } }
            }
        }
    }
}

fn row(page: &Page<'_>, service: &ServiceStatus, shows_commit: bool) -> Markup {
    let name = &service.service;
    let snapshot = page.snapshot;
    html! {
        tr id={ "service-" (name) } {
            th scope="row" { a href=(page.link(Route::Service(name))) { (name) } }
            td {
                (badge(widgets::state(snapshot.state_of(service))))
                @for problem in service.jobs.iter().filter_map(jobs::problem) { p.small { (Tone::Warn) " " (problem) } }
            }
            td { (hosts::meter(service)) p.small.muted { (hosts::capacity(service)) } }
            td {
                (widgets::release(service.completed.as_ref(), name))
                @if let Some(commit) = service.commit().filter(|_| shows_commit) { div { "commit " (commit) } }
            }
            td.wide {
                @if let Some(current) = snapshot.current_rollout(service) {
                    a href=(page.link(Route::Rollout(name, current.id))) { "r" (current.id) }
                    " " (rollout::explained_state(page, service, current).1)
                    @if let Some(active) = &service.active { ", " (steps::overall_progress(page, service, active)) }
                    @else if let Some(at_ms) = current.ended_ms {
                        span.muted { " at " (widgets::time(at_ms, snapshot.polled_at_ms)) }
                    }
                } @else { span.muted { "No rollouts" } }
                @if let Some(probation) = &service.probation { p.small { (shortened(&probation.summary())) } }
                @if let Some(group) = hold_groups(&service.holds).first() {
                    p.small.muted { (shortened(&group.first.text)) }
                }
            }
        }
    }
}

fn notices(page: &Page<'_>) -> Markup {
    let status = &page.snapshot.status;
    let mut notices = vec![
        (&status.plaintext, "still using plaintext"),
        (&status.other_roles, "roles differ from the leader's"),
        (&status.wrong_clocks, "the clock is wrong"),
    ];
    notices.retain(|(hosts, _)| !hosts.is_empty());
    notices.extend(status.notices.iter().map(|notice| (&notice.hosts, notice.text.as_str())));
    let oddities = status.oddities();
    html! {
        @if !notices.is_empty() || !oddities.is_empty() {
            section.card #notices {
                header { (Tone::Warn) h2 { "Notices" } }
                @for oddity in &oddities {
                    div.entry { p { (oddity.text) ":" } (advice::copyable(page, &oddity.command)) }
                }
                @for (hosts, text) in notices {
                    p.entry { strong { (join_truncated(hosts, HOSTS_SHOWN)) } ": " (shortened(text)) }
                }
            }
        }
    }
}
