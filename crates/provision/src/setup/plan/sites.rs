//! Plans HTTPS: the balancer of each service that has a domain, and Caddy's sites on the front
//! hosts.

use std::collections::{BTreeMap, BTreeSet};

use api::{Exit, Failure};
use config::{Balancer, Service};
use model::{HostId, ServiceName};

use super::{Draft, Host, HostPlan, Planner, fronts::peers, pace};
use crate::{
    caddy::{Features, Site},
    facts::version_number,
    files::{ConfigFiles, service_key},
    options::DEFAULT_ACME,
    setup::https::{Backend, CADDY_PORTS, Front, FrontSite, preflight},
};

const FIRST_CHECK_PORT: u16 = 8079;
/// The distance from a service's port to its second one.
const BESIDE_OFFSET: usize = 100;

/// A site after this run, and the hosts whose Caddy serves it.
pub(super) struct DesiredSite<'a> {
    pub(super) site: Site,
    pub(super) fronts: Vec<&'a Host>,
}

fn check_domains(other: &Site, wanted: &[crate::options::Domain]) -> Result<(), Failure> {
    let Some(domain) = other.domains.iter().find(|domain| wanted.contains(domain)) else {
        return Ok(());
    };
    let owner = &other.service;
    let next = format!(
        "choose another domain; or first give {owner} another: `deployinator setup --service {owner} --domain DOMAIN`"
    );
    Err(Failure::new(
        Exit::Rejected,
        format!("{domain} is already a domain of {owner}"),
        Some(&next),
    ))
}

