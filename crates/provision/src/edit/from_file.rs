//! Turns the hosts and sites of a fleet file into the requests that flags make.

use api::Failure;
use model::{HostId, ServiceName};

use super::{
    fleet_file::{Attachment, FleetFile, SiteTable, settings::PORT_KEYS},
    site_request::SiteRequest,
};
use crate::{
    Session,
    inspect::facts::Host,
    options::{self, Destination, Feature},
    record::{FleetRecord, SiteRecord},
};

/// The file's hosts that this machine has yet to set up. Known ones keep this user's SSH login.
pub(crate) fn further_hosts(
    session: &Session,
    file: &FleetFile,
) -> Result<Vec<Destination>, Failure> {
    let local = &session.local;
    if local.record.hosts.is_empty() && file.hosts.is_empty() {
        let cause = format!(
            "this machine has no fleet {}, and the file has no hosts for a new one; see `deployinator fleets list`",
            local.fleet
        );
        return Err(file.refusal(&["fleet"], &cause));
    }
    let name = if local.record.hosts.is_empty() {
        Some(local.fleet.clone())
    } else {
        local.certified_name().ok()
    };
    check_name(file, name.as_ref())?;

    let current = session.current_hosts();
    // Until the cluster has formed, naming a host resumes its installation.
    let is_known = |name: &HostId| local.record.formed && current.iter().any(|it| it.name == *name);
    Ok(file
        .hosts
        .iter()
        .filter(|(name, _)| !is_known(name))
        .map(|(_, it)| it.ssh.clone())
        .collect())
}

fn check_name(file: &FleetFile, fleet: Option<&HostId>) -> Result<(), Failure> {
    let Some(fleet) = fleet.filter(|name| !name.as_str().eq_ignore_ascii_case(file.fleet.as_str()))
    else {
        return Ok(());
    };
    let cause =
        format!("this file describes fleet {}, but the selected fleet is {fleet}", file.fleet);
    Err(Failure {
        next: Some("name that fleet's own file, or another `--fleet NAME`".into()),
        ..file.refusal(&["fleet"], &cause)
    })
}

/// Refuses names and addresses that do not fit the fleet.
pub(crate) fn check_hosts(
    file: &FleetFile,
    hosts: &[Host],
    stored: &FleetRecord,
) -> Result<(), Failure> {
    check_name(file, stored.name().as_ref())?;
    let find = |name: &HostId| hosts.iter().find(|host| host.name() == *name);
    for (name, table) in &file.hosts {
        let Some(host) = find(name) else {
            let cause = format!("{} is already set up under another name", table.ssh);
            return Err(file.refusal(&["host", name.as_str()], &cause));
        };
        if let Some(address) = host.facts.files.address()
            && (table.address.is_some_and(|ip| ip != address.ip())
                || table.agent_port.is_some_and(|port| port.get() != address.port()))
        {
            let cause = format!("the agent of {name} is at {address}, and a file cannot move it");
            let next = format!(
                "write address = \"{}\", with the agent_port {}. To move the host: `deployinator setup {} --address IP`",
                address.ip(),
                address.port(),
                host.ssh
            );
            let refusal = file.refusal(&["host", name.as_str(), "address"], &cause);
            return Err(Failure { next: Some(next), ..refusal });
        }
    }

    for (name, table) in &file.services {
        let refuse = |key: &[&str], cause: String| {
            Err(file.refusal(&[&["service", name.as_str()], key].concat(), &cause))
        };
        let fronts = table.site.as_ref().map(|site| &site.fronts[..]).unwrap_or_default();
        for (key, names) in [(&["hosts"][..], &table.hosts[..]), (&["site", "fronts"], fronts)] {
            if let Some(unknown) = names.iter().find(|name| find(name).is_none()) {
                return refuse(
                    key,
                    format!("the fleet has no host {unknown}; a new one needs a [host.NAME] table"),
                );
            }
        }
        if table.hosts.is_empty() && stored.services.get(name).is_none_or(|it| it.hosts.is_empty())
        {
            return refuse(&["hosts"], format!("no host runs {name}; list its hosts"));
        }
    }
    Ok(())
}

/// The file's sites, as the options that would set them.
pub(crate) fn site_requests(
    file: &FleetFile,
    stored: &FleetRecord,
) -> Result<Vec<SiteRequest>, Failure> {
    let mut requests = Vec::new();
    for (name, table) in &file.services {
        let mut request = match &table.site {
            Some(site) => site_request(file, name, site, stored)?,
            None if stored.site(name).is_some() => SiteRequest::new(name.clone()),
            None => continue,
        };
        let [port, beside, check] = PORT_KEYS.map(|key| file.port(name, key));
        request.port = port?;
        request.beside = beside?;
        request.check = check?;
        requests.push(request);
    }
    Ok(requests)
}

fn site_request(
    file: &FleetFile,
    name: &ServiceName,
    site: &SiteTable,
    stored: &FleetRecord,
) -> Result<SiteRequest, Failure> {
    let refusal = |key, cause: &str| file.refusal(&["service", name.as_str(), "site", key], cause);
    let former = stored.services.get(name).and_then(|it| it.site.as_ref());
    let content = |attachment: &Option<Attachment>, old: fn(&SiteRecord) -> Option<&String>| {
        let Some(attachment) = attachment else { return Ok(None) };
        match file.content(attachment, former.and_then(old))? {
            text if text.is_empty() => Err(file.bad_attachment(attachment, "it is empty")),
            text => Ok(Some(text)),
        }
    };
    let mut request = SiteRequest {
        page: content(&site.maintenance_page, |it| it.page.as_ref())?,
        directives: content(&site.directives, |it| it.directives.as_ref())?,
        acme_root: content(&site.acme_root, |it| it.acme_root.as_ref())?
            .or_else(|| stored.site(name)?.acme_root.clone()),
        ..SiteRequest::new(name.clone())
    };

    let options = &mut request.options;
    options.domains = stored.site(name).map(|it| it.options.domains.clone()).unwrap_or_default();
    let added: Vec<_> = site.domains.iter().filter(|it| !options.domains.contains(it)).collect();
    options.domains.extend(added.into_iter().cloned());
    if options.domains.is_empty() {
        return Err(refusal("domains", "a new site needs domains"));
    }
    options.fronts.clone_from(&site.fronts);
    let directory = site.acme_directory.as_deref().map(options::acme_directory).transpose();
    options.acme_directory = directory.map_err(|cause| refusal("acme_directory", cause))?;
    if site.acme_root.is_some() && site.acme_directory.is_none() {
        return Err(refusal("acme_root", "acme_root needs acme_directory"));
    }

    let features = &mut options.features;
    features.redirects = site.redirect.clone().unwrap_or_default();
    features.trusted_proxies = site.trusted_proxy.clone().unwrap_or_default();
    features.compress = site.compress == Some(true);
    features.access_log = site.access_log == Some(true);
    features.hold = site.hold;
    features.directives = site.directives.clone().map(Attachment::into_inner);
    for (feature, is_stated) in [
        (Feature::Redirect, site.redirect.is_some()),
        (Feature::TrustedProxy, site.trusted_proxy.is_some()),
        (Feature::Compress, site.compress.is_some()),
        (Feature::AccessLog, site.access_log.is_some()),
    ] {
        if is_stated && !features.enables(feature) {
            features.disable.push(feature);
        }
    }
    Ok(request)
}
