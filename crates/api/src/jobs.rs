//! Describes jobs in the same words for the command line, the web page and notifications.

use std::fmt;

use crate::{
    format::date,
    v1::{JobDefinition, JobLock, JobOutcome, JobResult, JobStatus, Release, ServiceStatus},
};

/// The warning for a run that left processes behind.
pub const KILLED_PROCESSES: &str = "the job's background processes were killed when its command exited; make the command wait for them";

impl ServiceStatus {
    #[must_use]
    pub fn job(&self, name: &str) -> Option<&JobStatus> {
        self.jobs.iter().find(|job| job.job == name)
    }

    /// The runs that are starting or running, with the names of their jobs.
    pub fn job_locks(&self) -> impl Iterator<Item = (&str, &JobLock)> {
        self.jobs.iter().filter_map(|job| Some((job.job.as_str(), job.lock.as_ref()?)))
    }

    /// Describes when a job's lock is released, and how to release it sooner.
    #[must_use]
    pub fn job_ends_when(&self, job: &str, lock: &JobLock) -> String {
        let breaks_lock = |it: &crate::v1::Remedy| it.job() == job && it.service() == self.service;
        match self.holds.iter().find(|hold| hold.remedies.iter().any(breaks_lock)) {
            Some(hold) => hold.ends_when.clone(),
            None => format!(
                "the job ends or times out; if it is safe to interrupt, stop it: `deployinator runs stop {} --service {}`",
                lock.run, self.service
            ),
        }
    }
}

impl JobStatus {
    /// The schedule and the next time.
    #[must_use]
    pub fn timing(&self) -> String {
        if self.schedule.is_empty() {
            return "no longer defined".to_owned();
        }
        let next = self.next_ms.map(|at| format!(", due {} UTC", date(at))).unwrap_or_default();
        format!("{} ({}){next}", self.schedule, self.zone)
    }

    /// The current run, why the job cannot start, and the work that it has lost.
    pub fn notes(&self) -> impl Iterator<Item = String> {
        let running = self.lock.as_ref().map(|lock| {
            format!("{} as {} since {} UTC", lock.activity(), lock.run, date(lock.granted_at_ms))
        });
        let blocked = self.blocked_by.as_ref().map(|why| format!("cannot start: {why}"));
        let skipped = self.last_skipped_ms.map(|at| match self.skipped {
            0 => format!("skipped {} UTC, because it was still running", date(at)),
            count => format!("skipped {count} of its due times, most recently {} UTC", date(at)),
        });
        let killed = self.last_killed_ms.map(|at| {
            format!("background processes were killed at {} UTC, when its command exited", date(at))
        });
        [running, blocked, skipped, killed].into_iter().flatten()
    }
}

impl JobLock {
    #[must_use]
    pub fn activity(&self) -> &'static str {
        if self.started { "running" } else { "starting" }
    }
}

impl JobResult {
    /// Whether the run failed. A run that an operator stopped does not count.
    #[must_use]
    pub fn is_failure(&self) -> bool {
        !matches!(self.outcome(), JobOutcome::Succeeded | JobOutcome::Stopped)
    }

    /// The outcome, to follow the job's name in a sentence.
    #[must_use]
    pub fn verb(&self) -> &'static str {
        match self.outcome() {
            JobOutcome::Succeeded => "succeeded",
            JobOutcome::Failed => "failed",
            JobOutcome::TimedOut => "timed out",
            JobOutcome::Stopped => "was stopped",
            JobOutcome::NotStarted => "did not start",
            JobOutcome::Unknown | JobOutcome::Unspecified => "has an unknown result",
        }
    }

    /// How to read the output of a run that started, but did not succeed. `None` if its host has
    /// left, because only that host stores the output.
    #[must_use]
    pub fn output_hint(&self, service: &ServiceStatus) -> Option<String> {
        let is_useful = !matches!(self.outcome(), JobOutcome::Succeeded | JobOutcome::NotStarted);
        (is_useful && service.host(&self.host).is_some()).then(|| {
            format!(
                "read its output: `deployinator runs logs {} --service {}`",
                self.run, service.service
            )
        })
    }
}

impl fmt::Display for JobResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let colon = if self.reason.is_empty() { "" } else { ": " };
        write!(
            f,
            "{} on {} at {} UTC{colon}{}",
            self.verb(),
            self.host,
            date(self.ended_ms),
            self.reason
        )
    }
}

impl Release {
    fn jobs(&self, service: &str) -> Vec<JobDefinition> {
        let jobs =
            self.definition.iter().flat_map(|it| &it.jobs).filter(|job| job.service == service);
        // Clear the line number, so that a job that only moved within deployinator.toml does not
        // count as changed.
        jobs.map(|job| JobDefinition { line: 0, ..job.clone() }).collect()
    }

    /// One line for each job of `service` that this release adds, changes or removes.
    #[must_use]
    pub fn job_changes(&self, before: Option<&Self>, service: &str) -> Vec<String> {
        let old = before.map(|release| release.jobs(service)).unwrap_or_default();
        let new = self.jobs(service);
        let changed = new.iter().filter(|job| !old.contains(job)).map(|job| {
            let verb = if old.iter().any(|it| it.job == job.job) { "changed" } else { "added" };
            format!("job {} of {service}: {verb}, {} ({})", job.job, job.schedule, job.zone)
        });
        let removed = old.iter().filter(|job| new.iter().all(|it| it.job != job.job));
        changed.chain(removed.map(|job| format!("job {} of {service}: removed", job.job))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::Definition;

    fn definition(jobs: &[(&str, &str, u64)]) -> Definition {
        let jobs = jobs.iter().zip(1..).map(|(&(job, service, timeout_ms), line)| JobDefinition {
            job: job.into(),
            line,
            service: service.into(),
            command: vec!["true".into()],
            schedule: "@daily".into(),
            zone: "UTC".into(),
            timeout_ms,
        });
        Definition { jobs: jobs.collect(), ..Definition::default() }
    }

    #[test]
    fn definition_survives_the_wire() {
        let wire = definition(&[("mail", "web", 5)]);
        let parsed = model::definition::Definition::try_from(wire.clone()).unwrap();
        assert_eq!(Definition::from(&parsed), wire);
    }

    #[test]
    fn changes_ignore_lines_and_other_services() {
        let release = |definition| Release { definition: Some(definition), ..Release::default() };
        let old = release(definition(&[("a", "web", 1), ("b", "web", 1), ("c", "web", 1)]));
        let new = release(definition(&[
            ("b", "web", 1),
            ("c", "web", 2),
            ("d", "web", 1),
            ("a", "worker", 1),
        ]));
        assert_eq!(
            new.job_changes(Some(&old), "web"),
            [
                "job c of web: changed, @daily (UTC)",
                "job d of web: added, @daily (UTC)",
                "job a of web: removed"
            ]
        );
    }
}
