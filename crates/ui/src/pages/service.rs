//! The page of one service.

use api::{
    format::{date, seconds, short, shortened},
    v1::{Database, MigrationWord, Rollout, RolloutKind, ServiceStatus},
    view::State,
};
use maud::{Markup, html};
use model::fleet::Provenance;

use super::{
    Page, activity, advice, failures, gates, hosts, jobs, rollback, rollout,
    widgets::{self, Tone, badge, operator},
};
use crate::route::Route;

const HISTORY_COLUMNS: [&str; 7] =
    ["Rollout", "Result", "Change", "Reason", "Started", "Duration", "By"];
const ROLLOUTS_SHOWN: usize = 6;
const QUARANTINES_SHOWN: usize = 3;

pub(super) fn render(page: &Page<'_>, service: &ServiceStatus) -> Markup {
    let current = page.snapshot.current_rollout(service);
    html! {
        (hero(page, service))
        (last_push(service))
        (advice::action_needed(page, service))
        (failures::for_service(page, service, current))
        @if let Some(current) = current { (rollout::card(page, service, current)) }
        (advice::waits(page, service))
        @if let Some(current) = current { (rollout::details(page, service, current)) }
        (hosts::render(page, service))
        (jobs::render(page, service))
        (history(page, service))
        div.columns #columns {
            (activity::render(page, page.snapshot.events_of(&service.service), false))
            div.stack { (commands(page, service)) (facts(page, service)) }
        }
    }
}

fn hero(page: &Page<'_>, service: &ServiceStatus) -> Markup {
    let name = &service.service;
    let state = page.snapshot.state_of(service);
    if state == State::NotDeployed {
        let summary = html! { "Configured on " (widgets::count(service.hosts.len(), "host")) };
        return widgets::hero(Tone::Pending, &headline(service, state), &summary);
    }
    let summary = html! {
        @if let Some(application) = service.application_name() { "Part of " (application) " · " }
        @if state == State::Unknown { "Last known: " }
        (hosts::capacity(service)) " · " (widgets::release(page, service.completed.as_ref(), name))
        @if let Some(commit) = widgets::unnamed_commit(page, service) { " · commit " (commit) }
        @if let Some(by) = &service.stopped { " · stopped by " (operator(by)) }
    };
    if state == State::Ok
        && let Some(problem) = service.jobs.iter().find_map(jobs::problem)
    {
        return widgets::hero(Tone::Warn, &format!("{name}: {problem}"), &summary);
    }
    widgets::hero(widgets::state(state).0, &headline(service, state), &summary)
}

fn last_push(service: &ServiceStatus) -> Markup {
    html! {
        @if let Some(probation) = &service.probation {
            section.card #last-push {
                header { h2 { "Last push" } }
                div.entry { p { (shortened(&probation.summary())) } }
            }
        }
    }
}

pub(super) fn headline(service: &ServiceStatus, state: State) -> String {
    let base = widgets::headline(&service.service, state, false);
    match state {
        State::InProgress => gates::window_headline(service).unwrap_or(base),
        State::Down | State::Degraded if service.is_rolling_back() => {
            format!("{base} and rolling back")
        }
        _ => base,
    }
}

/// Whether this is a successful restart or change of secrets.
fn is_routine(rollout: &Rollout) -> bool {
    rollout.kind() == RolloutKind::Restart && rollout.exit_code() == Some(0)
}

/// Whether the page calls the rollout's release by its commit.
fn is_named(page: &Page<'_>, rollout: &Rollout) -> bool {
    rollout.target.as_ref().is_some_and(|target| widgets::is_named(page, &rollout.service, target))
}

fn history(page: &Page<'_>, service: &ServiceStatus) -> Markup {
    let name = &service.service;
    let all = page.snapshot.rollouts(service);
    let mut rollouts = all.clone();
    if !page.shows_all {
        // Nightly restarts would crowd out the deployments, so a series shows only its newest.
        rollouts.dedup_by(|older, newer| is_routine(older) && is_routine(newer));
        rollouts.truncate(ROLLOUTS_SHOWN);
    }
    html! {
        @if !rollouts.is_empty() {
            section.card #history {
                header { h2 { "History" } }
                table {
                    thead { tr { @for title in HISTORY_COLUMNS { th { (title) } } } }
                    tbody {
                        @for entry in &rollouts {
                            tr id={ "history-" (entry.id) } {
                                th scope="row" { a href=(page.link(Route::Rollout(name, entry.id))) { "r" (entry.id) } }
                                td { (badge(rollout::live_state(service, entry))) }
                                td {
                                    (rollout::change(page, entry))
                                    @if let Some(origin) = entry.provenance.as_ref().filter(|it| !it.git_rev.is_empty()) {
                                        @if !is_named(page, entry) {
                                            p.small.muted { "commit " (Provenance::describe_revision(&origin.git_rev)) }
                                        }
                                        @if !origin.subject.is_empty() { p.small.muted { (origin.subject) } }
                                    }
                                }
                                td.wide { @if let Some(by) = &entry.by { (shortened(&by.reason)) } }
                                td.number { (widgets::time(entry.began_ms, page.snapshot.polled_at_ms)) }
                                td.number { (rollout::duration(page, entry)) }
                                td.by.muted { @if let Some(by) = &entry.by { (by.attribution()) } }
                            }
                        }
                    }
                }
                (widgets::show_all("history", rollouts.len(), all.len()))
            }
        }
    }
}

