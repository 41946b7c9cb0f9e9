//! Brings the record up to date with the hosts' files, without I/O.
//!
//! Users and older command lines still edit the files. A file counts as edited only if it differs
//! from the host's own copy of the record, so a disk restored from a snapshot undoes nothing. A
//! host without an older copy keeps all its files.

pub(crate) mod conflict;
pub(crate) mod report;
pub(crate) mod store;

use model::{HostId, ServiceName, text::fix_line_ends};

use crate::{
    inspect::{caddy::DEFAULT_PAGE, facts::Host},
    record::{
        FleetRecord, HostRecord, Ports, SiteRecord,
        files::{ConfigFiles, HOST_FILE, NO_JOBS_FILE, service_file},
        is_withheld,
        site::Site,
    },
};

impl FleetRecord {
    fn older_copy<'h>(&self, host: &'h Host) -> Option<&'h Self> {
        host.facts.record.as_ref().filter(|own| own.serial < self.serial)
    }

    /// Whether the host was removed from the fleet, and has missed changes since.
    pub(crate) fn is_returning(&self, host: &Host) -> bool {
        self.older_copy(host).is_some() && self.host(&host.name()).is_none()
    }

    /// Whether the host has missed a change of its files.
    pub(crate) fn is_outdated(&self, host: &Host) -> bool {
        let Some(base) = self.older_copy(host) else { return false };
        let backends = |record: &Self, name| record.services.get(name).map(|it| it.hosts.clone());
        let has_old_site = self.services.keys().chain(base.services.keys()).any(|name| {
            let found = read_site(host, name).map(|it| it.digest());
            found != self.merged_site(host, name).map(|it| it.digest())
                || (found.is_some() && backends(self, name) != backends(base, name))
        });
        has_old_site
            || self.hosts.iter().any(|it| base.host(&it.name).is_none())
            || self.merged_files(host) != host.facts.files
    }

    fn merged_files(&self, host: &Host) -> ConfigFiles {
        let Some(base) = self.older_copy(host) else { return host.facts.files.clone() };
        let name = host.name();
        // Another admin may have changed this host while this record's author could not reach it.
        let suffix = format!("@{name}");
        let mut changes = base.changed_at.iter().filter(|(key, _)| key.ends_with(&suffix));
        if changes.any(|(key, serial)| self.changed_at.get(key) < Some(serial)) {
            return host.facts.files.clone();
        }
        let found = &host.facts.files;
        let mut merged = merge_files(&base.derive(&name), &self.derive(&name), found);
        // A snapshot may run at its old address, and only `--address` moves a host.
        if merged.address() != found.address() {
            merged.0.extend(found.only(HOST_FILE).0);
        }
        merged
    }

    pub(crate) fn merged_site(&self, host: &Host, service: &ServiceName) -> Option<SiteRecord> {
        let found = read_site(host, service);
        let Some(base) = self.older_copy(host) else { return found };
        let name = host.name();
        let [old, new] = [base, self].map(|record| record.site_on(&name, service));
        let last_seen =
            old.as_ref().map(|it| it.lagging.get(&name).cloned().unwrap_or(it.digest()));
        if found.as_ref().map(SiteRecord::digest) == last_seen {
            return new;
        }

        // An interrupted update has replaced only some of the site's files.
        let found = found?;
        let (Some(old), Some(new)) = (old, new.clone()) else { return new.or(Some(found)) };
        let [was, wanted, own] = [&old.options, &new.options, &found.options];
        let mut options = merge(&was, wanted, own).clone();
        options.domains = merge(&was.domains, wanted.domains.clone(), own.domains.clone());
        let [was, wanted, own] = [was, wanted, own].map(|it| it.features.has_directives);
        options.features.has_directives = merge(&was, wanted, own);
        Some(SiteRecord {
            options,
            page: merge(&old.page, new.page, found.page),
            acme_root: merge(&old.acme_root, new.acme_root, found.acme_root),
            directives: merge(&old.directives, new.directives, found.directives),
            ..found
        })
    }

    fn site_on(&self, host: &HostId, service: &ServiceName) -> Option<SiteRecord> {
        let site = self.site(service).filter(|site| site.fronts.contains(host))?;
        Some(SiteRecord { fronts: [host.clone()].into(), ..site.clone() })
    }

    pub(crate) fn import(&mut self, hosts: &[&Host]) {
        let stored = self.clone();
        let merged: Vec<_> =
            hosts.iter().map(|it| it.with_files(stored.merged_files(it))).collect();
        self.set_hosts(merged.clone());
        if hosts.len() == self.hosts.len() {
            self.hosts.sort_by_cached_key(|own| hosts.iter().position(|it| it.name() == own.name));
        }
        self.disables_jobs |= merged.iter().any(|host| host.files.0.contains_key(NO_JOBS_FILE));

        for site in hosts.iter().flat_map(|host| host.facts.caddy.sites()) {
            self.services.entry(site.service).or_default();
        }
        for (name, service) in &mut self.services {
            let mut members =
                merged.iter().filter(|it| service.hosts.contains(&it.name)).peekable();
            if members.peek().is_some() {
                service.ports = members.find_map(|host| read_ports(&host.files, name));
            }
            let found: Vec<_> =
                hosts.iter().filter_map(|it| stored.merged_site(it, name)).collect();
            service.site = import_site(service.site.take(), &found, &merged);
        }
        self.services.retain(|_, service| !service.is_removed() || service.site.is_some());
    }

    /// Takes a returning host back. It gets the changes that it has missed, such as a revoked
    /// role, except in files that were edited there.
    pub(crate) fn readmit(&mut self, host: &Host) {
        let found = &host.facts.files;
        let services = found.service_names();
        let old =
            host.facts.record.as_ref().map(|it| it.shared_files(&services)).unwrap_or_default();
        let mut files = merge_files(&old, &self.shared_files(&services), found);
        for (name, text) in &found.0 {
            if self.hosts.iter().any(|other| other.files.0.contains_key(name))
                || services.iter().any(|it| *name == service_file(it))
            {
                files.0.entry(name.clone()).or_insert_with(|| text.clone());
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

/// The record's `new` value, unless the host's has changed since its copy had the `old` one.
fn merge<T: PartialEq>(old: &T, new: T, found: T) -> T {
    if found == *old { new } else { found }
}

fn merge_files(old: &ConfigFiles, new: &ConfigFiles, found: &ConfigFiles) -> ConfigFiles {
    let merged = found.0.keys().chain(new.0.keys()).filter_map(|name| {
        let own = found.0.get(name);
        let text = merge(&old.0.get(name), new.0.get(name), own)?;
        // The only copy of a private file may have been on the disk that was replaced.
        let text = if is_withheld(text) { own? } else { text };
        Some((name.clone(), text.clone()))
    });
    ConfigFiles(merged.collect())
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
    found: &[SiteRecord],
    hosts: &[HostRecord],
) -> Option<SiteRecord> {
    let stored =
        stored.or_else(|| found.iter().min_by_key(|it| it.directives.is_none()).cloned())?;
    let mut fronts = stored.fronts.clone();
    fronts.retain(|name| hosts.iter().all(|host| host.name != *name));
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
        crate::record::view::digest(&content.to_string())
    }
}
