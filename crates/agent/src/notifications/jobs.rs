//! The messages about jobs that fail, cannot start, or leave processes behind.

use std::collections::BTreeMap;

use api::v1::{JobOutcome, StatusResponse};
use config::NotifyEvent;
use model::fleet::{Message, Outbox, Problem};

use super::messages::lines;

/// A message for each failing or stalled job. The `Problem` key names the job, not the run, so a
/// series of failed runs is reported only once.
pub(super) fn warnings(status: &StatusResponse, outbox: &Outbox) -> BTreeMap<Problem, Message> {
    let mut warnings = BTreeMap::new();
    for (service, job) in
        status.services.iter().flat_map(|it| it.jobs.iter().map(move |job| (it, job)))
    {
        let name = &service.service;
        let problem = |kind: &str| Problem::Hold {
            name: format!("{kind} {name} {}", job.job),
            rollout: None,
        };
        let message = |verb: &str, detail: String, hint: Option<String>| Message {
            kind: NotifyEvent::NeedsPerson.label().into(),
            title: format!("the job {} of {name} {verb}", job.job),
            services: name.parse().into_iter().collect(),
            details: lines([detail]),
            next: lines(
                hint.into_iter().chain([format!("`deployinator status {name}` shows its state")]),
            ),
            ..Message::default()
        };
        let failed = problem("job_failed");
        let is_open =
            outbox.targets.values().flat_map(|it| &it.open).any(|(_, open)| *open == failed);
        // A stopped run neither begins nor ends a series of failures.
        if let Some(last) = &job.last
            && (last.is_failure() || (is_open && last.outcome() == JobOutcome::Stopped))
        {
            warnings.insert(
                failed,
                message(last.verb(), format!("it {last}"), last.output_hint(service)),
            );
        }
        if job.last.as_ref().is_some_and(|last| job.last_killed_ms == Some(last.ended_ms)) {
            warnings.insert(
                problem("job_left_processes"),
                message("left processes behind", api::jobs::KILLED_PROCESSES.into(), None),
            );
        }
        if job.stalled {
            warnings.insert(
                problem("job_stalled"),
                message("cannot start", job.blocked_by().into(), None),
            );
        }
    }
    warnings
}
