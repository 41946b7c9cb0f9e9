//! The default form of `status`: a line for each service, and more only where something is unusual.

use std::collections::BTreeSet;

use api::{
    v1::{Health, ServiceStatus, StatusResponse},
    view::State,
};

use super::{RenderOptions, body, describe_state, job_has_problem};
use crate::render::{
    ids::{join_truncated, short},
    paint::{Paint, columns, pad},
};

/// The most hosts, holds or notices in one list.
const MAX_ENTRIES: usize = 12;
const MAX_LISTED_SERVICES: usize = 3;

/// The size of what is shown, and which services have a problem.
pub(super) fn verdict(status: &StatusResponse, options: RenderOptions) -> String {
    let hosts: BTreeSet<_> =
        status.with_system().flat_map(|it| &it.hosts).map(|it| &it.host).collect();
    let size =
        format!("{} on {}", count(status.services.len(), "service"), count(hosts.len(), "host"));
    if status.stale {
        return size;
    }

    let troubled: Vec<_> =
        status.with_system().filter(|it| has_problem(status, it)).map(|it| &it.service).collect();
    if !troubled.is_empty() {
        let names = join_truncated(&troubled, MAX_LISTED_SERVICES);
        return format!("{size}, {}", options.paint.bad(&format!("problems in {names}")));
    }

    let is_quiet = status.freeze.is_none()
        && super::notices(status, options).is_empty()
        && status.with_system().all(|it| body(it, options).is_empty());
    if is_quiet { format!("{size}, {}", options.paint.good("no problems")) } else { size }
}

fn has_problem(status: &StatusResponse, service: &ServiceStatus) -> bool {
    status.state_of(service) <= State::RollingBack
        || service.jobs.iter().any(job_has_problem)
        || service.channel.as_ref().is_some_and(|it| it.trouble.is_some() || it.refused.is_some())
}

/// The services by application. Those with a problem or other news come first.
pub(super) fn services(status: &StatusResponse, options: RenderOptions) -> String {
    let mut rows = Vec::new();
    for application in status.applications() {
        let name = application.name.map(|name| format!("{name}  ")).unwrap_or_default();
        rows.extend(application.services.iter().map(|it| (name.clone(), *it, body(it, options))));
    }
    rows.extend(status.system.iter().map(|it| (String::new(), it, body(it, options))));
    rows.sort_by_cached_key(|(_, service, body)| (!has_problem(status, service), body.is_empty()));

    let application_width = rows.iter().map(|(name, ..)| columns(name)).max().unwrap_or(0);
    let service_width = status.services.iter().map(|it| columns(&it.service)).max().unwrap_or(0);
    let mut text = String::new();
    for (application, service, body) in rows {
        let application = pad(&application, application_width);
        let name = pad(&options.paint.strong(&service.service), service_width);
        let facts = facts(status, service, options.paint).join("  ");
        let gap = if body.is_empty() { "" } else { "\n" };
        text += &format!("{application}{name}  {facts}\n{body}{gap}");
    }
    text
}

fn facts(status: &StatusResponse, service: &ServiceStatus, paint: Paint) -> Vec<String> {
    let mut facts = vec![match &service.completed {
        Some(release)
            if status.state_of(service) == State::Ok
                && !service.mixed
                && !service.hosts.iter().any(api::v1::HostStatus::is_transferring) =>
        {
            let version = service.commit().unwrap_or_else(|| short(&release.id));
            format!("running {version} on {}", count(service.capacity().serving, "host"))
        }
        _ => describe_state(service, paint),
    }];
    if !service.domains.is_empty() {
        facts.push(join_truncated(&service.domains, 1));
    }
    if service.probation.as_ref().is_some_and(|it| !it.has_failed()) {
        facts.push(paint.faint("on probation"));
    }

    let health = service.hosts.iter().flat_map(|host| &host.health);
    let restarts = health.map(Health::restarts).map(|restarts| restarts as usize).sum();
    if restarts > 0 {
        facts.push(paint.busy(&count(restarts, "restart")));
    }
    facts
}

fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

impl RenderOptions {
    /// Cuts a long list to one entry of each kind, so that a common problem does not hide a rare
    /// one. Returns the line that says so, or nothing.
    pub(in crate::render) fn cut<T>(
        self,
        entries: &mut Vec<T>,
        text_of: impl Fn(&T) -> String,
    ) -> String {
        let total = entries.len();
        if !self.summary || total <= MAX_ENTRIES {
            return String::new();
        }

        // Entries of one kind differ only in their ids, addresses and times.
        let mut kinds = BTreeSet::new();
        entries.retain(|entry| {
            let text = text_of(entry);
            let words = text.split(' ').filter(|it| !it.contains(char::is_numeric));
            kinds.insert(words.collect::<String>())
        });
        entries.truncate(MAX_ENTRIES);
        format!("  and {} more; --details lists them\n", total - entries.len())
    }
}
