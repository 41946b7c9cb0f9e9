//! The start page: all applications, the worst first.

use std::collections::BTreeSet;

use api::{
    application::Application,
    format::{join_truncated, shortened},
    v1::{Notice, ServiceStatus},
    view::{State, hold_groups},
};
use maud::{Markup, html};

use super::{
    Page, activity, advice, hosts, jobs, rollout, steps,
    widgets::{self, Tone, badge, count, headline, unnamed_commit},
};
use crate::{route::Route, snapshot::Snapshot};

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
        (fleet_actions(page))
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
    let problem = quiet_problem(snapshot);
    let tone = if problem.is_some() { Tone::Warn } else { widgets::state(state).0 };
    let title = match (state, &affected[..]) {
        _ if let Some(problem) = problem => problem,
        (State::NeedsPerson, []) => headline("The fleet", state, false),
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
    widgets::hero(tone, &title, &summary)
}

/// The title for a problem that no service's state shows and no action ends, such as a push that
/// was rolled back.
pub(super) fn quiet_problem(snapshot: &Snapshot) -> Option<String> {
    let problems = snapshot.status.problems();
    let worst = problems.first().filter(|_| snapshot.state() > State::InProgress)?;
    Some(widgets::capitalized(&worst.headline()))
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
                (widgets::release(page, service.completed.as_ref(), name))
                @if let Some(commit) = unnamed_commit(page, service).filter(|_| shows_commit) { div { "commit " (commit) } }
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
                @if let Some(probation) = &service.probation { p.small { (snapshot.with_commits(name, &probation.summary())) } }
                @if let Some(group) = hold_groups(&service.holds).first() {
                    p.small.muted { (snapshot.with_commits(name, &group.first.text)) }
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
    let others = status.notices.iter().filter(|notice| !notice.needs_action());
    notices.extend(others.map(|notice| (&notice.hosts, notice.text.as_str())));
    html! {
        @if !notices.is_empty() {
            section.card #notices {
                header { (Tone::Warn) h2 { "Notices" } }
                @for (hosts, text) in notices { (notice_entry(hosts, text)) }
            }
        }
    }
}

/// A notice may quote a program's output, so its commands are not offered for copying.
fn fleet_actions(page: &Page<'_>) -> Markup {
    let status = &page.snapshot.status;
    let tone = if status.notices.iter().any(Notice::is_alarming) { Tone::Bad } else { Tone::Warn };
    html! {
        @if status.has_fleet_action() {
            section.card.callout.(tone.class()) #fleet-actions {
                header { (tone) h2 { "Action needed for the fleet" } }
                @for notice in status.notices.iter().filter(|notice| notice.needs_action()) {
                    (notice_entry(&notice.hosts, &notice.text))
                }
                @for oddity in status.oddities() {
                    div.entry { p { (oddity.text) ":" } (advice::copyable(page, &oddity.command)) }
                }
            }
        }
    }
}

fn notice_entry(hosts: &[String], text: &str) -> Markup {
    html! { p.entry { strong { (join_truncated(hosts, HOSTS_SHOWN)) } ": " (shortened(text)) } }
}