impl Planner<'_> {
    /// The sites that the hosts have, changed as the options ask.
    pub(super) fn sites(&self) -> Result<Vec<DesiredSite<'_>>, Failure> {
        let mut sites: BTreeMap<ServiceName, DesiredSite<'_>> = BTreeMap::new();
        for host in self.hosts {
            for site in host.facts.caddy.sites() {
                sites
                    .entry(site.service.clone())
                    .or_insert(DesiredSite { site, fronts: Vec::new() })
                    .fronts
                    .push(host);
            }
        }
        sites.retain(|service, _| {
            self.args.https.removed.iter().flatten().all(|removed| removed != service)
        });
        let (Some(service), options) = (&self.https.service, &self.args.https) else {
            return Ok(sites.into_values().collect());
        };
        let changes_site = options.maintenance_page.is_some() || !options.features.is_empty();
        let is_known = sites.contains_key(service)
            || self.hosts.iter().any(|host| host.facts.files.services().contains(service.as_str()));
        let fronts = self.front_hosts(service)?;
        if !self.https.fronts.is_empty() {
            let old = sites.remove(service).map(|old| old.site);
            let mut domains = options.domains_or(old.as_ref());
            let mut seen = BTreeSet::new();
            domains.retain(|domain| seen.insert(domain.clone()));
            for other in sites.values().filter(|it| {
                it.fronts.iter().any(|host| fronts.iter().any(|own| own.name() == host.name()))
            }) {
                check_domains(&other.site, &domains)?;
            }
            let (acme_directory, has_acme_root) = match (options.acme_directory.as_deref(), &old) {
                (Some(DEFAULT_ACME), _) | (None, None) => (None, false),
                (Some(directory), _) => (Some(directory.to_owned()), options.acme_root.is_some()),
                (None, Some(old)) => (old.acme_directory.clone(), old.has_acme_root),
            };
            let features =
                old.as_ref().map_or_else(Features::for_new_site, |old| old.features.clone());
            let ports = old.map(|old| old.ports).unwrap_or_default();
            let site = Site {
                service: service.clone(),
                domains,
                acme_directory,
                has_acme_root,
                ports,
                features,
                forwards_challenges: fronts.len() > 1,
            };
            sites.insert(service.clone(), DesiredSite { site, fronts });
        } else if options.no_domain {
            // A missing site is no error, so that an interrupted run can be repeated.
            sites.remove(service);
        } else if let Some(wanted) = sites.get_mut(service) {
            wanted.site.forwards_challenges &= fronts.len() > 1;
            wanted.fronts = fronts;
        } else if changes_site && is_known {
            return Err(Failure::new(
                Exit::Rejected,
                format!("{service} has no domain"),
                Some("add `--domain DOMAIN`"),
            ));
        }
        if !is_known && self.https.fronts.is_empty() && (options.no_domain || changes_site) {
            let next = "list the services: `deployinator hosts list`";
            return Err(Failure::new(
                Exit::Rejected,
                format!("no host runs {service}"),
                Some(next),
            ));
        }
        if let Some(wanted) = sites.get_mut(service) {
            wanted.site.change_features(&options.features)?;
        }
        Ok(sites.into_values().collect())
    }

    /// Gives all hosts of each site's service the same balancer file. With `--no-domain`, removes
    /// that service's file. Returns the services that still have a balancer file, although no
    /// front host serves their site.
    pub(super) fn add_balancers(
        &self,
        sites: &[DesiredSite<'_>],
        drafts: &mut [Draft<'_>],
    ) -> Result<BTreeSet<ServiceName>, Failure> {
        for wanted in sites {
            let from = drafts
                .iter()
                .filter(|draft| wanted.fronts.iter().any(|it| it.name() == draft.host.name()));
            let from: Vec<_> = from.map(|draft| draft.address.ip()).collect();
            let from =
                from.iter().map(|ip| format!("\"{ip}/{}\"", if ip.is_ipv4() { 32 } else { 128 }));
            let service = &wanted.site.service;
            let mut members: Vec<_> = drafts
                .iter_mut()
                .filter(|it| it.files.services().contains(service.as_str()))
                .collect();
            if members.is_empty()
                && !self.https.fronts.is_empty()
                && self.https.service.as_ref() == Some(service)
            {
                let next = format!(
                    "name the hosts that are to run it: `deployinator setup HOST... --service {service}`"
                );
                return Err(Failure::new(
                    Exit::Rejected,
                    format!("no host runs {service}"),
                    Some(&next),
                ));
            }
            if !members.is_empty() {
                let text =
                    self.balancer_file(wanted, &mut members, &from.collect::<Vec<_>>().join(", "))?;
                for draft in members {
                    draft.files.0.insert(config::https_file(service.as_str()), text.clone());
                }
            }
        }
        let mut without_front = BTreeSet::new();
        for draft in drafts {
            for service in draft.files.services() {
                let file = config::https_file(&service);
                if !draft.files.0.contains_key(&file)
                    || sites.iter().any(|it| it.site.service.as_str() == service)
                {
                    continue;
                }
                if self.args.https.no_domain
                    && self.https.service.as_ref().is_some_and(|it| it.as_str() == service)
                {
                    draft.files.0.remove(&file);
                    check_overrides(draft, &service)?;
                } else {
                    without_front.extend(service.parse::<ServiceName>());
                }
            }
        }
        Ok(without_front)
    }

    fn balancer_file(
        &self,
        wanted: &DesiredSite<'_>,
        members: &mut [&mut Draft<'_>],
        from: &str,
    ) -> Result<String, Failure> {
        let service = &wanted.site.service;
        let file = config::https_file(service.as_str());
        let earlier = members
            .iter()
            .map(|it| it.files.only(&file))
            .find(|it| !it.0.is_empty())
            .unwrap_or_default();
        let foreign =
            members.iter().find(|it| value(&it.files, service, &["balancer", "kind"]).is_some());
        if let Some(draft) = foreign.filter(|_| earlier.0.is_empty()) {
            let next = format!(
                "let that balancer terminate TLS; or first remove service.{service}.balancer with `deployinator hosts configure FILE`"
            );
            return Err(draft.host.refusal(&format!("{service} already has a balancer"), &next));
        }
        let requested = self.args.port.filter(|_| self.https.service.as_ref() == Some(service));
        let configured = || members.iter().find_map(|it| number(&it.files, service, &["port"]));
        let port = requested.or(number(&earlier, service, &["port"])).or_else(configured);
        let port = port
            .or_else(|| self.release_setting(service, "port")?.parse().ok())
            .ok_or_else(|| {
                Failure::new(
                    Exit::Usage,
                    format!("Caddy needs the port of {service}"),
                    Some("add `--port PORT`"),
                )
            })?;
        let mut used = self.used_ports(members);
        // A site whose only front host is gone lists no ports.
        let is_own_port =
            wanted.site.ports.contains(&port) || number(&earlier, service, &["port"]) == Some(port);
        let is_new_port = requested.is_some() && !earlier.0.is_empty() && !is_own_port;
        if CADDY_PORTS.contains(&port) || (is_new_port && used.contains(&port)) {
            let text = format!(
                "{service} cannot listen on port {port}, because Caddy or another program does"
            );
            return Err(Failure::new(
                Exit::Rejected,
                text,
                Some("choose a free one, such as `--port 8080`"),
            ));
        }
        used.insert(port);
        let check_port = number(&earlier, service, &["balancer", "port"])
            .or_else(|| (1024..=FIRST_CHECK_PORT).rev().find(|it| !used.contains(it)))
            .unwrap_or(FIRST_CHECK_PORT);
        let mut beside = number(&earlier, service, &["beside"]);
        let resets_settings = earlier.0.is_empty() || self.is_fast_requested(service);
        let is_fast =
            resets_settings || number(&earlier, service, &["balancer", "fall"]) == Some(1);
        let checks = pace::check_keys(is_fast, members.len());
        let falls_back = (resets_settings && self.has_level_5())
            || value(&earlier, service, &["beside_fallback"]).is_some();
        let adds_beside = match members {
            _ if beside.is_some() || self.findings.without_beside.contains(service) => false,
            [only] => self.needs_beside(wanted, only),
            _ => {
                let has = |key| members.iter().any(|draft| self.has_key(draft, service, key));
                resets_settings
                    && falls_back
                    && !["beside", "instances_at_once", "socket"].into_iter().any(has)
            }
        };
        if adds_beside {
            let above = (port..=u16::MAX).step_by(BESIDE_OFFSET);
            beside = above
                .chain((1024..=port).rev().step_by(BESIDE_OFFSET))
                .find(|it| !used.contains(it) && *it != check_port);
        }
        let beside = beside.map(|port| format!("beside = {port}\n")).unwrap_or_default();
        let fallback = if falls_back { "beside_fallback = true\n" } else { "" };
        Ok(format!(
            r#"# "deployinator setup" rewrites this file. Override its values in one of your own.
[service.{}]
port = {port}
{beside}{fallback}balancer = {{ kind = "check", port = {check_port}, {checks}, from = [{from}] }}
"#,
            service_key(service)
        ))
    }

    fn has_key(&self, draft: &Draft<'_>, service: &ServiceName, key: &str) -> bool {
        value(&draft.files, service, &[key]).is_some()
            || self.release_setting(service, key).is_some()
    }

    /// Whether the only host of a service must start new releases beside old ones. Warns if it
    /// cannot.
    fn needs_beside(&self, wanted: &DesiredSite<'_>, draft: &mut Draft<'_>) -> bool {
        let service = &wanted.site.service;
        let has = |key| self.has_key(draft, service, key);
        let is_old_agent = draft
            .host
            .facts
            .version
            .as_deref()
            .and_then(version_number)
            .is_some_and(|it| it < [0, 4, 0]);
        let obstacle = if has("beside") || has("instances_at_once") {
            return false;
        } else if has("socket") {
            "remove its socket setting, and run `deployinator setup`"
        } else if is_old_agent && wanted.fronts.iter().any(|front| !front.facts.caddy.is_recent()) {
            "run `deployinator hosts upgrade`, and then `deployinator setup`"
        } else {
            return true;
        };
        draft.warnings.push(format!(
            "it is the only host of {service}, so requests fail during rollouts: {obstacle}"
        ));
        false
    }

    /// The ports that are in use or configured on any of these hosts.
    fn used_ports(&self, members: &[&mut Draft<'_>]) -> BTreeSet<u16> {
        let mut used = BTreeSet::new();
        for draft in members {
            used.extend(
                draft.host.facts.ports_in_use.iter().copied().chain([draft.address.port()]),
            );
            let Ok(settings) = draft.files.settings() else { continue };
            used.extend(settings.metrics.map(|metrics| metrics.listen.port()));
            for (name, service) in &settings.services {
                used.extend(
                    self.ports(name, service)
                        .into_iter()
                        .chain(check_of(service).map(|it| it.listen.port())),
                );
            }
        }
        used
    }

    /// The ports of all instances of a service, including their second ports for blue-green
    /// updates.
    fn ports(&self, name: &ServiceName, service: &Service) -> Vec<u16> {
        let defined = |key: &str| {
            self.release_setting(name, key)
                .filter(|_| !service.host_keys.contains(key))?
                .parse()
                .ok()
        };
        let port = service.port().or_else(|| defined("port"));
        let instances = defined("instances").unwrap_or(service.instances);
        port.into_iter()
            .chain(service.beside)
            .flat_map(|first| (first..=u16::MAX).take(instances.into()))
            .collect()
    }

    /// A key of the service in the release that is being deployed, or else in the last completed
    /// one.
    fn release_setting(&self, service: &ServiceName, key: &str) -> Option<&str> {
        let status = self.status.service(service.as_str())?;
        let release = status
            .active
            .as_ref()
            .and_then(|it| it.target.as_ref())
            .or(status.completed.as_ref())?;
        let table = release
            .definition
            .as_ref()?
            .services
            .iter()
            .find(|it| it.service == service.as_str())?;
        Some(&table.settings.iter().find(|it| it.key == key)?.value)
    }

    pub(super) fn plan_fronts(
        &self,
        sites: &[DesiredSite<'_>],
        plans: &[HostPlan],
    ) -> Result<Vec<Front>, Failure> {
        let mut fronts = Vec::new();
        for host in self.hosts {
            let is_front = |wanted: &&DesiredSite<'_>| {
                wanted.fronts.iter().any(|front| front.name() == host.name())
            };
            let own = sites
                .iter()
                .filter(is_front)
                .map(|wanted| self.plan_site(wanted, &host.name(), plans));
            let mut front =
                Front { host: host.clone(), sites: own.collect(), warnings: Vec::new() };
            // The directives may restrict access, so the site must not be written without them.
            if let Some(FrontSite { site, .. }) = front
                .sites
                .iter()
                .find(|it| it.site.features.has_directives && it.directives.is_none())
            {
                let next = format!(
                    "pass them again: `deployinator setup --service {} --directives FILE`",
                    site.service
                );
                return Err(host.refusal(&format!("{} is missing", site.directives_file()), &next));
            }
            if front.is_requested() {
                front.warnings = preflight::check(&front, self.args.https.install)?;
            }
            if front
                .sites
                .iter()
                .any(|it| it.is_requested && it.peers.len() >= super::fronts::FRONT_LIMIT)
            {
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
                .extend(front.sites.iter().filter_map(|site| self.lost_options_warning(site)));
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

    /// A site's options are stored only on its front hosts, and its directives may restrict access.
    fn lost_options_warning(&self, planned: &FrontSite) -> Option<String> {
        let service = &planned.site.service;
        let mut existing_sites = self.hosts.iter().flat_map(|host| host.facts.caddy.sites());
        let is_lost = !planned.is_new && existing_sites.all(|site| site.service != *service);
        (is_lost && planned.directives.is_none()).then(|| {
            format!(
                "no host has the earlier options of the site of {service}. If it had directives, such as a password, \
                 pass them again: `deployinator setup --service {service} --directives FILE`"
            )
        })
    }

    fn plan_site(&self, wanted: &DesiredSite<'_>, front: &HostId, plans: &[HostPlan]) -> FrontSite {
        let name = &wanted.site.service;
        let backend = |HostPlan { host, settings, .. }: &HostPlan| {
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
            for old_port in before.iter().flat_map(|before| before.iter().chain(&wanted.site.ports))
            {
                if may_serve(old_port) && !ports.contains(old_port) && !others.contains(old_port) {
                    ports.push(*old_port);
                }
            }
            ports.sort_unstable();
            let has_beside = |host: &Host| value(&host.facts.files, name, &["beside"]).is_some();
            let optional = match self.hosts.iter().any(has_beside) {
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
        };
        let backends: Vec<Backend> = plans.iter().filter_map(backend).collect();
        let ports: BTreeSet<u16> =
            backends.iter().flat_map(|it| it.ports.iter().copied()).collect();
        let is_named = self.https.service.as_ref() == Some(name);
        // Unless an option provides the file, copy it from a front host that already has it.
        let asset = |provided: &Option<String>, file: String| {
            let known =
                || wanted.fronts.iter().find_map(|host| host.facts.caddy.files.get(&file).cloned());
            provided.clone().filter(|_| is_named).or_else(known)
        };
        FrontSite {
            site: Site { ports: ports.into_iter().collect(), ..wanted.site.clone() },
            page: asset(&self.https.page, wanted.site.page_file()),
            acme_root: asset(&self.https.acme_root, wanted.site.root_file())
                .filter(|_| wanted.site.has_acme_root),
            directives: asset(&self.https.directives, wanted.site.directives_file())
                .filter(|_| wanted.site.features.has_directives)
                // 0.5.0 stored bare CRs, which Caddy skips.
                .map(|text| model::text::fix_line_ends(&text)),
            is_requested: is_named && self.https.fronts.contains(front),
            peers: peers(wanted, front, plans),
            is_new: self.is_new_site(name),
            backends,
        }
    }
}

/// Refuses a file of the user that sets a key of the balancer that `--no-domain` has removed.
fn check_overrides(Draft { host, files, .. }: &Draft<'_>, service: &str) -> Result<(), Failure> {
    let has_key =
        |name: &&String| files.only(name).value(&["service", service, "balancer"]).is_some();
    match files
        .0
        .keys()
        .find(has_key)
        .filter(|_| files.value(&["service", service, "balancer", "kind"]).is_none())
    {
        Some(name) => {
            let next = format!(
                "take those keys out, or remove the file: `deployinator hosts configure {name} --remove`"
            );
            Err(host.refusal(&format!("{name} sets keys of the balancer of {service}"), &next))
        }
        None => Ok(()),
    }
}

fn check_of(service: &Service) -> Option<&config::CheckBalancer> {
    if let Some(Balancer::Check(check)) = &service.balancer { Some(check) } else { None }
}

fn value(files: &ConfigFiles, service: &ServiceName, keys: &[&str]) -> Option<toml::Value> {
    files.value(&[&["service", service.as_str()], keys].concat())
}

fn number(files: &ConfigFiles, service: &ServiceName, keys: &[&str]) -> Option<u16> {
    value(files, service, keys)?.as_integer()?.try_into().ok()
}
