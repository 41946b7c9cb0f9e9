//! The fleet's record: its hosts, and each service's hosts, settings, ports and site.
//!
//! A command inspects the hosts, imports what was changed there, edits the record, derives the
//! files from it, and applies them. It saves the edited record last, so a rejected change is never
//! recorded, and the next command imports what an interrupted one has done.
//!
//! Settings are kept as whole files, because their names decide which value wins.

pub(crate) mod clashes;
mod derive;
pub mod files;
pub(crate) mod site;
pub(crate) mod view;

use std::collections::{BTreeMap, BTreeSet};

use model::{ApplicationName, HostId, ServiceName};
use serde::{Deserialize, Serialize};

pub(crate) use self::derive::Ports;
use self::{files::ConfigFiles, site::Site};
use crate::options::Destination;

/// Precedes the digest that stands in for another host's file.
pub(crate) const WITHHELD: &str = "withheld sha256:";

pub(crate) fn is_withheld(text: &str) -> bool {
    text.starts_with(WITHHELD)
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetRecord {
    /// Grows with each change. 0 until the record is first saved.
    pub serial: u64,
    /// Oldest first.
    pub hosts: Vec<HostRecord>,
    pub services: BTreeMap<ServiceName, ServiceRecord>,
    /// The files of all hosts.
    pub(crate) files: ConfigFiles,
    pub(crate) disables_jobs: bool,
    /// The serial of each key's last change.
    pub(crate) changed_at: BTreeMap<String, u64>,
    /// The serials that were made from a fleet file. 0.6.0 drops them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) origins: BTreeMap<u64, Origin>,
    /// The fleet has once lost all of its hosts. Agents read it, and 0.6.0 drops it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) was_rebuilt: bool,
}

/// An admin's fleet file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub(crate) admin: HostId,
    pub(crate) serial: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostRecord {
    pub name: HostId,
    pub ssh: Destination,
    /// The files that belong neither to the fleet nor to one service.
    pub(crate) files: ConfigFiles,
}

/// A service keeps its record when its last host is lost. After a removal, only `site` remains.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRecord {
    pub hosts: BTreeSet<HostId>,
    pub(crate) files: ConfigFiles,
    pub(crate) ports: Option<Ports>,
    pub site: Option<SiteRecord>,
    /// The policy as it was last seen. The log owns it; this copy reveals changes, and serves a
    /// rebuild.
    pub(crate) policy: Option<String>,
    /// The application that the service was set up for. Its release overrules this. 0.7.0 drops it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) application: Option<ApplicationName>,
    /// The service was set up as a scheduler. Its release overrules this. 0.7.0 drops it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_scheduler: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteRecord {
    pub options: Site,
    pub fronts: BTreeSet<HostId>,
    pub(crate) page: Option<String>,
    pub(crate) acme_root: Option<String>,
    /// They stay here if an older command line has taken them off the site.
    pub(crate) directives: Option<String>,
    /// The front hosts that still have another version of the site, with its digest.
    pub(crate) lagging: BTreeMap<HostId, String>,
}

impl SiteRecord {
    pub(crate) fn active_directives(&self) -> Option<&String> {
        self.directives.as_ref().filter(|_| self.options.features.has_directives)
    }

    /// The files of the site's own certificate, from a directive `tls CERTIFICATE KEY`.
    pub(crate) fn certificate_files(&self) -> Vec<String> {
        let lines = self.active_directives().into_iter().flat_map(|text| text.lines());
        lines.filter_map(certificate_files).flatten().map(str::to_owned).collect()
    }

    /// Leaves the certificate to Caddy. A block of the directive stays, because it may limit access.
    pub(crate) fn drop_certificate_files(&mut self) {
        let Some(text) = &mut self.directives else { return };
        let edit = |line: &str| match certificate_files(line) {
            None => format!("{line}\n"),
            Some(_) if line.split_whitespace().nth(3) == Some("{") => format!("# {line}\ntls {{\n"),
            Some(_) => format!("# {line}\n"),
        };
        *text = text.lines().map(edit).collect();
    }

