//! Derives Caddy's sites on each front host from the record.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use api::Failure;
use config::Service;
use model::{HostId, ServiceName};

use super::{
    Edit, Host, Planner,
    https::{Backend, Front, FrontSite, HTTP_PORT, Peer, preflight},
    ports::check_of,
    sites::FRONT_LIMIT,
};
use crate::{
    inspect::caddy::DEFAULT_PAGE,
    options::Feature,
    record::{FleetRecord, SiteRecord, site::Site},
};

impl Planner {
    pub(super) fn plan_fronts(
        &self,
        record: &FleetRecord,
        plans: &[Edit],
    ) -> Result<Vec<Front>, Failure> {
        let mut fronts = Vec::new();
        for host in &self.hosts {
            let name = host.name();
            let own = record
                .served_sites()
                .filter(|site| site.fronts.contains(&name))
                .map(|site| self.plan_site(site, &name, plans));
            let mut front =
                Front { host: host.clone(), sites: own.collect(), warnings: Vec::new() };
            // The directives may restrict access, so the site must not be written without them.
            let lacks_file = |it: &&FrontSite| {
                it.site.features.has_directives
                    && !it.files.contains_key(&it.site.directives_file())
            };
            if let Some(FrontSite { site, .. }) = front.sites.iter().find(lacks_file) {
                let next = format!(
                    "pass them again: `deployinator setup --service {} --directives FILE`",
                    site.service
                );
                return Err(host.refusal(&format!("{} is missing", site.directives_file()), &next));
            }
            if front.is_requested() {
                front.warnings = preflight::check(&front, self.args.https.install)?;
            } else if host.facts.caddy.version.is_none()
                && front.sites.iter().any(|it| front.adds_site(it))
            {
                let next = "install it, with its sites: `deployinator recover`";
                return Err(host.refusal("it is a front host, but has lost Caddy", next));
            }
            if front.sites.iter().any(|it| it.is_requested && it.peers.len() >= FRONT_LIMIT) {
                let text = "more than three front hosts can exceed Let's Encrypt's limits; drop one with `--no-front NAME`";
                front.warnings.push(text.to_owned());
            }
            if front
                .sites
                .iter()
                .any(|it| it.is_requested || self.is_fast_requested(&it.site.service))
            {
                front.warnings.extend(preflight::logged_checks(&front));
            }
            front
                .warnings
                .extend(front.sites.iter().filter_map(|site| self.directives_warning(site)));
            let caddy = &host.facts.caddy;
            if !front.sites.is_empty() || caddy.sites().next().is_some() || caddy.is_reload_due {
                fronts.push(front);
            }
        }
        // Configure old versions of Caddy first, because they are the likeliest to reject a
        // directive.
        fronts.sort_by_key(|front| front.host.facts.caddy.is_recent());
        // New front hosts go last: each requests its certificate at once, so the others must
        // already forward challenges.
        fronts.sort_by_key(|front| front.sites.iter().any(|site| front.adds_site(site)));
        Ok(fronts)
    }

    /// Warnings about a site that goes offline, and about edits of a file that is rewritten.
    pub(super) fn site_losses(&self, fronts: &[Front]) -> Vec<String> {
        let removed = self
            .sites
            .iter()
            .filter(|it| it.options.no_domain)
            .filter_map(|it| self.stored().site(&it.service));
        let mut warnings: Vec<_> =
            removed.map(|site| format!("{} goes offline", site.options.urls())).collect();
        for request in self
            .sites
            .iter()
            .filter(|it| it.options.features.disable.contains(&Feature::Directives))
        {
            let service = &request.service;
            if self.stored().site(service).is_some_and(|site| site.active_directives().is_some()) {
                warnings.push(format!("the directives of {service} are deleted, with any password or other limit on access"));
            }
        }
        // A fleet file shows its own difference.
        for request in self.sites.iter().filter(|_| self.file.is_none()) {
            let service = &request.service;
            let old = self.stored().site(service).and_then(SiteRecord::active_directives);
            if let Some((old, new)) = old.zip(request.directives.as_ref())
                && let Some(name) = dropped_limit(old, new)
            {
                warnings.push(format!("--directives replaces all directives of {service}, so the site loses its `{name}`. To keep that limit on access, put it into the new file"));
            }
        }
        for front in fronts {
            for site in &front.sites {
                if let Some(directive) = front.added_directive(site) {
                    let service = &site.site.service;
                    warnings.push(format!(
                        "{}: setup rewrites {service}.caddy, which loses your `{}`. To keep such lines: `deployinator setup --service {service} --directives FILE`",
                        front.host.name(), directive
                    ));
                }
            }
        }
        warnings
    }

