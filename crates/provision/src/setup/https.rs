//! Configures Caddy on the front hosts, and verifies their sites.

mod caddyfile;
mod challenges;
mod departure;
mod features;
mod issuance;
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

pub use self::departure::check_departure;
use self::issuance::Issuance;
pub(super) use self::{challenges::Peer, request::SiteRequest};
use crate::{
    Request, Session,
    caddy::{
        CADDYFILE, DEFAULT_PAGE, DROP_IN, OWN_CADDYFILE, OWN_DROP_IN, SITES_DIR, Site, reload,
    },
    facts::Host,
    join,
    options::Destination,
    packages,
};

pub(super) const HTTP_PORT: u16 = 80;
pub(super) const CADDY_PORTS: [u16; 2] = [HTTP_PORT, 443];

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
    pub(super) peers: Vec<Peer>,
    /// The maintenance page. `None` means the default one.
    pub(super) page: Option<String>,
    pub(super) acme_root: Option<String>,
    pub(super) directives: Option<String>,
    /// `--domain` or `--front` names this site and this host.
    pub(super) is_requested: bool,
    pub(super) is_new: bool,
}

/// A host of a site's service.
#[derive(Debug)]
pub(super) struct Backend {
    pub(super) host: HostId,
    pub(super) ip: IpAddr,
    pub(super) ports: Vec<u16>,
    /// The ports that this run adds for blue-green updates (`beside`). If they are closed, the
    /// service runs without those.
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

    pub(super) fn adds_site(&self, site: &FrontSite) -> bool {
        self.host.facts.caddy.site(&site.site.service).is_none()
    }

    /// The packages that must be installed on this host.
    pub(super) fn packages(&self) -> Vec<&'static str> {
        let caddy = &self.host.facts.caddy;
        let all = [("caddy", caddy.version.is_some()), ("openssl", caddy.has_openssl)];
        all.into_iter()
            .filter(|(_, has)| !has && self.is_requested())
            .map(|(name, _)| name)
            .collect()
    }

    /// The files of its sites folder after this run. Files that belong to no site of ours are kept.
    pub(super) fn files(&self, is_recent: bool) -> BTreeMap<String, String> {
        let mut files = self.host.facts.caddy.other_files();
        for planned in &self.sites {
            let FrontSite { site, page, acme_root, .. } = planned;
            files.insert(
                site.site_file(),
                caddyfile::site(planned, is_recent) + &challenges::block(planned),
            );
            files.insert(site.page_file(), page.clone().unwrap_or_else(|| DEFAULT_PAGE.to_owned()));
            files.extend(acme_root.clone().map(|root| (site.root_file(), root)));
            files.extend(planned.directives.clone().map(|text| (site.directives_file(), text)));
        }

        let mut kept = files.clone();
        for (name, old) in &self.host.facts.caddy.files {
            if let Some(new) = kept.get_mut(name)
                && name.ends_with(".caddy")
                && caddyfile::is_equivalent(old, new)
            {
                new.clone_from(old);
            }
        }
        if self.needs_reload(&kept) { files } else { kept }
    }

    /// The name of the first directive that a user has written into the site's generated file.
    pub(super) fn added_directive(&self, planned: &FrontSite) -> Option<&str> {
        let caddy = &self.host.facts.caddy;
        let site = caddy.site(&planned.site.service)?;
        let text = caddy.files.get(&site.site_file())?;
        let current = FrontSite {
            acme_root: site.has_acme_root.then(String::new),
            directives: site.features.has_directives.then(String::new),
            site,
            backends: Vec::new(),
            peers: Vec::new(),
            page: None,
            is_requested: false,
            is_new: false,
        };
        let generated = caddyfile::site(&current, false);

        let block = text.lines().take_while(|line| *line != "}");
        let own = block
            .filter(|line| !line.starts_with("\t\t") && generated.lines().all(|it| it != *line));
        own.filter_map(|line| line.split_whitespace().next())
            .find(|name| !name.starts_with(['#', '@']) && *name != "reverse_proxy")
    }

    pub(super) fn will_reload(&self) -> bool {
        self.needs_reload(&self.files(self.host.facts.caddy.is_recent()))
    }

    /// Whether Caddy must be reloaded or started. A changed maintenance page needs no reload,
    /// because Caddy reads the page at each request.
    pub(super) fn needs_reload(&self, files: &BTreeMap<String, String>) -> bool {
        let caddy = &self.host.facts.caddy;
        let differs =
            |name: &String| !name.ends_with(".html") && files.get(name) != caddy.files.get(name);
        files.keys().chain(caddy.files.keys()).any(differs)
            || caddy.is_reload_due
            || (self.is_requested() && !(caddy.is_running && caddy.imports_sites()))
    }
}

/// Installs Caddy if necessary, and writes the site files. If Caddy rejects them, the old files are
/// restored. Returns the summary's lines about the sites' features.
pub(super) fn apply(session: &Session, front: &Front) -> Result<Vec<String>, Failure> {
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
        let write = Request::Write {
            path: DROP_IN.to_owned(),
            mode: PUBLIC,
            content: OWN_DROP_IN.as_bytes(),
        };
        session.run(&host.ssh, "change Caddy's unit", &[write, Request::ReloadUnits])?;
    }
    if front.sites.iter().any(|site| site.directives.is_some()) {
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
        let requests = files.map(|(path, text)| Request::Write {
            path: path.to_owned(),
            mode: PUBLIC,
            content: text.as_bytes(),
        });
        session.run(&host.ssh, "prepare Caddy", &requests)?;
    }
    packages::install(session, host, &names).map_err(|error| {
        error.or_next("install Caddy 2.6 or later there yourself, with its systemd unit")
    })?;
    session.inspect(&host.ssh, None).map(Some)
}

/// Checks that Caddy reaches the hosts, and that each site has its certificates. Returns lines for
/// the summary.
pub(super) async fn verify(
    session: &Session,
    front: &Front,
    timeout: Duration,
) -> Result<Vec<String>, Failure> {
    let name = front.host.name();
    let mut lines = Vec::new();
    let caddy = &front.host.facts.caddy;
    let is_reloaded = front.needs_reload(&front.files(caddy.is_recent()));
    let is_serving =
        front.is_requested() || (caddy.is_running && (is_reloaded || caddy.imports_sites()));
    let mut issuance = Issuance { session, front: &front.host, timeout, is_reloaded };
    for site in &front.sites {
        let service = &site.site.service;
        if !is_serving {
            let text = format!(
                "the hosts are set up, but Caddy on {name} is stopped or does not import {}",
                site.site.urls()
            );
            let next = format!("start it: `deployinator setup --service {service} --front {name}`");
            return Err(Failure::new(Exit::Failed, text, Some(&next)));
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
    Err(Failure::new(Exit::Failed, text, Some(&next)))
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
    Err(Failure::new(Exit::Failed, text, Some(&next)))
}
