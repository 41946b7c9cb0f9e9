//! The series that the leader exports about the whole fleet.
//!
//! Alert rules bridge a change of leader with `last_over_time`, so the series that they compare
//! report 0 instead of disappearing.

use std::fmt::Display;

use api::{
    v1::{self, Availability, PartState},
    view::State,
};
use host::clock;
use model::fleet::{Outbox, RolloutKind, Service};

use super::{catalog, samples::Scope};
use crate::{cluster::link::Link, context::Context, host_of};

/// The states that are exported. `Unknown` is omitted because the leader never reports it, and
/// `RollingBack` because it shares the label of `InProgress`.
const STATES: [State; 7] = [
    State::Down,
    State::Degraded,
    State::NeedsPerson,
    State::InProgress,
    State::Stopped,
    State::NotDeployed,
    State::Ok,
];
const PART_STATES: [PartState; 5] = [
    PartState::Pending,
    PartState::Changing,
    PartState::Changed,
    PartState::Failed,
    PartState::Dropped,
];

pub(super) fn collect(
    out: &mut Scope<'_>,
    context: &Context,
    link: &Link,
    status: &v1::StatusResponse,
) {
    let fleet = link.node().state().borrow().clone();
    let voters = link.node().status().borrow().voters.clone();
    let (missing, answering): (Vec<_>, Vec<_>) = voters
        .keys()
        .filter_map(|node| host_of(node.as_str()))
        .partition(|host| context.leadership.is_silent(host));
    out.with("state", "answering").count(catalog::VOTERS, answering);
    out.with("state", "missing").count(catalog::VOTERS, missing);
    out.count(
        catalog::SILENT_HOSTS,
        fleet.present().filter(|(host, _)| context.leadership.is_silent(host)),
    );
    out.count(catalog::LAGGING_MEMBERS, status.hosts_with_notice(v1::Notice::LAGGING));
    out.set(catalog::FLEET_LEVEL, status.fleet_level);
    out.with("problem", "plaintext").count(catalog::MISCONFIGURED_HOSTS, &status.plaintext);
    out.with("problem", "roles").count(catalog::MISCONFIGURED_HOSTS, &status.other_roles);
    out.with("problem", "clock").count(catalog::MISCONFIGURED_HOSTS, &status.wrong_clocks);
    out.set(catalog::FROZEN, fleet.freeze().is_some());
    out.set_ms(
        catalog::FROZEN_FOR,
        fleet.freeze().map_or(0, |it| clock::wall().0.saturating_sub(it.at.0)),
    );
    notifications(out, &fleet.outbox);

    for service in status.with_system() {
        let mut out = out.with("service", &service.service);
        state(&mut out, service, status.state_of(service));
        hosts(&mut out, service);
        for job in service.jobs.iter().filter(|job| job.last.is_some()) {
            // The label is not named `job`, which Prometheus reserves for the scrape job.
            out.with("job_name", &job.job).set_ms(catalog::JOB_LAST_SUCCESS, job.last_success_ms());
        }
        if let Some(active) = &service.active {
            rollout(&mut out, active);
        }
        if service.is_system() {
            system(&mut out, service);
        } else {
            database(&mut out, service);
        }
    }
    for (name, service) in fleet.listed_services() {
        history(&mut out.with("service", name), service);
    }
}

fn state(out: &mut Scope<'_>, service: &v1::ServiceStatus, current: State) {
    for state in STATES {
        out.with("state", state.label()).set(catalog::STATE, state.label() == current.label());
    }
    out.set(catalog::NEEDS_PERSON, service.needs_person());
    let has_other_cause =
        service.holds.iter().any(|hold| hold.waits_for_person() && hold.gate.is_none());
    out.set(catalog::NEEDS_PERSON_AT_GATE, service.needs_person() && !has_other_cause);
    for hold in &service.holds {
        out.with("hold", &hold.name).set_ms(catalog::HOLD, hold.lasted_ms);
    }
    out.count(catalog::QUARANTINED_RELEASES, &service.quarantine);
    if let Some(channel) = &service.channel {
        out.set(catalog::CHANNEL_READABLE, channel.trouble.is_none());
    }
}

