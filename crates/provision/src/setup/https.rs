//! Configures Caddy on the front hosts, and verifies their sites.

mod caddyfile;
pub(super) mod ports;
pub(super) mod preflight;
mod request;

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use api::{Exit, Failure, v1::Availability};
use atomicfile::PUBLIC;
use config::CheckBalancer;
use model::HostId;
use serde_json::Value;

pub(super) use self::request::SiteRequest;
use crate::{
    Report, Request, Session,
    caddy::{CADDYFILE, DROP_IN, OWN_CADDYFILE, OWN_DROP_IN, SITES_DIR, Site},
    edits::apply_or_restore,
    facts::Host,
    join,
    options::{Destination, Domain},
    packages,
    request::Action,
};

pub(super) const CADDY_PORTS: [u16; 2] = [80, 443];
const DEFAULT_PAGE: &str = include_str!("https/maintenance.html");

/// A host that runs Caddy, with its sites after this run.
#[derive(Debug)]
pub(super) struct Front {
    pub(super) host: Host,
    pub(super) sites: Vec<FrontSite>,
    pub(super) warnings: Vec<String>,
}

#[derive(Debug)]
pub(super) struct FrontSite {
    pub(super) site: Site,
    pub(super) backends: Vec<Backend>,
    /// The maintenance page. `None` means the default one.
    pub(super) page: Option<String>,
    pub(super) acme_root: Option<String>,
    /// `--domain` names this site and this host.
    pub(super) is_requested: bool,
    pub(super) is_new: bool,
}

/// A host of a site's service.
#[derive(Debug)]
pub(super) struct Backend {
    pub(super) host: HostId,
    pub(super) ip: IpAddr,
    pub(super) ports: Vec<u16>,
    /// The ports of a `beside` that this run adds.
    pub(super) optional: Vec<u16>,
    pub(super) ssh: Destination,
    /// This run adds the service to the host.
    pub(super) is_new: bool,
    pub(super) check: CheckBalancer,
}

impl Front {
    pub(super) fn is_requested(&self) -> bool {
        self.sites.iter().any(|site| site.is_requested)
    }

    /// The packages that it lacks.
    pub(super) fn packages(&self) -> Vec<&'static str> {
        let caddy = &self.host.facts.caddy;
        let all = [("caddy", caddy.version.is_some()), ("openssl", caddy.has_openssl)];
        all.into_iter().filter(|(_, has)| !has && self.is_requested()).map(|(name, _)| name).collect()
    }

    /// The files of its sites folder after this run. Files that belong to no site of ours are kept.
    pub(super) fn files(&self, is_recent: bool) -> BTreeMap<String, String> {
        let mut files = self.host.facts.caddy.other_files();
        for planned in &self.sites {
            let FrontSite { site, page, acme_root, .. } = planned;
            files.insert(site.site_file(), caddyfile::site(planned, is_recent));
            files.insert(site.page_file(), page.clone().unwrap_or_else(|| DEFAULT_PAGE.to_owned()));
            files.extend(acme_root.clone().map(|root| (site.root_file(), root)));
        }
        files
    }

    /// Whether Caddy must load its configuration again, or be started. It reads a maintenance page at each request.
    pub(super) fn needs_reload(&self, files: &BTreeMap<String, String>) -> bool {
        let caddy = &self.host.facts.caddy;
        let differs = |name: &String| !name.ends_with(".html") && files.get(name) != caddy.files.get(name);
        files.keys().chain(caddy.files.keys()).any(differs)
            || caddy.is_reload_due
            || (self.is_requested() && !(caddy.is_running && caddy.imports_sites()))
    }
}

