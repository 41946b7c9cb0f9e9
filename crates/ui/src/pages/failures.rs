//! Failures, each with the last output of its program.

use std::collections::BTreeMap;

use api::{
    format::shortened,
    v1::{Event, HostFailure, MigrationState, Outcome, Rollout, ServiceStatus, event::Detail},
};
use maud::{Markup, html};

use super::{
    Page, hosts,
    widgets::{self, Tone},
};

const FAILURES_SHOWN: usize = 5;

struct Failure<'a> {
    title: String,
    reason: &'a str,
    tail: &'a str,
}

pub(super) fn for_rollout(
    page: &Page<'_>,
    service: &ServiceStatus,
    rollout: &Rollout,
    rollback: Option<&Rollout>,
    events: &[&Event],
) -> Markup {
    let mut failures: Vec<_> = events
        .iter()
        .filter_map(|event| match event.detail.as_ref()? {
            Detail::Migration(update) => program_failure("The migration", update.state.as_ref()?),
            Detail::Backup(update) => program_failure("before_migrate", update.state.as_ref()?),
            _ => None,
        })
        .collect();
    // The status keeps a migration's output after its events are gone.
    if failures.is_empty()
        && rollout.phase.as_ref().is_some_and(|it| it.outcome() == Outcome::FailedInMigration)
    {
        let migrations = service.migrations.iter().filter(|migration| {
            rollout.target.as_ref().is_some_and(|to| to.id == migration.release)
        });
        failures.extend(
            migrations.filter_map(|it| program_failure("The migration", it.state.as_ref()?)),
        );
    }
    let host_failures =
        rollout.failures.iter().chain(rollback.into_iter().flat_map(|it| &it.failures));
    failures.extend(host_failures.map(|failure| host_failure(failure, service)));
    card(page, "failures", "What failed", &failures)
}

/// Failures outside the current rollout: a failed `bin/contract`, crashes, and hosts that could not
/// catch up.
pub(super) fn for_service(
    page: &Page<'_>,
    service: &ServiceStatus,
    current: Option<&Rollout>,
) -> Markup {
    let with_output =
        page.snapshot.events_of(&service.service).filter(|event| !event.tail.is_empty());
    let since_rollout =
        with_output.filter(|event| current.is_none_or(|it| it.began_ms <= event.at_ms));
    let last_output: BTreeMap<_, _> = since_rollout.map(|event| (event.host(), event)).collect();
    let failing = service
        .hosts
        .iter()
        .filter(|host| host.silent_ms.is_none() && hosts::condition(host).0 == Tone::Bad);
    let host_failures = failing.filter_map(|host| {
        let event = last_output.get(host.host.as_str())?;
        match event.detail.as_ref()? {
            Detail::Availability(change) => Some(Failure {
                title: format!("{} left service", host.host),
                reason: &change.reason,
                tail: &event.tail,
            }),
            Detail::HostFailed(failure) if event.rollout.is_none() => {
                Some(host_failure(failure, service))
            }
            _ => None,
        }
    });
    let contract =
        service.contract().and_then(|it| program_failure("bin/contract", it.state.as_ref()?));
    card(
        page,
        "crashes",
        "Failures outside rollouts",
        &contract.into_iter().chain(host_failures).collect::<Vec<_>>(),
    )
}

fn host_failure<'a>(failure: &'a HostFailure, service: &ServiceStatus) -> Failure<'a> {
    let title = format!(
        "{} failed while {}",
        failure.host,
        widgets::phase(failure.phase(), service.is_system())
    );
    Failure { title, reason: &failure.reason, tail: &failure.tail }
}

fn program_failure<'a>(program: &str, state: &'a MigrationState) -> Option<Failure<'a>> {
    state.needs_verdict().then(|| Failure {
        title: program.to_owned(),
        reason: &state.reason,
        tail: &state.tail,
    })
}

fn card(page: &Page<'_>, id: &str, title: &str, failures: &[Failure<'_>]) -> Markup {
    let limit = page.limit(FAILURES_SHOWN);
    html! {
        @if !failures.is_empty() {
            section.card id=(id) {
                header { (Tone::Bad) h2 { (title) } }
                @for (position, failure) in failures.iter().take(limit).enumerate() {
                    details.entry id={ (id) "-" (position) } open[position == 0] {
                        summary { span { strong { (failure.title) } ": " (shortened(failure.reason)) } }
                        @if failure.tail.is_empty() { p.muted { "It wrote no output." } }
                        @else { (widgets::output(failure.tail)) }
                    }
                }
                (widgets::show_all(id, limit, failures.len()))
            }
        }
    }
}
