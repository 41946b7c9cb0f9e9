//! The default form of `status`: a line for each service, and more only where something is unusual.

use std::collections::BTreeSet;

use api::{
    application::{Application, Names, short_commit},
    v1::{Health, HostStatus, ServiceStatus, StatusResponse},
    view::State,
};
use model::fleet::Provenance;

use super::{RenderOptions, body, describe_state, push_lines};
use crate::render::{
    ids::{join_truncated, short},
    paint::{Paint, columns, pad},
};

/// The most hosts, holds or notices in one list.
const MAX_ENTRIES: usize = 12;

/// The size of what is shown, and its problems.
pub(super) fn verdict(status: &StatusResponse, options: RenderOptions) -> String {
    let hosts = status.hosts_where(|_, _| true);
    let size =
        format!("{} on {}", count(status.services.len(), "service"), count(hosts.len(), "host"));
    if status.stale {
        return size;
    }

    let problems: Vec<_> =
        status.problems().iter().map(|it| options.paint.bad(&it.to_string())).collect();
    if !problems.is_empty() {
        return format!("{size}, {}", problems.join("; "));
    }

    let is_quiet = status.freeze.is_none()
        && super::notices(status, options).is_empty()
        && status.with_system().all(|it| body(it, options).is_empty());
    if is_quiet { format!("{size}, {}", options.paint.good("no problems")) } else { size }
}

/// The services by application. Those with a problem or other news come first.
pub(super) fn services(status: &StatusResponse, options: RenderOptions) -> String {
    let rank = |it: &&ServiceStatus| (!status.has_problem(it), body(it, options).is_empty());
    let mut applications = status.applications();
    applications
        .extend(status.system.iter().map(|it| Application { name: None, services: vec![it] }));
    applications.sort_by_cached_key(|it| it.services.iter().map(rank).min());

    let mut rows = Vec::new();
    for Application { name, mut services } in applications {
        let name = name.map(|name| format!("{name}  ")).unwrap_or_default();
        services.sort_by_cached_key(rank);
        for (at, service) in services.iter().enumerate() {
            rows.push((name.clone(), *service, body_after(&services[..at], service, options)));
        }
    }

    let application_width = rows.iter().map(|(name, ..)| columns(name)).max().unwrap_or(0);
    let service_width = status.services.iter().map(|it| columns(&it.service)).max().unwrap_or(0);
    let mut text = String::new();
    for (application, service, body) in rows {
        let application = pad(&application, application_width);
        let name = pad(&options.paint.strong(&service.service), service_width);
        let mut names = Names::default();
        names.add_service(service);
        let facts = names.apply(&facts(status, service, options.paint).join("  "));
        let body = names.apply(&body);
        let gap = if body.is_empty() { "" } else { "\n" };
        text += &format!("{application}{name}  {facts}\n{body}{gap}");
    }
    text
}

/// A service's lines, without what a service above has said about their joint push.
fn body_after(above: &[&ServiceStatus], service: &ServiceStatus, options: RenderOptions) -> String {
    let id = |it: &ServiceStatus| it.active.as_ref().map(|active| active.id);
    let Some(partner) = above.iter().find(|it| id(it).is_some() && id(it) == id(service)) else {
        return body(service, options);
    };

    let mut service = service.clone();
    service
        .holds
        .retain(|hold| hold.gate.is_none() || partner.holds.iter().all(|it| it.text != hold.text));
    body(&service, options).replacen(&push_lines(partner, options), "", 1)
}

fn facts(status: &StatusResponse, service: &ServiceStatus, paint: Paint) -> Vec<String> {
    let commit = short_commit(service.git_rev());
    let mut facts = Vec::new();
    if let Some(release) = &service.completed
        && status.state_of(service) == State::Ok
        && !service.mixed
        && !service.hosts.iter().any(HostStatus::is_transferring)
    {
        let version = commit.unwrap_or_else(|| short(&release.id));
        let serving = service.hosts.iter().filter(|host| host.serves()).count();
        // A system counts the hosts that are healthy, whichever release they have.
        let hosts = if service.is_system() { service.capacity().serving } else { serving };
        facts.push(format!("running {version} on {}", count(hosts, "host")));
    } else {
        facts.push(describe_state(service, paint));
        // With several releases, the body says which one the commit belongs to.
        if service.active.is_none() && !service.mixed {
            facts.extend(commit.map(|commit| format!("commit {commit}")));
        }
    }
    if service.git_rev().ends_with(Provenance::DIRTY) && service.active.is_none() {
        facts.push("with uncommitted changes".to_owned());
    }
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