    pub(crate) fn new(options: Site) -> Self {
        Self {
            options,
            fronts: BTreeSet::new(),
            page: None,
            acme_root: None,
            directives: None,
            lagging: BTreeMap::new(),
        }
    }
}

fn certificate_files(directive: &str) -> Option<[&str; 2]> {
    let words: Vec<_> = directive.split_whitespace().map(|word| word.trim_matches('"')).collect();
    match words[..] {
        ["tls", certificate, key, ..] if certificate.starts_with('/') && key.starts_with('/') => {
            Some([certificate, key])
        }
        _ => None,
    }
}

impl ServiceRecord {
    pub fn is_removed(&self) -> bool {
        self.hosts.is_empty() && self.files.0.is_empty()
    }

    /// The site, unless it was removed. It may have lost its front hosts.
    pub fn active_site(&self) -> Option<&SiteRecord> {
        self.site.as_ref().filter(|site| self.ports.is_some() || !site.fronts.is_empty())
    }
}

impl FleetRecord {
    pub fn site(&self, service: &ServiceName) -> Option<&SiteRecord> {
        self.services.get(service)?.active_site()
    }

    /// The services that were not removed. They may have lost their hosts.
    pub(crate) fn current_services(&self) -> impl Iterator<Item = &ServiceName> {
        self.services.iter().filter(|(_, it)| !it.is_removed()).map(|(name, _)| name)
    }

    /// The services that have a host.
    pub(crate) fn placed_services(&self) -> impl Iterator<Item = &ServiceName> {
        self.services.iter().filter(|(_, it)| !it.hosts.is_empty()).map(|(name, _)| name)
    }

    /// The sites that have a front host.
    pub(crate) fn served_sites(&self) -> impl Iterator<Item = &SiteRecord> {
        self.services.values().filter_map(|it| it.site.as_ref()).filter(|it| !it.fronts.is_empty())
    }

    pub(crate) fn host(&self, name: &HostId) -> Option<&HostRecord> {
        self.hosts.iter().find(|host| host.name == *name)
    }

    pub(crate) fn services_of(&self, host: &HostId) -> Vec<ServiceName> {
        let own = self.services.iter().filter(|(_, service)| service.hosts.contains(host));
        own.map(|(name, _)| name.clone()).collect()
    }

    /// The files of the fleet and of these services.
    pub(crate) fn shared_files(&self, services: &[ServiceName]) -> ConfigFiles {
        let mut files = self.files.clone();
        for service in services.iter().filter_map(|name| self.services.get(name)) {
            files.0.extend(service.files.0.clone());
        }
        files
    }

    /// A host's files, without the derived ones.
    pub fn files_of(&self, host: &HostId) -> ConfigFiles {
        let mut files = self.shared_files(&self.services_of(host));
        files.0.extend(self.host(host).into_iter().flat_map(|it| it.files.0.clone()));
        files
    }

    /// The files that the settings and sites name, and that neither the record nor a backup has.
    pub(crate) fn needed_paths(&self) -> BTreeSet<String> {
        let of_hosts = self.expanded_hosts().into_iter().map(|host| host.files);
        let of_services = self.services.values().map(|service| service.files.clone());
        let sites = self.services.keys().filter_map(|name| self.site(name));
        let of_settings = of_hosts.chain(of_services).flat_map(|files| files.needed_paths());
        of_settings.chain(sites.flat_map(SiteRecord::certificate_files)).collect()
    }

    /// The files that a further host of the service needs: its own, and its part of those that it
    /// shares with other services.
    pub(crate) fn service_files(&self, name: &ServiceName) -> ConfigFiles {
        let Some(service) = self.services.get(name) else { return ConfigFiles::default() };
        let oldest = self.oldest_host(name);
        let mut files = oldest.map(|it| it.files.shared().part_of(name)).unwrap_or_default();
        files.0.extend(service.files.0.clone());
        files
    }

