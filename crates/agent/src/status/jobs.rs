//! The jobs in a status, and in the preview of a push.

use std::{collections::BTreeSet, time::Duration};

use api::v1;
use host::clock;
use model::{
    JobName, Release, ServiceName,
    definition::JobDefinition,
    fleet::{Fleet, JobRun, JobWait, Service, since},
    planner::jobs::JobForecast,
    time::WallTime,
};

use crate::cluster::leadership::LeaderView;

const PREVIEWED_TIMES: usize = 3;
const REPORT_MARGIN: Duration = Duration::from_secs(600);

pub(super) fn list(
    fleet: &Fleet,
    name: &ServiceName,
    service: &Service,
    view: Option<&LeaderView>,
) -> Vec<v1::JobStatus> {
    let describe = |job: &JobName| {
        let defined = fleet.defined_jobs(name).find(|it| it.name == *job);
        let record = service.jobs().get(job).cloned().unwrap_or_default();
        let forecast = view.and_then(|view| view.jobs.get(&(name.clone(), job.clone())));
        let wait = forecast.and_then(|it| it.wait.as_ref()).filter(|_| record.lock.is_none());
        let overdue = record.lock.as_ref().and_then(|run| overdue_lock(run, name, clock::wall()));
        let lock = record.lock.as_ref().map(v1::JobLock::from);
        v1::JobStatus {
            job: job.to_string(),
            schedule: defined.map(|it| it.schedule.cron.clone()).unwrap_or_default(),
            zone: defined.map(|it| it.schedule.zone.clone()).unwrap_or_default(),
            last: record
                .last
                .clone()
                .map(v1::JobResult::from)
                .filter(|last| has_ended(last, lock.as_ref())),
            lock,
            last_success_ms: record.last_success.map(|at| at.0),
            last_skipped_ms: record.last_skipped.map(|at| at.0),
            skipped: record.skipped,
            last_killed_ms: record.last_killed.map(|at| at.0),
            next_ms: forecast.and_then(|it| it.next).map(|at| at.0),
            stalled: overdue.is_some()
                || forecast
                    .is_some_and(|it| is_stalled(it, service.active_id().is_some(), clock::wall())),
            blocked_by: overdue.or_else(|| wait.map(ToString::to_string)),
        }
    };
    let locked =
        service.jobs().iter().filter(|(_, record)| record.lock.is_some()).map(|(job, _)| job);
    let jobs: BTreeSet<_> = fleet.defined_jobs(name).map(|job| &job.name).chain(locked).collect();
    jobs.into_iter().map(describe).collect()
}

/// Names the jobs that several services define, and of which only one runs at each due time.
pub(super) fn notices(fleet: &Fleet) -> Vec<v1::Notice> {
    let mut notices = Vec::new();
    for name in fleet.services.keys() {
        for JobDefinition { name: job, .. } in fleet.defined_jobs(name) {
            for other in fleet.job_sharers(name, job).into_iter().filter(|other| name < *other) {
                let upgrade =
                    if fleet.level < since::JOB_MOVES { "upgrade all agents, and " } else { "" };
                notices.push(v1::Notice {
                    hosts: fleet.hosts_declaring(name).map(|(host, _)| host.to_string()).collect(),
                    text: format!("{name} and {other} both define the job {job}, and only one of them runs it at each due time. To separate the jobs of two manifests, or to complete a move within one, {upgrade}push a new release"),
                });
            }
        }
    }
    notices
}

/// Whether the run in `last` has really ended. A cluster recovery records a running job's result as
/// unknown, but its host may then report that it still runs, which restores the lock.
fn has_ended(last: &v1::JobResult, lock: Option<&v1::JobLock>) -> bool {
    lock.is_none_or(|lock| lock.run != last.run)
}

/// Describes a lock that has outlasted the job's timeout, for example because its host cannot read
/// the run's record.
fn overdue_lock(run: &JobRun, service: &ServiceName, now: WallTime) -> Option<String> {
    let timeout = run.release.jobs(service).find(|job| job.name == run.job)?.timeout;
    let held_for = Duration::from_millis(now.0.saturating_sub(run.granted_at.0));
    (held_for > timeout.saturating_add(REPORT_MARGIN)).then(|| {
        format!(
            "{} has reported no result, although the timeout has passed; see its agent's log",
            run.host
        )
    })
}

/// Whether the job is waiting for something that needs an operator. False if the wait is intended,
/// will end by itself, or is already reported as a hold.
fn is_stalled(forecast: &JobForecast, has_rollout: bool, now: WallTime) -> bool {
    let is_due = forecast.next.is_some_and(|next| next <= now);
    match forecast.wait {
        // In these cases, the leader cannot tell whether the job is due.
        Some(JobWait::Clock | JobWait::ClockWasAhead | JobWait::Unreadable(_)) => true,
        Some(JobWait::NoHost | JobWait::Unsettled { .. }) => is_due,
        Some(JobWait::RolledBack | JobWait::Schema) => is_due && !has_rollout,
        _ => false,
    }
}

pub(crate) fn preview(fleet: &Fleet, name: &ServiceName, release: &Release) -> Vec<v1::JobAhead> {
    let is_allowed = fleet
        .hosts_declaring(name)
        .any(|(_, host_service)| !host_service.declaration.declines_jobs);
    let describe = |job: &JobDefinition| {
        let next = |after: &WallTime| schedule::due_times(&job.schedule, *after).ok()?.next;
        let times = std::iter::successors(next(&clock::wall()).filter(|_| is_allowed), next);
        v1::JobAhead {
            job: job.name.to_string(),
            schedule: job.schedule.cron.clone(),
            zone: job.schedule.zone.clone(),
            next_ms: times.take(PREVIEWED_TIMES).map(|at| at.0).collect(),
        }
    };
    release.jobs(name).map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_with_a_restored_lock_has_not_ended() {
        let last = v1::JobResult { run: "h1.mail-1".into(), ..Default::default() };
        let lock = |run: &str| v1::JobLock { run: run.into(), ..Default::default() };
        assert!(!has_ended(&last, Some(&lock("h1.mail-1"))));
        assert!(has_ended(&last, Some(&lock("h1.mail-2"))));
        assert!(has_ended(&last, None));
    }

    #[test]
    fn only_unintended_waits_stall_a_job() {
        for (wait, next, has_rollout, expected) in [
            (JobWait::NoHost, 1, false, true),
            (JobWait::NoHost, 9, false, false),
            (JobWait::ClockWasAhead, 9, false, true),
            (JobWait::Stopped, 1, false, false),
            (JobWait::RolledBack, 1, true, false),
            (JobWait::RolledBack, 1, false, true),
        ] {
            let forecast = JobForecast { next: Some(WallTime(next)), wait: Some(wait) };
            assert_eq!(is_stalled(&forecast, has_rollout, WallTime(5)), expected, "{forecast:?}");
        }
    }
}
