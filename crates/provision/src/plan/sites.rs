//! Applies the HTTPS options to the sites in the record.

use std::collections::BTreeSet;

use api::Failure;
use model::ServiceName;

use super::Planner;
use crate::{
    edit::site_request::SiteRequest,
    inspect::caddy::DEFAULT_PAGE,
    join,
    options::{DEFAULT_ACME, Feature},
    record::{
        FleetRecord, SiteRecord,
        site::{Features, Site},
    },
};

/// Each front host needs its own certificate, and Let's Encrypt issues five a week for a name. A
/// limit of three leaves two for replacing hosts.
pub(super) const FRONT_LIMIT: usize = 3;

impl Planner {
    pub(super) fn request(&self, service: &ServiceName) -> Option<&SiteRequest> {
        self.sites.iter().find(|request| request.service == *service)
    }

    pub(super) fn edit_sites(&self, record: &mut FleetRecord) -> Result<(), Failure> {
        for site in record.services.values_mut().filter_map(|it| it.site.as_mut()) {
            site.lagging.clear();
        }
        for request in &self.sites {
            let place = ["service", request.service.as_str(), "site", "domains"];
            self.edit_site(request, record).map_err(|failure| self.at_key(&place, failure))?;
        }

        // Only the directives outlive a site's removal.
        for (name, service) in
            record.services.iter_mut().filter(|(_, it)| it.active_site().is_none())
        {
            service.site =
                Some(new_site(name, service.site.as_ref())).filter(|it| it.directives.is_some());
        }
        record.services.retain(|_, service| !service.is_removed() || service.site.is_some());
        Ok(())
    }

    fn edit_site(&self, request: &SiteRequest, record: &mut FleetRecord) -> Result<(), Failure> {
        let SiteRequest { service: name, options, .. } = request;
        let refuse = |text: String, next: &str| Err(Failure::rejected(text, next));
        let changes_site = request.page.is_some() || !options.features.is_empty();
        let has_hosts = record.services.get(name).is_some_and(|it| !it.hosts.is_empty());
        if !request.fronts.is_empty() && !has_hosts {
            let next = format!(
                "name the hosts that are to run it: `deployinator setup HOST... --service {name}`"
            );
            return refuse(format!("no host runs {name}"), &next);
        }
        if !self.stored().services.contains_key(name)
            && request.fronts.is_empty()
            && (options.no_domain || changes_site)
        {
            return refuse(
                format!("no host runs {name}"),
                "list the services: `deployinator hosts list`",
            );
        }
        if options.no_domain {
            return self.remove_site(name, record);
        }

        let mut site = match record.site(name) {
            Some(site) => site.clone(),
            None if !request.fronts.is_empty() => {
                new_site(name, record.services[name].site.as_ref())
            }
            None if changes_site => {
                return refuse(format!("{name} has no domain"), "add `--domain DOMAIN`");
            }
            None => return Ok(()),
        };
        set_fronts(request, &mut site)?;
        if !request.fronts.is_empty() {
            set_domains(request, &mut site);
            self.check_domains(&site, record)?;
        }
        site.options.change_features(&options.features)?;

        site.page = request.page.clone().or(site.page).filter(|page| page != DEFAULT_PAGE);
        site.acme_root =
            request.acme_root.clone().or(site.acme_root).filter(|_| site.options.has_acme_root);
        site.directives = request
            .directives
            .clone()
            .or(site.directives)
            .filter(|_| !options.features.disable.contains(&Feature::Directives));
        record.services.entry(name.clone()).or_default().site = Some(site);
        Ok(())
    }

    /// A missing site is no error, so that an interrupted run can be repeated.
    fn remove_site(&self, name: &ServiceName, record: &mut FleetRecord) -> Result<(), Failure> {
        let service = record.services.entry(name.clone()).or_default();
        service.site.iter_mut().for_each(|site| site.fronts.clear());
        service.ports = None;

        for host in &self.hosts {
            let files = record.files_of(&host.name());
            let has_key =
                |file: &&String| files.only(file).service_value(name, &["balancer"]).is_some();
            if let Some(file) = files.0.keys().find(has_key)
                && files.service_value(name, &["balancer", "kind"]).is_none()
            {
                let next = match crate::record::files::is_attachment(file) {
                    true => format!(
                        "take those keys out, or remove the file: `deployinator hosts configure {file} --remove`"
                    ),
                    false => format!("add `--unset service.{name}.balancer`"),
                };
                return Err(
                    host.refusal(&format!("{file} sets keys of the balancer of {name}"), &next)
                );
            }
        }
        Ok(())
    }

    fn check_domains(&self, site: &SiteRecord, record: &FleetRecord) -> Result<(), Failure> {
        let name = &site.options.service;
        for other in record.served_sites().filter(|other| other.options.service != *name) {
            let Some(domain) =
                other.options.domains.iter().find(|it| site.options.domains.contains(it))
            else {
                continue;
            };
            // The flags have always allowed one domain on separate front hosts.
            let is_new = record.site(name).is_none_or(|old| !old.options.domains.contains(domain));
            if other.fronts.is_disjoint(&site.fronts) && !(self.file.is_some() && is_new) {
                continue;
            }
            let owner = &other.options.service;
            let next = format!(
                "choose another domain; or first give {owner} another: `deployinator setup --service {owner} --domain DOMAIN`"
            );
            return Err(Failure::rejected(
                format!("{domain} is already a domain of {owner}"),
                &next,
            ));
        }
        Ok(())
    }
}

/// A service that is added again may serve its kept data, so it gets its `former` directives.
fn new_site(service: &ServiceName, former: Option<&SiteRecord>) -> SiteRecord {
    let directives = former.and_then(|site| site.directives.clone());
    let options = Site {
        service: service.clone(),
        domains: Vec::new(),
        acme_directory: None,
        has_acme_root: false,
        ports: Vec::new(),
        features: Features { has_directives: directives.is_some(), ..Features::for_new_site() },
        forwards_challenges: false,
    };
    SiteRecord { directives, ..SiteRecord::new(options) }
}

fn set_fronts(request: &SiteRequest, site: &mut SiteRecord) -> Result<(), Failure> {
    let adds_front = request.fronts.iter().any(|name| !site.fronts.contains(name));
    site.fronts.extend(request.fronts.iter().cloned());
    site.fronts.retain(|name| !request.options.dropped_fronts.contains(name));
    site.options.forwards_challenges |= !request.fronts.is_empty();
    site.options.forwards_challenges &= site.fronts.len() > 1;

    if site.fronts.len() > FRONT_LIMIT && adds_front && !request.options.may_be_move() {
        let text = format!(
            "{} would have the front hosts {}. The limit is {FRONT_LIMIT}, because each needs its own \
             certificate, and Let's Encrypt issues five a week",
            request.service,
            join(&site.fronts)
        );
        return Err(Failure::rejected(text, "name fewer, or drop one: `--no-front NAME`"));
    }
    Ok(())
}

fn set_domains(request: &SiteRequest, SiteRecord { options: site, .. }: &mut SiteRecord) {
    let mut seen = BTreeSet::new();
    site.domains = request.options.domains_or(Some(site));
    site.domains.retain(|domain| seen.insert(domain.clone()));
    if let Some(directory) = &request.options.acme_directory {
        site.acme_directory = Some(directory.clone()).filter(|it| it != DEFAULT_ACME);
        site.has_acme_root = site.acme_directory.is_some() && request.acme_root.is_some();
    }
}