fn hosts(out: &mut Scope<'_>, service: &v1::ServiceStatus) {
    let availability_of = |host: &v1::HostStatus| {
        host.silent_ms.map_or(host.availability(), |_| Availability::Unknown)
    };
    for availability in [Availability::In, Availability::Out, Availability::Unknown] {
        let hosts = service
            .hosts
            .iter()
            .filter(|host| !host.stands_by && availability_of(host) == availability);
        out.with("availability", availability).count(catalog::HOSTS, hosts);
    }
    let capacity = service.capacity();
    out.set(catalog::HOSTS_SERVING, capacity.serving as f64);
    out.set(catalog::HOSTS_EXPECTED, capacity.expected as f64);
    if let Some(slots) = &service.slots {
        out.set(catalog::HOSTS_OUT_LIMIT, slots.limit);
    }
}

fn rollout(out: &mut Scope<'_>, active: &v1::Rollout) {
    out.with("phase", snake_case(active.phase_kind())).set(catalog::ROLLOUT_PHASE, 1);
    out.set_ms(catalog::ROLLOUT_START, active.began_ms);
    for gate in &active.gates {
        out.with("gate", &gate.name)
            .with("state", snake_case(gate.state()))
            .set(catalog::GATE_STATE, 1);
    }
    for state in PART_STATES {
        let parts = active.parts.iter().filter(|part| part.state() == state);
        out.with("state", state).count(catalog::ROLLOUT_HOSTS, parts);
    }
}

/// Exports times from the replicated history, because a counter in memory would reset with each
/// leader.
fn history(out: &mut Scope<'_>, service: &Service) {
    // Skip the automatic rollback of a failed push: it ends as `completed`, which would look like a
    // successful release.
    let requested =
        service.rollouts().values().filter(|it| !matches!(it.kind, RolloutKind::RollbackOf { .. }));
    let mut last = None;
    for rollout in requested {
        let (Some(outcome), Some(ended)) = (rollout.outcome(), rollout.ended) else { continue };
        out.with("outcome", snake_case(outcome.label())).set_ms(catalog::ROLLOUT_END, ended.0);
        // Compare end times, not ids: a queued rollout that is superseded ends before the older one
        // that is running.
        last = last.max(Some((ended.0, ended.0.saturating_sub(rollout.began.0))));
    }
    if let Some((_, ms)) = last {
        out.set_ms(catalog::ROLLOUT_DURATION, ms);
    }
}

fn system(out: &mut Scope<'_>, service: &v1::ServiceStatus) {
    let systems = || {
        service.hosts.iter().filter(|host| host.excluded.is_none()).flat_map(|host| &host.system)
    };
    out.with("state", "damaged").count(catalog::SYSTEM_HOSTS, systems().filter(|it| it.damaged));
    out.with("state", "drifted").count(catalog::SYSTEM_HOSTS, systems().filter(|it| it.drifted));
    out.with("state", "unnamed").count(catalog::SYSTEM_HOSTS, systems().filter(|it| it.unnamed));
}

fn database(out: &mut Scope<'_>, service: &v1::ServiceStatus) {
    let is_stopped =
        service.active.iter().flat_map(|active| &active.downtime).any(|downtime| downtime.stopped);
    out.set(catalog::PLANNED_DOWNTIME, is_stopped && !service.needs_person());
    out.set(catalog::MIGRATION_RUNNING, service.migration_lock.is_some());
    let Some(database) = &service.database else { return };
    out.set(catalog::SCHEMA_FLOOR, database.floor);
    out.set(catalog::CONTRACT_PENDING, database.contract.is_some());
    if let Some(ms) = database.contract.as_ref().and_then(|contract| contract.due_in_ms) {
        out.set_ms(catalog::CONTRACT_DUE, ms);
    }
}

fn notifications(out: &mut Scope<'_>, outbox: &Outbox) {
    for (name, target) in &outbox.targets {
        let mut out = out.with("target", name);
        let age_ms = outbox
            .pending(name)
            .next()
            .map_or(0, |oldest| clock::wall().0.saturating_sub(oldest.stamp.at.0));
        out.count(catalog::NOTIFICATIONS_PENDING, outbox.pending(name));
        out.set_ms(catalog::NOTIFICATIONS_DELAY, age_ms);
        out.set(catalog::NOTIFICATIONS_DROPPED, target.dropped as f64);
    }
}

/// Formats a value in snake case, as `--output json` does.
fn snake_case(label: impl Display) -> String {
    label.to_string().replace(' ', "_")
}
