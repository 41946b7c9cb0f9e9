//! Finds what a fleet still lacks once all of its hosts have joined.

use api::{Exit, Failure, v1::StatusResponse};
use model::{ReleaseId, ServiceName, fleet::since};

use crate::{
    Change, Session, collect_all,
    plan::{Edit, Findings, Planner},
    record::FleetRecord,
};

/// Fails unless every named host can run its services, and every site has a front host.
pub(crate) async fn check(session: &Session, change: &Change) -> Result<(), Failure> {
    let Change { planner: Planner { args, findings, .. }, plan } = change;
    let status = session.client.status(None).await?;
    let named: Vec<&Edit> =
        plan.hosts.iter().filter(|it| args.hosts.contains(&it.host.ssh)).collect();
    let mut gaps = sites_without_front(&plan.record);
    gaps.extend(findings.missing_files.iter().map(|text| Failure::new(Exit::Failed, text, None)));
    gaps.extend(named.iter().filter_map(|host| without_runc(host, &status, findings)));
    if status.fleet_level >= since::SECRETS && !named.is_empty() {
        for service in
            session.client.secrets(None).await?.services.iter().filter(|it| !it.secrets.is_empty())
        {
            let is_named = |name: &str| named.iter().any(|it| it.host.name().as_str() == name);
            let waiting =
                service.hosts.iter().filter(|it| !it.granted && !it.excluded && is_named(&it.host));
            gaps.extend(waiting.map(|it| without_grant(&it.host, &service.service)));
        }
    }
    collect_all(gaps.into_iter().map(Err::<(), _>)).map(drop).map_err(|failure| Failure {
        text: format!(
            "fleet {} is set up, but not ready:\n  {}",
            session.local.fleet, failure.text
        ),
        ..failure
    })
}

/// A failure for each site that has lost its last front host.
pub(crate) fn sites_without_front(record: &FleetRecord) -> Vec<Failure> {
    let has_balancer = |name: &&ServiceName| record.services[*name].ports.is_some();
    let is_down = |name: &&ServiceName| record.site(name).is_none_or(|it| it.fronts.is_empty());
    let names = record.placed_services().filter(has_balancer).filter(is_down);
    names.map(|name| without_front(record, name)).collect()
}

fn without_front(record: &FleetRecord, service: &ServiceName) -> Failure {
    let remedy = match record.site(service) {
        Some(_) => "move the site: `deployinator recover --front NAME`".to_owned(),
        None => format!(
            "set the site up again, and omit --directives only if it had none: `deployinator setup --service {service} --domain DOMAIN --install --directives FILE`"
        ),
    };
    let next =
        format!("{remedy}; or do without: `deployinator setup --service {service} --no-domain`");
    let text =
        format!("no host runs Caddy for {service}, so its site is down and its rollouts wait");
    Failure::failed(text, &next)
}

fn without_grant(host: &str, service: &str) -> Failure {
    let next = format!(
        "if you trust {host}: `deployinator secrets grant {host} --service {service}`; or skip it: \
         `deployinator hosts exclude {host} --service {service} --reason WHY`"
    );
    Failure::failed(format!("{host} has no grant for the secrets of {service}"), &next)
}

fn without_runc(plan: &Edit, status: &StatusResponse, findings: &Findings) -> Option<Failure> {
    let host = &plan.host;
    let is_image = |name: &&ServiceName| {
        let release = status.service(name.as_str()).and_then(|it| it.completed.as_ref());
        release.and_then(|it| it.id.parse::<ReleaseId>().ok()).is_some_and(|id| id.is_image())
    };
    let service = plan
        .settings
        .services
        .keys()
        .find(is_image)
        .filter(|_| !host.facts.has_runc && !plan.setup.installs_runc)?;
    let next = match findings.without_runc.contains(&host.name()) {
        true => format!("install runc on {}, as the warning above says", host.name()),
        false => "run the same command with `--install`".to_owned(),
    };
    Some(Failure::failed(
        format!("{} lacks runc, which the image of {service} needs", host.name()),
        &next,
    ))
}
