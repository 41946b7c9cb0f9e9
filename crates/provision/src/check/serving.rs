//! The last check of `setup` and `recover`: a deployed site must serve its visitors.

use std::{cell::RefCell, collections::BTreeMap};

use api::{Client, Condition, Exit, Failure, v1::ServiceStatus};
use model::{HostId, ServiceName};

use crate::{
    Request, Session, collect_all,
    options::Destination,
    record::{FleetRecord, SiteRecord},
    session::cluster,
};

/// The sites that should serve, and refuse their visitors.
#[derive(Default)]
#[must_use]
pub struct Outages(Vec<Outage>);

struct Outage {
    service: String,
    cause: String,
    /// Only a person can end it, so a wait would be in vain.
    needs_person: bool,
}

impl Outages {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the deployed services whose data no host has. Sites that depend on one may pass their
    /// probes, and still fail every page.
    pub(crate) fn add_lost_data(&mut self, services: &[ServiceStatus]) {
        for service in services {
            let name = &service.service;
            let is_lost = service.has_folders()
                && service.completed.is_some()
                && service.stopped.is_none()
                && service.capacity().condition == Condition::Down
                && !has_data_host(service);
            if is_lost && self.0.iter().all(|outage| outage.service != *name) {
                let cause = format!("no host has the data of {name}");
                self.0.push(Outage { service: name.clone(), cause, needs_person: true });
            }
        }
    }

    /// Fails if there is any. The failure's text begins with `headline`, and keeps the summary's
    /// other `lines`, because they may say what is left to do.
    pub fn check(self, headline: &str, lines: &[String]) -> Result<(), Failure> {
        let failures = self.0.iter().map(|Outage { service, cause, .. }| {
            let next = format!("see the cause and the way out: `deployinator status {service}`");
            Err::<(), _>(Failure::failed(cause.clone(), &next))
        });
        collect_all(failures).map(drop).map_err(|failure| {
            let first = [format!("{headline}, but visitors are refused:"), failure.text.clone()];
            Failure { text: [&first[..], lines].concat().join("\n  "), ..failure }
        })
    }
}

/// Waits until the sites serve, for at most the session's timeout. `logins` are those of the hosts.
pub(crate) async fn wait(
    session: &Session,
    record: &FleetRecord,
    logins: &BTreeMap<HostId, Destination>,
    needs_certificates: bool,
) -> Result<Outages, Failure> {
    let found = RefCell::new(Vec::new());
    let attempt = async |client: &Client| {
        let status = client.status(None).await.map_err(|error| Failure::from(error).text)?;
        let services = status.services.iter();
        let ask = |site: &SiteRecord| ask_fronts(session, site, logins, needs_certificates);
        let outages: Vec<_> = services.filter_map(|service| outage(record, service, ask)).collect();
        let awaited = outages.iter().find(|outage| !outage.needs_person);
        let result = awaited.map_or(Ok(()), |outage| Err(outage.cause.clone()));
        found.replace(outages);
        result
    };
    let advice = ("the state of the sites is unknown", "see `deployinator status`");
    match cluster::poll(session, advice, session.timeout, attempt).await {
        Err(failure) if failure.exit != Exit::GaveUp || found.borrow().is_empty() => Err(failure),
        _ => Ok(Outages(found.take())),
    }
}

fn outage(
    record: &FleetRecord,
    service: &ServiceStatus,
    ask_fronts: impl Fn(&SiteRecord) -> Result<(), String>,
) -> Option<Outage> {
    let name: ServiceName = service.service.parse().ok()?;
    let capacity = service.capacity();
    let is_down = capacity.condition == Condition::Down;
    let is_drained = capacity.expected == 0 && !is_down && !capacity.serves();
    if service.completed.is_none() || service.stopped.is_some() || is_drained {
        return None;
    }

    let (cause, needs_person) = match record.site(&name) {
        Some(site) if site.fronts.is_empty() => {
            (format!("no host runs Caddy for {}", site.options.urls()), true)
        }
        Some(site) if is_down => {
            (format!("no host serves {name} at {}", site.options.urls()), is_stuck(service))
        }
        Some(site) => (ask_fronts(site).err()?, false),
        None if is_down && has_balancer(record, &name) => {
            (format!("no host serves {name}"), is_stuck(service))
        }
        None => return None,
    };
    Some(Outage { service: name.to_string(), cause, needs_person })
}

/// Whether a host that may have the service's folders is still in the fleet.
fn has_data_host(service: &ServiceStatus) -> bool {
    service.hosts.iter().any(|host| !host.stands_by)
}

fn has_balancer(record: &FleetRecord, name: &ServiceName) -> bool {
    let mut hosts = record.services.get(name).into_iter().flat_map(|service| &service.hosts);
    hosts.any(|host| record.derive(host).service_value(name, &["balancer"]).is_some())
}

/// Whether no host can start the service by itself.
fn is_stuck(service: &ServiceStatus) -> bool {
    let mut included = service.hosts.iter().filter(|host| host.is_included());
    service.hosts.is_empty()
        || (service.needs_person()
            && included.all(|host| host.current.is_none() && host.change.is_none()))
}

/// Requests the site from each front host's Caddy, which may not reach a host that is in service.
fn ask_fronts(
    session: &Session,
    site: &SiteRecord,
    logins: &BTreeMap<HostId, Destination>,
    needs_certificate: bool,
) -> Result<(), String> {
    let Some(domain) = site.options.served_domains().next() else { return Ok(()) };
    let request =
        [Request::AwaitService { domain, has_hold: site.options.features.hold.is_some() }];
    for (front, login) in logins.iter().filter(|(name, _)| site.fronts.contains(*name)) {
        let report = session.run(login, "request the site", &request);
        let report = report.map_err(|error| Failure::from(error).text)?;
        for (key, problem) in [
            ("maintenance", "shows the maintenance page"),
            ("refused", "accepts no connection"),
            ("expired", "has an expired certificate"),
        ] {
            if report.get(key).is_some() {
                return Err(format!("https://{domain} {problem} on {front}"));
            }
        }
        if needs_certificate && report.get("issuer").is_none() {
            return Err(format!("https://{domain} has no certificate on {front}"));
        }
    }
    Ok(())
}
