//! Reads the `[job.NAME]` tables.

use std::{collections::BTreeMap, ops::RangeInclusive, time::Duration};

use model::{
    JobName, ServiceName,
    definition::{JobDefinition, Schedule},
};
use schedule::{CronError, check_cron, check_zone};
use toml::Value;

use super::{defined_command, top_level_key};
use crate::{
    section::Section,
    values::{duration, name, text},
};

const MAX_JOBS: usize = 200;
const DEFAULT_TIMEOUT: Duration = Duration::from_hours(1);
const TIMEOUTS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_hours(7 * 24);

/// Returns the valid jobs in the file's order. `services` must be in that order too.
pub(super) fn read(
    root: &mut Section<'_>,
    services: &[ServiceName],
    lines: &BTreeMap<String, usize>,
) -> Vec<JobDefinition> {
    let line_of =
        |section: &Section<'_>| lines.get(&section.location().key).map_or(0, |line| *line as u32);
    let mut sections = root.named_sections("job");
    sections.sort_by_key(|(_, section)| line_of(section));
    if let Some((_, extra)) = sections.get(MAX_JOBS) {
        let problem = format!(
            "a file can have at most {MAX_JOBS} jobs; combine those with the same schedule in a script"
        );
        root.sink().at(extra.location(), problem);
    }
    let allowed = sections.into_iter().take(MAX_JOBS);
    allowed.filter_map(|(name, section)| job(&name, line_of(&section), section, services)).collect()
}

fn job(
    name: &str,
    line: u32,
    mut section: Section<'_>,
    services: &[ServiceName],
) -> Option<JobDefinition> {
    let sink = section.sink();
    let name = name.parse::<JobName>();
    if let Err(invalid) = &name {
        sink.at(section.location(), format!("the name {}", invalid.problem));
    }
    // The list is empty only if all service names are invalid, which is already reported.
    let first = services.first()?;
    let command = section.read("command", defined_command).required(sink);
    let cron = section.read("schedule", |value| checked(value, check_cron)).required(sink);
    let zone = section.read("zone", |value| checked(value, check_zone)).or("UTC".into());
    let service = section.read("service", |value| service(value, services)).or(first.clone());
    let timeout = section.read("timeout", duration(TIMEOUTS)).or(DEFAULT_TIMEOUT);
    section.finish(top_level_key);
    Some(JobDefinition {
        name: name.ok()?,
        line,
        service: service?,
        command: command?,
        schedule: Schedule { cron: cron?, zone: zone? },
        // The API carries milliseconds.
        timeout: Duration::from_millis(timeout?.as_millis() as u64),
    })
}

/// Normalizes spaces, so that reformatting a schedule does not count as changing it.
fn checked(value: &Value, check: fn(&str) -> Result<(), CronError>) -> Result<String, String> {
    let text = text(value)?.split_whitespace().collect::<Vec<_>>().join(" ");
    check(&text).map_err(|error| error.to_string())?;
    Ok(text)
}

fn service(value: &Value, services: &[ServiceName]) -> Result<ServiceName, String> {
    let service = name(value)?;
    if services.contains(&service) {
        return Ok(service);
    }
    let names: Vec<&str> = services.iter().map(ServiceName::as_str).collect();
    Err(format!(
        "this file has no [service.{service}]; add it, or choose one of: {}",
        names.join(", ")
    ))
}

/// The bytes of text that the fleet stores for a job.
pub(super) fn size(job: &JobDefinition) -> usize {
    let texts = [job.name.as_str(), job.service.as_str(), &job.schedule.cron, &job.schedule.zone];
    texts.concat().len() + Value::from(job.command.clone()).to_string().len()
}
