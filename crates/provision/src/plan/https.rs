//! The files of Caddy on a front host.

mod caddyfile;
mod challenges;
mod features;
pub(crate) mod preflight;

use std::{collections::BTreeMap, net::IpAddr};

use config::CheckBalancer;
use model::HostId;

pub(crate) use self::challenges::Peer;
use crate::{inspect::facts::Host, options::Destination, record::site::Site};

pub(crate) const HTTP_PORT: u16 = 80;
pub(crate) const CADDY_PORTS: [u16; 2] = [HTTP_PORT, 443];

/// A host that runs Caddy, with its sites after this run.
#[derive(Debug)]
pub(crate) struct Front {
    pub(crate) host: Host,
    pub(crate) sites: Vec<FrontSite>,
    pub(crate) warnings: Vec<String>,
}

#[derive(Debug)]
pub(crate) struct FrontSite {
    pub(crate) site: Site,
    pub(crate) backends: Vec<Backend>,
    pub(crate) peers: Vec<Peer>,
    /// Its attachments by name, and the default maintenance page if it has no other.
    pub(crate) files: BTreeMap<String, String>,
    /// `--domain` or `--front` names this site and this host.
    pub(crate) is_requested: bool,
    pub(crate) is_new: bool,
}

/// A host of a site's service.
#[derive(Debug)]
pub(crate) struct Backend {
    pub(crate) host: HostId,
    pub(crate) ip: IpAddr,
    pub(crate) ports: Vec<u16>,
    /// The ports that this run adds for blue-green updates (`beside`). If they are closed, the
    /// service runs without those.
    pub(crate) optional: Vec<u16>,
    pub(crate) ssh: Destination,
    /// This run adds the service to the host.
    pub(crate) is_new: bool,
    pub(crate) check: CheckBalancer,
}

impl Front {
    pub(crate) fn is_requested(&self) -> bool {
        self.sites.iter().any(|site| site.is_requested)
    }

    pub(crate) fn adds_site(&self, site: &FrontSite) -> bool {
        self.host.facts.caddy.site(&site.site.service).is_none()
    }

    /// The packages that must be installed on this host.
    pub(crate) fn packages(&self) -> Vec<&'static str> {
        let caddy = &self.host.facts.caddy;
        let all = [("caddy", caddy.version.is_some()), ("openssl", caddy.has_openssl)];
        all.into_iter()
            .filter(|(_, has)| !has && self.is_requested())
            .map(|(name, _)| name)
            .collect()
    }

    /// The files of its sites folder after this run. Files that belong to no site of ours are kept.
    pub(crate) fn files(&self, is_recent: bool) -> BTreeMap<String, String> {
        let mut files = self.host.facts.caddy.other_files();
        for planned in &self.sites {
            let FrontSite { site, backends, files: attachments, .. } = planned;
            let text = caddyfile::site(site, backends, attachments, is_recent);
            files.insert(site.site_file(), text + &challenges::block(planned));
            files.extend(attachments.clone());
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
    pub(crate) fn added_directive(&self, planned: &FrontSite) -> Option<&str> {
        let caddy = &self.host.facts.caddy;
        let site = caddy.site(&planned.site.service)?;
        let text = caddy.files.get(&site.site_file())?;
        let generated = caddyfile::site(&site, &[], &caddy.files, false);

        let block = text.lines().take_while(|line| *line != "}");
        let own = block
            .filter(|line| !line.starts_with("\t\t") && generated.lines().all(|it| it != *line));
        own.filter_map(|line| line.split_whitespace().next())
            .find(|name| !name.starts_with(['#', '@']) && *name != "reverse_proxy")
    }

    pub(crate) fn will_reload(&self) -> bool {
        self.needs_reload(&self.files(self.host.facts.caddy.is_recent()))
    }

    /// Whether Caddy must be reloaded or started. A changed maintenance page needs no reload,
    /// because Caddy reads the page at each request.
    pub(crate) fn needs_reload(&self, files: &BTreeMap<String, String>) -> bool {
        let caddy = &self.host.facts.caddy;
        let differs =
            |name: &String| !name.ends_with(".html") && files.get(name) != caddy.files.get(name);
        files.keys().chain(caddy.files.keys()).any(differs)
            || caddy.is_reload_due
            || (self.is_requested() && !(caddy.is_running && caddy.imports_sites()))
    }
}