/// Installs Caddy if necessary, and gives it the sites. If it rejects them, it gets its old files back.
pub(super) fn apply(session: &Session, front: &Front) -> Result<(), Failure> {
    let (host, name) = (&front.host, front.host.name());
    let before = &host.facts.caddy;
    if front.sites.is_empty() {
        session.progress(&format!("{name}: removing the site from Caddy"));
        session.run(&host.ssh, "remove the site", &before.remove_sites())?;
        return Ok(());
    }
    let installed = install(session, front)?;
    let caddy = installed.as_ref().map_or(before, |host| &host.facts.caddy);
    let files = front.files(caddy.is_recent());
    let reloads = front.needs_reload(&files);
    if files == before.files && !reloads {
        return Ok(());
    }
    session.progress(&format!("{name}: configuring Caddy"));
    let mut change = Request::replace_files(SITES_DIR, PUBLIC, &before.files, &files);
    if reloads {
        change.insert(0, Request::Schedule(Action::ReloadCaddy));
        change.extend([
            Request::ImportSites,
            Request::ReloadCaddy { starts: front.is_requested() },
            Request::CaddyReloaded,
        ]);
    }
    // Caddy keeps its running configuration if it rejects the new one, but would not start with those files.
    let mut undo = Request::replace_files(SITES_DIR, PUBLIC, &files, &before.files);
    undo.extend((!caddy.imports_sites()).then_some(Request::RemoveImport));
    apply_or_restore(session, host, "Caddy configuration", &change, &undo).map(drop).map_err(|failure| {
        Failure { next: failure.next.or_else(|| Some(format!("correct {CADDYFILE} on {name}"))), ..failure }
    })
}

/// Installs the missing packages, and returns the host's new state if there were any.
fn install(session: &Session, front: &Front) -> Result<Option<Host>, Failure> {
    let host = &front.host;
    let names = front.packages();
    if names.is_empty() {
        return Ok(None);
    }
    if host.facts.caddy.caddyfile.is_none() && names.contains(&"caddy") {
        // The package starts Caddy at once. With its own file, that would have a public admin endpoint.
        let files = [(DROP_IN, OWN_DROP_IN), (CADDYFILE, OWN_CADDYFILE)];
        let requests = files.map(|(path, text)| Request::Write {
            path: path.to_owned(),
            mode: PUBLIC,
            content: text.as_bytes(),
        });
        session.run(&host.ssh, "prepare Caddy", &requests)?;
    }
    packages::install(session, host, &names)
        .map_err(|error| error.or_next("install Caddy 2.6 or later there yourself, with its systemd unit"))?;
    session.inspect(&host.ssh, None).map(Some)
}

