//! Checks that a site can do without one of its front hosts.

use std::{collections::BTreeSet, time::Duration};

use api::Failure;

use crate::{
    Request, Session, inspect::facts::Host, join, options::Domain, record::site::Site, resolve,
};

/// Checks that `host` may stop serving `site`: one of the `others` must have each domain's
/// certificate, and DNS must no longer point to `host`. Returns a warning if DNS does not show
/// which host visitors reach.
pub async fn check_departure(
    session: &Session,
    host: &Host,
    site: &Site,
    others: &[Host],
) -> Result<Option<String>, Failure> {
    let service = &site.service;
    let own = session.addresses(host).await;
    let mut warning = None;
    for domain in &site.domains {
        let fronts = others.iter().filter(|other| other.facts.caddy.site(service).is_some());
        let serving: Vec<_> =
            fronts.filter(|front| has_certificate(session, front, domain)).collect();
        if serving.is_empty() {
            let next = format!(
                "first add another front host, and point the DNS records at it: \
                 `deployinator setup --service {service} --front NAME --install`"
            );
            return Err(
                host.refusal(&format!("it is the only host that serves https://{domain}"), &next)
            );
        }
        let mut remaining = BTreeSet::new();
        for front in &serving {
            remaining.extend(session.addresses(front).await);
        }
        let records = resolve(&domain.to_string()).await;
        // Ignore addresses shared with a remaining host: some providers need a floating address
        // configured on all hosts.
        if !records.is_disjoint(&(&own - &remaining)) {
            let next = "change its DNS records, and wait until the old ones have expired; or move its floating address";
            return Err(host.refusal(&format!("{domain} still points to it"), next));
        }
        let unclear = &records - &(&remaining - &own);
        if !unclear.is_empty() && warning.is_none() {
            warning = Some(format!(
                "{} stops serving {domain}. Requests fail unless {} sends them only to {}",
                host.name(),
                join(unclear),
                join(serving.iter().map(|front| front.name()))
            ));
        }
    }
    Ok(warning)
}

fn has_certificate(session: &Session, front: &Host, domain: &Domain) -> bool {
    let request =
        [Request::AwaitCertificate { since: front.facts.time, timeout: Duration::ZERO, domain }];
    session
        .run(&front.ssh, "read the certificate", &request)
        .is_ok_and(|report| report.get("issuer").is_some())
}