    fn oldest_host(&self, service: &ServiceName) -> Option<&HostRecord> {
        self.hosts.iter().find(|host| self.services[service].hosts.contains(&host.name))
    }

    /// Adds or replaces hosts. Each has all of its files, which also decide its services.
    pub(crate) fn set_hosts(&mut self, changed: impl IntoIterator<Item = HostRecord>) {
        let mut hosts = self.expanded_hosts();
        let placed: Vec<ServiceName> = self.placed_services().cloned().collect();

        for mut host in changed {
            host.files.0.retain(|name, _| !files::is_derived(name));
            self.services.values_mut().for_each(|it| it.hosts.retain(|name| *name != host.name));
            for service in host.files.service_names() {
                self.services.entry(service).or_default().hosts.insert(host.name.clone());
            }
            match hosts.iter_mut().find(|it| it.name == host.name) {
                Some(known) => known.files = host.files,
                None => hosts.push(host),
            }
        }

        for (name, service) in &mut self.services {
            if service.hosts.is_empty() && placed.contains(name) {
                service.remove();
            }
        }
        self.group_files(hosts);
    }

    /// Drops hosts that have left the fleet. Their services and sites keep their settings. A service
    /// that loses its last host also keeps its part of that host's own files.
    pub(crate) fn retain_hosts(&mut self, is_kept: impl Fn(&HostId) -> bool) {
        let before = self.clone();
        for (name, service) in &mut self.services {
            service.hosts.retain(&is_kept);
            service.site.iter_mut().for_each(|site| site.fronts.retain(&is_kept));
            if service.hosts.is_empty() {
                service.files = before.service_files(name);
                if let Some(last) = before.oldest_host(name) {
                    service.files.0.extend(last.files.filter(files::is_generated).part_of(name).0);
                }
            }
        }

        let mut hosts = before.expanded_hosts();
        if let Some(oldest) = hosts.first() {
            self.files = oldest.files.shared().with_only(&[]);
        }
        hosts.retain(|host| is_kept(&host.name));
        self.group_files(hosts);
    }

    pub(crate) fn expanded_hosts(&self) -> Vec<HostRecord> {
        let expand =
            |host: &HostRecord| HostRecord { files: self.files_of(&host.name), ..host.clone() };
        self.hosts.iter().map(expand).collect()
    }

    /// Stores a file once if it is the same on all hosts, or on all hosts of its service.
    fn group_files(&mut self, mut hosts: Vec<HostRecord>) {
        for (name, service) in self.services.iter_mut().filter(|(_, it)| !it.hosts.is_empty()) {
            let members = hosts.iter_mut().filter(|host| service.hosts.contains(&host.name));
            service.files = take_common(members.collect(), |text| {
                files::services_of(text) == [name.as_str()] || is_withheld(text)
            });
        }
        if !hosts.is_empty() {
            self.files =
                take_common(hosts.iter_mut().collect(), |text| files::services_of(text).is_empty());
        }
        self.services.retain(|_, service| !service.is_removed() || service.site.is_some());
        self.hosts = hosts;
    }
}

impl ServiceRecord {
    /// The site stays, because its directives may protect data that the hosts keep.
    pub fn remove(&mut self) {
        *self = Self { site: self.site.take(), ..Self::default() };
    }
}

fn take_common(hosts: Vec<&mut HostRecord>, is_wanted: impl Fn(&str) -> bool) -> ConfigFiles {
    let first = hosts.first().into_iter().flat_map(|host| &host.files.0);
    let common = first.filter(|(name, text)| {
        is_wanted(text)
            && !files::is_generated(name)
            && hosts.iter().all(|host| host.files.0.get(*name) == Some(text))
    });
    let common = ConfigFiles(common.map(|(name, text)| (name.clone(), text.clone())).collect());
    for host in hosts {
        host.files.0.retain(|name, _| !common.0.contains_key(name));
    }
    common
}