/// Checks that Caddy reaches the hosts, and that each site has its certificates. Returns lines for the summary.
pub(super) async fn verify(
    session: &Session,
    front: &Front,
    timeout: Duration,
) -> Result<Vec<String>, Failure> {
    let (name, mut lines) = (front.host.name(), Vec::new());
    let caddy = &front.host.facts.caddy;
    let mut is_reloaded = front.needs_reload(&front.files(caddy.is_recent()));
    let is_serving = front.is_requested() || (caddy.is_running && (is_reloaded || caddy.imports_sites()));
    for site in &front.sites {
        if !is_serving {
            let Site { service, domains, .. } = &site.site;
            let text = format!(
                "the hosts are set up, but Caddy on {name} is stopped or does not import {}",
                site.site.urls()
            );
            let next = format!(
                "start it: `deployinator setup --service {service} --domain {} --front {name}`",
                join(domains).replace(' ', "")
            );
            return Err(Failure::new(Exit::Failed, text, Some(&next)));
        }
        check_backends(session, &front.host, site)?;
        let service = &site.site.service;
        lines.push(format!("{service} is at {}, through Caddy on {name}", site.site.urls()));
        for domain in &site.site.domains {
            let certificate = await_certificate(session, &front.host, domain, (timeout, &mut is_reloaded))?;
            lines.extend(site.is_requested.then_some(certificate));
        }
        if !site.is_requested {
            continue;
        }
        await_service(session, &front.host, site).await?;
        if 1 < site.backends.len() {
            lines.push(format!(
                "the site is down if {name} is; to avoid that, use a load balancer of your cloud instead"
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
    let requests: Vec<_> =
        remote.iter().map(|it| Request::Reach(SocketAddr::new(it.ip, it.check.listen.port()))).collect();
    let report = session.run(&front.ssh, "reach the other hosts", &requests)?;
    let blocked: Vec<_> =
        remote.iter().filter(|it| report.all("unreachable").any(|ip| ip == it.ip.to_string())).collect();
    let Some(first) = blocked.first() else { return Ok(()) };
    let (hosts, port) = (join(blocked.iter().map(|it| &it.host)), first.check.listen.port());
    let text = format!(
        "Caddy on {} cannot reach port {port} of {hosts}, so it sends no requests there",
        front.name()
    );
    let next = format!(
        "allow TCP ports {port}, {} from {} on {hosts}; then run the same command again",
        join(&first.ports),
        front.name()
    );
    Err(Failure::new(Exit::Failed, text, Some(&next)))
}

fn await_certificate(
    session: &Session,
    front: &Host,
    domain: &Domain,
    (timeout, is_reloaded): (Duration, &mut bool),
) -> Result<String, Failure> {
    session.progress(&format!("{}: checking the certificate of {domain}", front.name()));
    let wait = |timeout| Request::AwaitCertificate { since: front.facts.time, timeout, domain };
    let run = |requests: &[Request<'_>]| session.run(&front.ssh, "wait for the certificate", requests);
    let mut report = run(&[wait(if *is_reloaded { timeout } else { Duration::ZERO })])?;
    if report.get("issuer").is_none() && !std::mem::replace(is_reloaded, true) {
        // After a failure, Caddy waits up to hours before its next attempt. A reload makes it try now.
        report = run(&[Request::ReloadCaddy { starts: false }, wait(timeout)])?;
    }
    if let Some(issuer) = report.get("issuer") {
        let expiry = report.get("expiry").unwrap_or_default();
        return Ok(format!("{domain} has a certificate from {issuer}, until {expiry}; Caddy renews it"));
    }
    let next = format!(
        "make sure that {domain} points to {} with all of its A and AAAA records, that the CA reaches ports 80 and 443 \
         there, and that the host reaches the CA; then run the same command again",
        front.name()
    );
    let (exit, cause) = match issuance_error(&report) {
        Some(error) => (Exit::Failed, error),
        None => (
            Exit::GaveUp,
            format!("Caddy has logged no error within {}", humantime::format_duration(timeout)),
        ),
    };
    let text = format!("the hosts are set up, but {domain} has no certificate on {}: {cause}", front.name());
    Err(Failure::new(exit, text, Some(&next)))
}

/// The error in the first of Caddy's log lines that has one.
fn issuance_error(report: &Report) -> Option<String> {
    report.all("log").find_map(|line| {
        let entry: Value = serde_json::from_str(line).ok()?;
        entry["problem"]["detail"].as_str().or(entry["error"].as_str()).map(str::to_owned)
    })
}

/// If the service runs, waits until Caddy has found a healthy host.
async fn await_service(session: &Session, front: &Host, site: &FrontSite) -> Result<(), Failure> {
    let Site { service, domains, .. } = &site.site;
    let status = session.client.status(Some(service)).await.unwrap_or_default();
    let Some(status) = status.service(service.as_str()) else { return Ok(()) };
    let is_serving =
        status.hosts.iter().any(|host| host.current.is_some() && host.availability() == Availability::In);
    let Some(domain) = domains.first().filter(|_| is_serving && status.stopped.is_none()) else {
        return Ok(());
    };
    let requests = [Request::AwaitService(domain)];
    if session.run(&front.ssh, "request the site", &requests)?.get("maintenance").is_none() {
        return Ok(());
    }
    let text = format!("https://{domain} shows the maintenance page, although {service} runs");
    let next = format!(
        "allow TCP ports {} from {} on its hosts, and see `deployinator status {service}`",
        join(&site.site.ports),
        front.name()
    );
    Err(Failure::new(Exit::Failed, text, Some(&next)))
}
