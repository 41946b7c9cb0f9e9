//! Brings the record up to date with the hosts' files, without I/O.
//!
//! A fleet of an earlier release has no record, and users and older command lines still edit the
//! files. So a member's files win, except that a site never loses its directives by accident.

use model::{ServiceName, text::fix_line_ends};

use super::{FleetRecord, HostRecord, Ports, SiteRecord};
use crate::{
    caddy::{DEFAULT_PAGE, Site},
    facts::Host,
    files::{ConfigFiles, NO_JOBS_FILE},
};

impl FleetRecord {
    /// Whether the host was removed from the fleet, and has missed changes since.
    pub(crate) fn is_returning(&self, host: &Host) -> bool {
        let is_behind = host.facts.record.as_ref().is_some_and(|own| own.serial < self.serial);
        is_behind && self.host(&host.name()).is_none()
    }

    pub(crate) fn import(&mut self, hosts: &[&Host]) {
        self.set_hosts(hosts.iter().map(|host| host.with_files(host.facts.files.clone())));
        if hosts.len() == self.hosts.len() {
            self.hosts.sort_by_cached_key(|own| hosts.iter().position(|it| it.name() == own.name));
        }
        self.disables_jobs |=
            hosts.iter().any(|host| host.facts.files.0.contains_key(NO_JOBS_FILE));

        for site in hosts.iter().flat_map(|host| host.facts.caddy.sites()) {
            self.services.entry(site.service).or_default();
        }
        for (name, service) in &mut self.services {
            let mut members =
                hosts.iter().filter(|it| service.hosts.contains(&it.name())).peekable();
            if members.peek().is_some() {
                service.ports = members.find_map(|host| read_ports(&host.facts.files, name));
            }
            service.site = import_site(service.site.take(), name, hosts);
        }
    }

    /// Takes a returning host back. It gets the changes that it has missed, such as a revoked
    /// role, except in files that were edited there.
    pub(crate) fn readmit(&mut self, host: &Host) {
        let mut files = host.facts.files.clone();
        let services = files.service_names();
        let old =
            host.facts.record.as_ref().map(|it| it.shared_files(&services)).unwrap_or_default();
        let new = self.shared_files(&services);
        for name in old.0.keys().chain(new.0.keys()) {
            if files.0.get(name) != old.0.get(name) {
                continue;
            }
            let is_in_use = self.hosts.iter().any(|other| other.files.0.contains_key(name))
                || services.iter().any(|it| *name == crate::files::service_file(it));
            if let Some(text) = new.0.get(name) {
                files.0.insert(name.clone(), text.clone());
            } else if !is_in_use {
                files.0.remove(name);
            }
        }
        self.set_hosts([host.with_files(files)]);

        for (name, service) in self.services.iter_mut().filter(|(_, it)| it.ports.is_some()) {
            if host.facts.caddy.site(name).is_some() {
                service.site = service.site.take().or_else(|| read_site(host, name));
                service.site.iter_mut().for_each(|site| site.fronts.extend([host.name()]));
            }
        }
    }
}

impl Host {
    pub(crate) fn with_files(&self, files: ConfigFiles) -> HostRecord {
        HostRecord { name: self.name(), ssh: self.ssh.clone(), files }
    }
}

fn read_ports(files: &ConfigFiles, service: &ServiceName) -> Option<Ports> {
    let file = files.only(&config::https_file(service.as_str()));
    Some(Ports {
        port: file.service_number(service, &["port"])?,
        beside: file.service_number(service, &["beside"]),
        check: file.service_number(service, &["balancer", "port"])?,
        is_fast: file.service_number(service, &["balancer", "fall"]) == Some(1),
        falls_back: file.service_value(service, &["beside_fallback"]).is_some(),
    })
}

fn read_site(host: &Host, service: &ServiceName) -> Option<SiteRecord> {
    let options = host.facts.caddy.site(service)?;
    let file = |name: String| host.facts.caddy.files.get(&name).cloned();
    Some(SiteRecord {
        fronts: [host.name()].into(),
        page: file(options.page_file()).filter(|page| page != DEFAULT_PAGE),
        acme_root: file(options.root_file()),
        // 0.5.0 stored bare CRs, which Caddy skips.
        directives: file(options.directives_file()).map(|text| fix_line_ends(&text)),
        // The ports are derived, so they are not recorded.
        ..SiteRecord::new(Site { ports: Vec::new(), ..options })
    })
}

fn import_site(
    stored: Option<SiteRecord>,
    service: &ServiceName,
    hosts: &[&Host],
) -> Option<SiteRecord> {
    let found: Vec<SiteRecord> = hosts.iter().filter_map(|host| read_site(host, service)).collect();
    let stored =
        stored.or_else(|| found.iter().min_by_key(|it| it.directives.is_none()).cloned())?;
    let mut fronts = stored.fronts.clone();
    fronts.retain(|name| hosts.iter().all(|host| host.name() != *name));
    fronts.extend(found.iter().flat_map(|site| site.fronts.clone()));

    let is_stranger = |site: &SiteRecord| site.fronts.is_disjoint(&stored.fronts);
    let is_edited = |site: &&SiteRecord| {
        let last_seen = site.fronts.first().and_then(|host| stored.lagging.get(host));
        let has_known_front = found.iter().any(|it| !is_stranger(it));
        site.digest() != stored.digest()
            && last_seen != Some(&site.digest())
            && !(is_stranger(site) && has_known_front)
    };
    let mut site = found.iter().find(is_edited).unwrap_or(&stored).clone();
    // An older command line recreates a lost site without its directives.
    site.options.features.has_directives |=
        is_stranger(&site) && stored.options.features.has_directives;
    // It also drops the hold whenever it writes the site.
    site.options.features.hold = site.options.features.hold.or(stored.options.features.hold);
    site.directives = site.directives.or(stored.directives);
    site.acme_root = site.acme_root.or(stored.acme_root).filter(|_| site.options.has_acme_root);

    let mut lagging = stored.lagging;
    lagging.extend(found.iter().filter_map(|it| Some((it.fronts.first()?.clone(), it.digest()))));
    lagging.retain(|host, digest| fronts.contains(host) && *digest != site.digest());
    Some(SiteRecord { fronts, lagging, ..site })
}

impl SiteRecord {
    fn digest(&self) -> String {
        let content =
            serde_json::json!([self.options, self.page, self.acme_root, self.active_directives()]);
        super::view::digest(&content.to_string())
    }
}
