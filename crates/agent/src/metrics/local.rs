//! The series that every agent exports about its own host.

use std::fs;

use api::v1;
use model::{
    fleet::{Availability, PhaseKind},
    host::{Health, Sighting},
};

use super::{catalog, samples::Scope};
use crate::{context::Context, membership::status_reports, services::RunningServices};

pub(super) fn process(out: &mut Scope<'_>, started_ms: u64) {
    out.with("version", env!("CARGO_PKG_VERSION")).set(catalog::BUILD_INFO, 1);
    out.set_ms(catalog::PROCESS_START_TIME, started_ms);
    if let Some(kib) = resident_kib() {
        out.set(catalog::PROCESS_RESIDENT_MEMORY, kib * 1024.0);
    }
}

fn resident_kib() -> Option<f64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?
        .split_whitespace()
        .next()?
        .parse()
        .ok()
}

/// Adds the agent's own metrics. `is_leading` is true if a majority has just confirmed this agent
/// as the leader.
pub(super) fn agent(out: &mut Scope<'_>, context: &Context, is_leading: bool) {
    let tasks = context.tasks.statuses();
    let last_report =
        tasks.iter().find(|task| task.name == status_reports::TASK).and_then(|it| it.last_success);
    let has_reported =
        last_report.is_some_and(|at| at.elapsed() < context.settings.timers.silent_after);
    out.set(catalog::LEADING, is_leading);
    // A leader's report to itself succeeds even without a majority, so a leader needs `is_leading`
    // instead.
    out.set(
        catalog::CONNECTED,
        if context.leadership.is_leader() { is_leading } else { has_reported },
    );

    let failing = || tasks.iter().filter(|task| task.last_error.is_some());
    out.count(catalog::FAILING_TASKS, failing());
    for task in failing() {
        let duration = task.failing_for() + task.last_run.elapsed();
        out.with("task", &task.name).set(catalog::TASK_FAILING, duration.as_secs_f64());
    }

    let expiries =
        context.trust.as_ref().map(|trust| trust.credentials.all_expiries()).unwrap_or_default();
    for (certificate, expiry) in [("host", expiries.certificate), ("ca", expiries.ca)] {
        if let Some(expiry) = expiry {
            out.with("certificate", certificate)
                .set_ms(catalog::CERTIFICATE_EXPIRY, tls::wall_time(expiry.at).0);
        }
    }

    if let Some(system) = &*context.system_status.borrow() {
        release_and_change(&mut out.with("service", api::SYSTEM), system);
    }
}

pub(super) fn services(out: &mut Scope<'_>, services: &RunningServices) {
    for (name, running) in services {
        let mut out = out.with("service", name);
        let failures = *running.failures.borrow();
        out.set(catalog::PROBE_FAILURES, failures.probe as f64);
        out.set(catalog::PROBE_FAILURES_AFTER_START, failures.probe_after_start as f64);
        out.with("what", "balancer").set(catalog::OUTSIDE_ERRORS, failures.balancer as f64);
        out.with("what", "store").set(catalog::OUTSIDE_ERRORS, failures.store as f64);

        if running.stands_by() {
            continue;
        }
        let Some(sighting) = &*running.drainable.sighting.borrow() else { continue };
        release_and_change(&mut out, sighting);
        out.set(
            catalog::SERVICE_HEALTHY,
            is_healthy(&sighting.health, running.table.settings.probe.is_some()),
        );
        out.set(catalog::SERVICE_IN_SERVICE, sighting.availability == Availability::In);
        // One series per instance: each count resets with its process, and Prometheus would misread
        // a partial reset of their sum as restarts.
        for (number, instance) in sighting.health.instances.iter().enumerate() {
            out.with("process", number).set(catalog::SERVICE_RESTARTS, instance.restarts);
        }
    }
}

fn release_and_change(out: &mut Scope<'_>, sighting: &Sighting) {
    if let Some(release) = &sighting.release {
        out.with("release", release).set(catalog::SERVICE_RELEASE_INFO, 1);
    }
    if sighting.phase != PhaseKind::Steady {
        out.with("phase", v1::HostPhase::from(sighting.phase))
            .set(catalog::CHANGE, sighting.since.as_secs_f64());
    }
}

fn is_healthy(health: &Health, has_probe: bool) -> bool {
    let is_up = health.up() > 0 && health.up() == health.instances.len() && !health.crash_loop;
    is_up
        && health.ready != Some(false)
        && health.probe.as_ref().map_or(!has_probe, |probe| probe.passed)
}