    fn directives_warning(&self, planned: &FrontSite) -> Option<String> {
        let service = &planned.site.service;
        if self.stored().site(service).is_some() || self.request(service)?.directives.is_some() {
            return None;
        }
        if planned.site.features.has_directives {
            return Some(format!(
                "{service} gets the directives of its former site; `--disable directives` removes them"
            ));
        }
        // Its front host was lost before the fleet had a record.
        (!planned.is_new).then(|| {
            format!(
                "no host has the earlier options of the site of {service}. If it had directives, such as a password, \
                 pass them again: `deployinator setup --service {service} --directives FILE`"
            )
        })
    }

    fn plan_site(&self, site: &SiteRecord, front: &HostId, plans: &[Edit]) -> FrontSite {
        let name = &site.options.service;
        let backends: Vec<Backend> =
            plans.iter().filter_map(|plan| self.backend(name, plan)).collect();
        let ports: BTreeSet<u16> =
            backends.iter().flat_map(|it| it.ports.iter().copied()).collect();
        let mut files = BTreeMap::from([(site.options.page_file(), DEFAULT_PAGE.to_owned())]);
        files.extend(site.attachments().map(|(_, name, text)| (name, text.clone())));
        FrontSite {
            site: Site { ports: ports.into_iter().collect(), ..site.options.clone() },
            files,
            is_requested: self.request(name).is_some_and(|it| it.fronts.contains(front)),
            peers: peers(site, front, plans),
            is_new: self.is_new_site(name),
            backends,
        }
    }

    fn backend(
        &self,
        name: &ServiceName,
        Edit { host, settings, after, .. }: &Edit,
    ) -> Option<Backend> {
        let served = self.served_ports(name);
        let service = settings.services.get(name)?;
        let mut ports = self.ports(name, service);
        let before = host
            .facts
            .files
            .settings()
            .ok()
            .and_then(|it| Some(self.ports(name, it.services.get(name)?)));
        let others = settings.services.iter().filter(|(other, _)| *other != name);
        let others: Vec<u16> =
            others.flat_map(|(other, service)| self.ports(other, service)).collect();
        // Keep a previous port that may still serve. With `beside`, even an idle one may:
        // releases alternate ports.
        let may_serve =
            |port: &u16| service.beside.is_some() || host.facts.ports_in_use.contains(port);
        for old_port in before.iter().flat_map(|before| before.iter().chain(&served)) {
            if may_serve(old_port) && !ports.contains(old_port) && !others.contains(old_port) {
                ports.push(*old_port);
            }
        }
        ports.sort_unstable();
        let has_beside = |host: &Host| host.facts.files.service_value(name, &["beside"]).is_some();
        let is_stated = after.shared().service_value(name, &["beside"]).is_some();
        let optional = match is_stated || self.hosts.iter().any(has_beside) {
            true => Vec::new(),
            false => {
                let first = self.ports(name, &Service { beside: None, ..service.clone() });
                self.ports(name, service).split_off(first.len())
            }
        };
        Some(Backend {
            host: host.name(),
            ip: service.address.ip(),
            ports,
            optional,
            ssh: host.ssh.clone(),
            is_new: before.is_none(),
            check: check_of(service)?.clone(),
        })
    }
}

/// The hosts to which `front` forwards the site's ACME challenges.
fn peers(site: &SiteRecord, front: &HostId, plans: &[Edit]) -> Vec<Peer> {
    if !site.options.forwards_challenges {
        return Vec::new();
    }
    let is_peer = |name: HostId| name != *front && site.fronts.contains(&name);
    let peer = |Edit { host, settings, .. }: &Edit| Peer {
        host: host.name(),
        address: SocketAddr::new(settings.agent.advertise.ip(), HTTP_PORT),
        ssh: host.ssh.clone(),
        is_new: host.facts.caddy.site(&site.options.service).is_none(),
        is_listening: host.facts.caddy.sites().next().is_some()
            && !host.facts.caddy.web_servers.is_empty(),
    };
    plans.iter().filter(|plan| is_peer(plan.host.name())).map(peer).collect()
}

/// A directive that can refuse visitors, and that only `old` has.
fn dropped_limit<'a>(old: &'a str, new: &str) -> Option<&'a str> {
    const LIMITS: [&str; 6] =
        ["basicauth", "basic_auth", "forward_auth", "abort", "respond", "error"];
    fn names(text: &str) -> impl Iterator<Item = &str> {
        text.lines().filter_map(|line| line.split_whitespace().next())
    }

    // Caddy has renamed `basicauth` to `basic_auth`.
    let is_kept = |name: &str| names(new).any(|it| it.replace('_', "") == name.replace('_', ""));
    names(old).find(|name| LIMITS.contains(name) && !is_kept(name))
}
