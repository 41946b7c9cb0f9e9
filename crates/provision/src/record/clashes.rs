//! Gives each port to one service, so that one host can take the services of a whole fleet.
//!
//! Caddy follows a site to a new port. The clients of any other service would keep calling the old
//! port, and reach another service's data. So such a service must not run, and neither must its
//! application, until a person has told them the new one.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use model::{Release, ServiceName, fleet::Fleet};

use super::{FleetRecord, files};
use crate::edit::fleet_file::settings::{self, PORT_KEYS};

#[derive(Debug, Default)]
pub(crate) struct Clashes {
    /// One line for each new port.
    pub(crate) notes: Vec<String>,
    /// The services that must stay stopped, each with the cause.
    pub(crate) stops: BTreeMap<ServiceName, String>,
}

/// The ports that one key of a service takes. Earlier claims win.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Claim {
    is_site: bool,
    is_idle: bool,
    application: String,
    service: ServiceName,
    key: &'static [&'static str],
    first: u16,
    count: u16,
}

impl Claim {
    fn ports_from(&self, first: u16) -> RangeInclusive<u16> {
        first..=first.saturating_add(self.count.saturating_sub(1))
    }
}

impl FleetRecord {
    /// The services must have no hosts. `state` has their releases, which may set ports too.
    /// `taken` are the ports of other programs.
    pub(crate) fn separate_ports(&mut self, state: &Fleet, mut taken: BTreeSet<u16>) -> Clashes {
        let mut claims: Vec<Claim> =
            self.current_services().flat_map(|name| self.claims(name, state)).collect();
        claims.sort();
        let mut used = taken.clone();
        used.extend(claims.iter().flat_map(|claim| claim.ports_from(claim.first)));

        // An application that has to stop anyway must not take a port from another one.
        let mut losers = Vec::new();
        for group in claims.chunk_by(|a, b| !b.is_site && a.application == b.application) {
            let mut with_group = taken.clone();
            let mut ports = group.iter().flat_map(|claim| claim.ports_from(claim.first));
            if !group[0].is_site && ports.all(|port| with_group.insert(port)) {
                taken = with_group;
            } else {
                losers.extend(group);
            }
        }

        let mut clashes = Clashes::default();
        for claim @ Claim { service, first, .. } in losers {
            if claim.ports_from(*first).all(|port| !taken.contains(&port)) {
                taken.extend(claim.ports_from(*first));
                continue;
            }
            let is_free = |new: &u16| claim.ports_from(*new).all(|port| !used.contains(&port));
            let new = (*first.max(&1024)..60_000).chain(1024..).find(is_free).unwrap_or(*first);
            used.extend(claim.ports_from(new));
            self.set_port(claim, new);

            let change =
                format!("{service} gets {} {new}, because {first} is taken", claim.key.join("."));
            if claim.is_site {
                clashes.notes.push(format!("{change}. Caddy follows it; if its deployinator.toml has the old port, change that too"));
                continue;
            }
            let mut partners = Vec::from_iter(self.current_services());
            partners.retain(|name| self.application(name, state) == claim.application);
            clashes.notes.push(format!(
                "{change}. Its clients would reach another service, so these stay stopped: {}",
                crate::join(&partners)
            ));
            clashes.stops.extend(partners.into_iter().map(|name| (name.clone(), change.clone())));
        }
        clashes
    }

    fn claims(&self, name: &ServiceName, state: &Fleet) -> Vec<Claim> {
        let service = &self.services[name];
        let mut files = service.files.clone();
        let https = self.https_file(name, service);
        files.0.extend(https.map(|text| (config::https_file(name.as_str()), text)));
        let release = release_of(name, state);
        let number = |key: &[&str]| {
            let defined = || release?.service(name)?.keys.get(&key.join("."))?.parse().ok();
            files.service_number(name, key).or_else(defined)
        };

        let claim = |key: &'static [&'static str]| {
            Some(Claim {
                is_site: self.site(name).is_some(),
                is_idle: release.is_none() || state.services[name].stopped().is_some(),
                application: self.application(name, state),
                service: name.clone(),
                key,
                first: number(key)?,
                count: number(&["instances"]).filter(|_| key[0] != "balancer").unwrap_or(1),
            })
        };
        PORT_KEYS.into_iter().filter_map(claim).collect()
    }

    /// Without an application's name, the services of one release belong together.
    fn application(&self, name: &ServiceName, state: &Fleet) -> String {
        let release = release_of(name, state);
        match (release.and_then(Release::application), &self.services[name].application, release) {
            (Some(application), ..) | (_, Some(application), None) => application.to_string(),
            (.., Some(release)) => format!("release {}", release.id),
            (None, None, None) => format!("service {name}"),
        }
    }

    fn set_port(&mut self, claim: &Claim, port: u16) {
        let service = self.services.entry(claim.service.clone()).or_default();
        match (&mut service.ports, claim.key) {
            (Some(ports), ["port"]) => ports.port = port,
            (Some(ports), ["beside"]) => ports.beside = Some(port),
            (Some(ports), _) => ports.check = port,
            (None, _) => (),
        }
        let key = settings::key(&[&["service", claim.service.as_str()], claim.key].concat());
        let own_file = files::service_file(&claim.service);
        service.files.0.entry(own_file.clone()).or_default();
        for (file, text) in &mut service.files.0 {
            settings::rewrite(text, |values| {
                if values.contains_key(&key) || (*file == own_file && !claim.is_site) {
                    values.insert(key.clone(), i64::from(port).into());
                }
            });
        }
    }
}

fn release_of<'a>(name: &ServiceName, state: &'a Fleet) -> Option<&'a Release> {
    let service = state.services.get(name)?;
    service.last_completed().or_else(|| service.wanted_releases().pop())
}