fn commands(page: &Page<'_>, service: &ServiceStatus) -> Markup {
    let name = &service.service;
    let mut advice = Vec::new();
    match &service.active {
        _ if service.awaits_start() => advice.push(format!("Start it `deployinator start {name}`")),
        _ if service.stopped.is_some() => {
            advice.push(format!("List the backups `deployinator schema show {name}`"));
        }
        Some(active) => {
            advice.push(format!("Follow the rollout `deployinator watch --service {name}`"));
            if !active.is_rollback() && rollout::state(active).0 == Tone::Busy {
                advice.push(format!("Pause it `deployinator pause --service {name}`"));
                advice.extend(
                    abort_label(service, active)
                        .map(|label| format!("{label} `deployinator abort --service {name}`")),
                );
            }
        }
        None => match &service.completed {
            Some(from) => advice.extend(rollback::advice(page, service, from)),
            None => advice.push(format!(
                "Show the rollout policy `deployinator policy show --service {name}`"
            )),
        },
    }
    if !service.is_system() {
        advice.push(format!("Read the logs `deployinator logs --service {name} --follow`"));
    }
    html! {
        section.card #commands {
            header { h2 { "Commands" } }
            div.entry { @for line in &advice { (advice::render_trusted(page, line)) } }
        }
    }
}

/// The label of the abort command. `None` if the previous release may no longer work with the
/// database.
fn abort_label(service: &ServiceStatus, active: &Rollout) -> Option<String> {
    let floor = service.database.as_ref().map_or(0, |it| it.floor);
    let is_below_floor =
        active.before.as_ref().is_some_and(|it| it.schema.unwrap_or_default().generation < floor);
    if is_below_floor || active.downtime.as_ref().is_some_and(|it| it.irreversible) {
        None
    } else if active.reboot.is_some() {
        Some("Abort the remaining reboots".to_owned())
    } else if active.joint.is_empty() {
        Some("Abort it and roll back".to_owned())
    } else {
        Some(format!("Abort the joint push and roll back {}", active.joint.join(", ")))
    }
}

fn facts(page: &Page<'_>, service: &ServiceStatus) -> Markup {
    let mut facts = Vec::new();
    facts.extend(
        service
            .slots
            .iter()
            .map(|it| ("Max. unavailable", widgets::count(it.limit as usize, "host"))),
    );
    facts.extend(service.effective_policy().soak_ms.map(|soak_ms| ("Soak", seconds(soak_ms))));
    facts.extend(
        service.next.iter().map(|next| ("Next rollout", format!("r{}, {}", next.id, next.state()))),
    );
    facts.extend(service.mixed.then(|| ("Mixed", "Hosts run different releases".to_owned())));
    if let Some(channel) = &service.channel {
        facts.push(("Channel", channel.url.clone()));
        facts.extend(
            channel
                .trouble
                .iter()
                .chain(&channel.refused)
                .map(|why| ("Channel error", why.clone())),
        );
    }
    let warnings = service.active.iter().chain(&service.next).flat_map(|rollout| &rollout.warnings);
    facts.extend(warnings.map(|warning| ("Warning", warning.clone())));
    if !service.rolled_back.is_empty() {
        facts.push((
            "Rolled back from",
            api::format::join_truncated(&service.rolled_back, QUARANTINES_SHOWN),
        ));
    }
    facts.extend(service.database.iter().flat_map(database_facts));
    let mut quarantine: Vec<_> = service.quarantine.iter().collect();
    quarantine.sort_by_key(|it| std::cmp::Reverse((it.at_ms, it.rollout)));
    let limit = page.limit(QUARANTINES_SHOWN);
    facts.extend(quarantine.iter().take(limit).map(|entry| {
        let since = entry.at_ms.map(|at_ms| format!(" ({} UTC)", date(at_ms)));
        ("Quarantined", format!("{}: {}{}", entry.release, entry.reason, since.unwrap_or_default()))
    }));
    html! {
        section.card #facts {
            header { h2 { "Details" } }
            dl.entry { @for (name, value) in facts { dt { (name) } dd { (page.snapshot.with_commits(&service.service, &value)) } } }
            (widgets::show_all("facts", limit, quarantine.len()))
        }
    }
}

fn database_facts(database: &Database) -> Vec<(&'static str, String)> {
    let mut facts = vec![("Minimum schema version", database.floor.to_string())];
    if !database.partners.is_empty() {
        facts.push(("Database", format!("Shared with {}", database.partners.join(", "))));
    }
    facts.extend(database.last_backup_label().map(|name| ("Last backup", name)));
    facts.extend(database.restored_backup_label().map(|name| ("Restored from", name)));
    if let Some(contract) = &database.contract {
        let state = match (contract.state.as_ref().map(|it| it.word()), contract.due_in_ms) {
            (Some(status), _) if status != MigrationWord::Never => status.to_string(),
            (_, Some(0)) => "due".to_owned(),
            (_, Some(left_ms)) => format!("starts in {}", seconds(left_ms)),
            (_, None) => "runs on request".to_owned(),
        };
        facts.push(("Contract", format!("{}: {state}", short(&contract.release))));
    }
    facts
}
