//! Configures Caddy on the front hosts, and verifies their sites.

mod caddyfile;
pub(super) mod ports;
pub(super) mod preflight;
mod request;

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use api::{Exit, v1::Availability};
use atomicfile::PUBLIC;
use config::CheckBalancer;
use model::HostId;
use serde_json::Value;

pub(super) use self::request::Request;
use crate::{
    args::{Destination, Domain},
    commands::shared::provision::{
        Session,
        caddy::{CADDYFILE, OWN_CADDYFILE, SITES_DIR, Site},
        facts::Host,
        join,
        ssh::{Report, Requests},
    },
    failure::Failure,
};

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
pub(super) fn apply(session: &mut Session<'_>, front: &Front) -> Result<(), Failure> {
    let (host, name) = (&front.host, front.host.name());
    let before = &host.facts.caddy;
    if front.sites.is_empty() {
        session.progress(&format!("{name}: removing the site from Caddy"));
        let mut requests = Requests::default();
        before.remove_sites(&mut requests);
        return session.ssh.run(&host.ssh, "remove the site", &requests).map(drop);
    }
    let installed = install(session, front)?;
    let caddy = installed.as_ref().map_or(before, |host| &host.facts.caddy);
    let files = front.files(caddy.is_recent());
    let reloads = front.needs_reload(&files);
    if files == before.files && !reloads {
        return Ok(());
    }
    session.progress(&format!("{name}: configuring Caddy"));
    let mut requests = Requests::default();
    if reloads {
        requests.push("schedule", "caddy");
    }
    requests.replace_files(SITES_DIR, PUBLIC, &before.files, &files);
    if reloads {
        requests.push("import-sites", "");
        requests.push("reload-caddy", if front.is_requested() { "start" } else { "" });
        requests.push("caddy-reloaded", "");
    }
    let Err(failure) = session.ssh.run(&host.ssh, "configure Caddy", &requests) else { return Ok(()) };
    // Caddy keeps its running configuration, but would not start with these files.
    let mut requests = Requests::default();
    requests.replace_files(SITES_DIR, PUBLIC, &files, &before.files);
    if !caddy.imports_sites() {
        requests.push("remove-import", "");
    }
    let restored = session.ssh.run(&host.ssh, "restore Caddy's files", &requests);
    let outcome = restored.map_or_else(|it| it.text, |_| "Caddy has its old files again".to_owned());
    let next = failure.next.unwrap_or_else(|| format!("correct {CADDYFILE} on {name}"));
    Err(Failure::new(failure.exit, format!("{}\n  {outcome}", failure.text), Some(&next)))
}

/// Installs the missing packages, and returns the host's new state if there were any.
fn install(session: &mut Session<'_>, front: &Front) -> Result<Option<Host>, Failure> {
    let (host, packages) = (&front.host, front.packages());
    if packages.is_empty() {
        return Ok(None);
    }
    session.progress(&format!(
        "{}: installing {} from its distribution",
        host.name(),
        packages.join(" and ")
    ));
    let mut requests = Requests::default();
    if host.facts.caddy.caddyfile.is_none() && packages.contains(&"caddy") {
        // The package starts Caddy at once. With its own file, that would have a public admin endpoint.
        requests.push_file("write", CADDYFILE, PUBLIC, OWN_CADDYFILE.as_bytes());
    }
    requests.push("install-packages", &packages.join(" "));
    session.ssh.run(&host.ssh, "install packages", &requests).map_err(|failure| {
        let next = "install Caddy 2.6 or later there yourself, with its systemd unit";
        Failure { next: failure.next.or_else(|| Some(next.to_owned())), ..failure }
    })?;
    session.inspect(&host.ssh, None).map(Some)
}

/// Checks that Caddy reaches the hosts, and that each site has its certificates. Returns lines for the summary.
pub(super) async fn verify(
    session: &mut Session<'_>,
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

fn check_backends(session: &Session<'_>, front: &Host, site: &FrontSite) -> Result<(), Failure> {
    let remote: Vec<&Backend> = site.backends.iter().filter(|it| it.host != front.name()).collect();
    if remote.is_empty() {
        return Ok(());
    }
    let mut requests = Requests::default();
    for Backend { ip, check, .. } in &remote {
        requests.push("reach", &format!("{ip} {}", check.listen.port()));
    }
    let report = session.ssh.run(&front.ssh, "reach the other hosts", &requests)?;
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
    session: &mut Session<'_>,
    front: &Host,
    domain: &Domain,
    (timeout, is_reloaded): (Duration, &mut bool),
) -> Result<String, Failure> {
    session.progress(&format!("{}: checking the certificate of {domain}", front.name()));
    let wait = |mut requests: Requests<'_>, timeout: Duration| {
        requests.push("await-certificate", &format!("{} {} {domain}", front.facts.time, timeout.as_secs()));
        session.ssh.run(&front.ssh, "wait for the certificate", &requests)
    };
    let mut report = wait(Requests::default(), if *is_reloaded { timeout } else { Duration::ZERO })?;
    if report.get("issuer").is_none() && !std::mem::replace(is_reloaded, true) {
        // After a failure, Caddy waits up to hours before its next attempt. A reload makes it try now.
        report = wait(Requests::single("reload-caddy", ""), timeout)?;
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
async fn await_service(session: &Session<'_>, front: &Host, site: &FrontSite) -> Result<(), Failure> {
    let Site { service, domains, .. } = &site.site;
    let status = session.context.try_status(service).await.unwrap_or_default();
    let is_serving =
        status.hosts.iter().any(|host| host.current.is_some() && host.availability() == Availability::In);
    let Some(domain) = domains.first().filter(|_| is_serving && status.stopped.is_none()) else {
        return Ok(());
    };
    let requests = Requests::single("await-service", &domain.to_string());
    if session.ssh.run(&front.ssh, "request the site", &requests)?.get("maintenance").is_none() {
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
