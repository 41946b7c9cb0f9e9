//! Configures Caddy on the front hosts, and verifies their sites.

use std::net::SocketAddr;

use api::{Failure, v1::Availability};
use atomicfile::PUBLIC;

use super::{issuance::Issuance, packages, reload};
use crate::{
    Request, Session,
    inspect::{
        caddy::{CADDYFILE, DROP_IN, OWN_CADDYFILE, OWN_DROP_IN, SITES_DIR},
        facts::Host,
    },
    join,
    plan::https::{Backend, Front, FrontSite},
};

/// Installs Caddy if necessary, and writes the site files. If Caddy rejects them, the old files are
/// restored. Returns the summary's lines about the sites' features.
pub(crate) fn apply(session: &Session, front: &Front) -> Result<Vec<String>, Failure> {
    let name = front.host.name();
    if front.sites.is_empty() {
        let rest = if front.host.facts.caddy.is_ours() {
            ", and uninstalling it with its certificates"
        } else {
            ""
        };
        session.progress(&format!("{name}: removing the site from Caddy{rest}"));
        return reload::remove_sites(session, &front.host).map(|()| Vec::new());
    }
    let installed = install(session, front)?;
    let host = installed.as_ref().unwrap_or(&front.host);
    let caddy = &host.facts.caddy;
    if caddy.needs_drop_in() {
        session.progress(&format!("{name}: making Caddy restart after a crash"));
        let write = Request::public(DROP_IN, OWN_DROP_IN);
        session.run(&host.ssh, "change Caddy's unit", &[write, Request::ReloadUnits])?;
    }
    if front.sites.iter().any(|it| it.site.features.has_directives) {
        reload::protect_directives(session, host)?;
    }

    let files = front.files(caddy.is_recent());
    let mut adapted = caddy.adapted.clone();
    if front.needs_reload(&files) {
        session.progress(&format!("{name}: configuring Caddy"));
        adapted = reload::load(session, host, &files, front.is_requested())?;
    } else if files != caddy.files {
        session.progress(&format!("{name}: writing the maintenance page"));
        let requests = Request::replace_files(SITES_DIR, PUBLIC, &caddy.files, &files);
        session.run(&host.ssh, "write the maintenance page", &requests)?;
    }

    let mut lines = Vec::new();
    for mut site in front.sites.iter().map(|it| it.site.clone()) {
        adapted.warnings(&site).iter().for_each(|it| session.warn(&format!("{name}: {it}")));
        site.features.has_access_log &= !adapted.lacks_log(&site);
        lines.extend(site.describe_features());
        lines.extend(site.retry_advice());
    }
    Ok(lines)
}

/// Installs the missing packages, and returns the host's new state if there were any.
fn install(session: &Session, front: &Front) -> Result<Option<Host>, Failure> {
    let host = &front.host;
    let names = front.packages();
    if names.is_empty() {
        return Ok(None);
    }
    if host.facts.caddy.caddyfile.is_none() && names.contains(&"caddy") {
        // Write our files first: the package starts Caddy at once, and its default Caddyfile has an
        // open admin endpoint.
        let files = [(DROP_IN, OWN_DROP_IN), (CADDYFILE, OWN_CADDYFILE)];
        let requests = files.map(|(path, text)| Request::public(path, text));
        session.run(&host.ssh, "prepare Caddy", &requests)?;
    }
    packages::install(session, host, &names).map_err(|error| {
        error.or_next("install Caddy 2.6 or later there yourself, with its systemd unit")
    })?;
    session.inspect(&host.ssh, None).map(Some)
}

/// Checks that Caddy reaches the hosts, and that each site has its certificates. Returns lines for
/// the summary.
pub(crate) async fn verify(session: &Session, front: &Front) -> Result<Vec<String>, Failure> {
    let name = front.host.name();
    let mut lines = Vec::new();
    let caddy = &front.host.facts.caddy;
    let is_reloaded = front.will_reload();
    let is_serving =
        front.is_requested() || (caddy.is_running && (is_reloaded || caddy.imports_sites()));
    let mut issuance = Issuance { session, front: &front.host, is_reloaded };
    for site in &front.sites {
        let service = &site.site.service;
        if !is_serving {
            let text = format!(
                "the hosts are set up, but Caddy on {name} is stopped or does not import {}",
                site.site.urls()
            );
            let next = format!("start it: `deployinator setup --service {service} --front {name}`");
            return Err(Failure::failed(text, &next));
        }
        check_backends(session, &front.host, site)?;
        lines.push(format!("{service} is at {}, through Caddy on {name}", site.site.urls()));
        for domain in &site.site.domains {
            let certificate = issuance.wait(site, domain).await?;
            lines.extend(site.is_requested.then_some(certificate));
        }
        if !site.is_requested {
            continue;
        }
        await_service(session, &front.host, site).await?;
        if site.peers.is_empty() && site.backends.len() > 1 {
            lines.push(format!(
                "the site is down if {name} is; to add another front host: `deployinator setup --service {service} --front NAME --install`"
            ));
        } else if !site.peers.is_empty() && front.adds_site(site) {
            lines.push(format!(
                "{name} is ready for visitors from your TCP balancer, floating address or DNS records"
            ));
        }
    }
    Ok(lines)
}

fn check_backends(session: &Session, front: &Host, site: &FrontSite) -> Result<(), Failure> {
    let remote: Vec<&Backend> = site.backends.iter().filter(|it| it.host != front.name()).collect();
    if remote.is_empty() {
        return Ok(());
    }
    let requests: Vec<_> = remote
        .iter()
        .map(|it| Request::AwaitResponder(SocketAddr::new(it.ip, it.check.listen.port())))
        .collect();
    let report = session.run(&front.ssh, "reach the other hosts", &requests)?;
    let blocked: Vec<_> = remote
        .iter()
        .filter(|it| report.all("unreachable").any(|ip| ip == it.ip.to_string()))
        .collect();
    let Some(first) = blocked.first() else { return Ok(()) };
    let hosts = join(blocked.iter().map(|it| &it.host));
    let port = first.check.listen.port();
    let text = format!(
        "Caddy on {} cannot reach port {port} of {hosts}, so it sends no requests there",
        front.name()
    );
    let next = format!(
        "allow TCP ports {port}, {} from {} on {hosts}; then run the same command again",
        join(&first.ports),
        front.name()
    );
    Err(Failure::failed(text, &next))
}

/// If the service runs, waits until Caddy has found a healthy host.
async fn await_service(session: &Session, front: &Host, site: &FrontSite) -> Result<(), Failure> {
    let service = &site.site.service;
    let status = session.client.status(None).await?;
    let Some(status) = status.service(service.as_str()) else { return Ok(()) };
    let is_serving = status
        .hosts
        .iter()
        .filter(|host| !host.stands_by)
        .any(|host| host.current.is_some() && host.availability() == Availability::In);
    let Some(domain) =
        site.site.served_domains().next().filter(|_| is_serving && status.stopped.is_none())
    else {
        return Ok(());
    };
    let requests = [Request::AwaitService { domain, has_hold: site.site.features.hold.is_some() }];
    if session.run(&front.ssh, "request the site", &requests)?.get("maintenance").is_none() {
        return Ok(());
    }
    let text = format!("https://{domain} shows the maintenance page, although {service} runs");
    let next = format!(
        "allow TCP ports {} from {} on its hosts, and see `deployinator status {service}`",
        join(&site.site.ports),
        front.name()
    );
    Err(Failure::failed(text, &next))
}
