//! The scheduled jobs of a service.

use api::v1::{JobOutcome, JobStatus, ServiceStatus};
use maud::{Markup, html};

use super::{
    Page, advice,
    widgets::{Tone, badge, capitalized},
};

pub(super) fn render(page: &Page<'_>, service: &ServiceStatus) -> Markup {
    html! {
        @if !service.jobs.is_empty() {
            section.card #jobs {
                header { h2 { "Jobs" } }
                @for job in &service.jobs {
                    div.entry id={ "job-" (job.job) } {
                        p { strong { (job.job) } " " (badge(state(job))) " " span.muted { (job.timing()) } }
                        @for note in job.notes() { p { (capitalized(&note)) } }
                        @if let Some(last) = &job.last {
                            p { "Last run " (last.to_string()) }
                            @if let Some(hint) = last.output_hint(service) { (advice::render_trusted(page, &hint)) }
                        }
                    }
                }
            }
        }
    }
}

/// Describes a job that is stalled, or whose last run failed.
pub(super) fn problem(job: &JobStatus) -> Option<String> {
    let verb = if job.stalled {
        "cannot start"
    } else {
        job.last.as_ref().filter(|last| last.is_failure())?.verb()
    };
    Some(format!("Job {} {verb}", job.job))
}

fn state(job: &JobStatus) -> (Tone, &'static str) {
    match (&job.lock, &job.last) {
        (Some(lock), _) => (Tone::Busy, lock.activity()),
        _ if job.stalled => (Tone::Warn, "cannot start"),
        (None, Some(last)) if last.is_failure() => (Tone::Bad, last.verb()),
        (None, Some(last)) if last.outcome() == JobOutcome::Stopped => (Tone::Off, last.verb()),
        (None, Some(last)) => (Tone::Good, last.verb()),
        (None, None) => (Tone::Pending, "no result yet"),
    }
}
