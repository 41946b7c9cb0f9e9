//! Chooses the ports of each service with a site. Those that `setup` picks are unique in the fleet,
//! so that any service can later move to any host.

use std::collections::BTreeSet;

use api::Failure;
use config::{Balancer, CheckBalancer, Service};
use model::ServiceName;

use super::{Draft, Planner, https::CADDY_PORTS};
use crate::{
    edit::fleet_file::settings::PORT_KEYS,
    inspect::facts::{Host, version_number},
    record::{FleetRecord, Ports, files::ConfigFiles},
};

const FIRST_CHECK_PORT: u16 = 8079;
/// The distance from a service's port to its second one.
const BESIDE_OFFSET: usize = 100;

impl Planner {
    pub(super) fn choose_ports(
        &self,
        record: &mut FleetRecord,
        drafts: &mut [Draft<'_>],
    ) -> Result<(), Failure> {
        let names: Vec<_> = record.served_sites().map(|it| it.options.service.clone()).collect();
        for name in names {
            if !record.services[&name].hosts.is_empty() {
                let place = ["service", name.as_str(), "settings", "port"];
                let ports = self
                    .site_ports(&name, record, drafts)
                    .map_err(|failure| self.at_key(&place, failure))?;
                record.services.entry(name).or_default().ports = Some(ports);
            }
        }
        Ok(())
    }

    fn site_ports(
        &self,
        name: &ServiceName,
        record: &FleetRecord,
        drafts: &mut [Draft<'_>],
    ) -> Result<Ports, Failure> {
        let service = &record.services[name];
        let earlier = service.ports;
        let request = self.request(name);
        let is_member = |draft: &Draft<'_>| service.hosts.contains(&draft.host.name());
        let members: Vec<_> = drafts.iter().filter(|it| is_member(it)).collect();
        let port = self.main_port(name, record, &members)?;

        let mut used = self.used_ports(record, drafts.iter());
        let recorded = record.services.values().filter_map(|it| it.ports);
        used.extend(recorded.flat_map(|it| [Some(it.port), it.beside, Some(it.check)]).flatten());
        used.extend(self.sites.iter().flat_map(|it| [it.port, it.beside, it.check]).flatten());
        used.insert(port);

        // Earlier releases gave sites on different hosts the same check port.
        let gains_host =
            self.stored().services.get(name).is_none_or(|it| it.hosts != service.hosts);
        let neighbours = record
            .services
            .iter()
            .filter(|(other, it)| *other != name && !it.hosts.is_disjoint(&service.hosts));
        let taken: Vec<u16> = neighbours.filter_map(|(_, it)| Some(it.ports?.check)).collect();
        let kept = earlier.map(|it| it.check).filter(|port| !(gains_host && taken.contains(port)));
        let free = || (1024..=FIRST_CHECK_PORT).rev().find(|it| !used.contains(it));
        let check =
            request.and_then(|it| it.check).or(kept).or_else(free).unwrap_or(FIRST_CHECK_PORT);
        used.insert(check);

        let resets_pace = earlier.is_none() || self.is_fast_requested(name);
        let is_fast = resets_pace || earlier.is_some_and(|it| it.is_fast);
        let falls_back =
            (resets_pace && self.has_level_5()) || earlier.is_some_and(|it| it.falls_back);

        let mut beside = request.and_then(|it| it.beside).or(earlier.and_then(|it| it.beside));
        let has = |key| {
            service
                .hosts
                .iter()
                .any(|host| record.files_of(host).service_value(name, &[key]).is_some())
                || self.release_setting(name, key).is_some()
        };
        let is_decided = beside.is_some()
            || self.findings.without_beside.contains(name)
            || has("beside")
            || has("instances_at_once");
        let adds_beside = match drafts.iter_mut().find(|it| is_member(it)) {
            _ if is_decided => false,
            Some(only) if service.hosts.len() == 1 => {
                self.can_run_beside(name, record, only, has("socket"))
            }
            _ => resets_pace && falls_back && !has("socket"),
        };
        if adds_beside {
            let above = (port..=u16::MAX).step_by(BESIDE_OFFSET);
            beside = above
                .chain((1024..=port).rev().step_by(BESIDE_OFFSET))
                .find(|it| !used.contains(it));
        }
        Ok(Ports { port, beside, check, is_fast, falls_back })
    }

    fn main_port(
        &self,
        name: &ServiceName,
        record: &FleetRecord,
        members: &[&Draft<'_>],
    ) -> Result<u16, Failure> {
        let earlier = record.services[name].ports.map(|it| it.port);
        let foreign = members
            .iter()
            .find(|it| it.files(record).service_value(name, &["balancer", "kind"]).is_some());
        if let Some(draft) = foreign.filter(|_| earlier.is_none()) {
            let next = format!(
                "let that balancer terminate TLS; or first remove service.{name}.balancer with `deployinator hosts configure FILE`"
            );
            return Err(draft.host.refusal(&format!("{name} already has a balancer"), &next));
        }

        let configured =
            || members.iter().find_map(|it| it.files(record).service_number(name, &["port"]));
        let port = self
            .request(name)
            .and_then(|it| it.port)
            .or(earlier)
            .or_else(configured)
            .or_else(|| self.release_setting(name, "port")?.parse().ok())
            .or_else(|| *self.args.project.get(name)?);
        let Some(port) = port else {
            let next = "run this in the project's folder, if its deployinator.toml has the port; or add `--port PORT`";
            return Err(Failure::usage(format!("Caddy needs the port of {name}"), next));
        };

        let is_changed =
            earlier.is_some_and(|old| old != port) && !self.served_ports(name).contains(&port);
        if CADDY_PORTS.contains(&port)
            || (is_changed && self.used_ports(record, members.iter().copied()).contains(&port))
        {
            let text = format!(
                "{name} cannot listen on port {port}, because Caddy or another program does"
            );
            return Err(Failure::rejected(
                text,
                "choose a port that is free on its hosts, and pass it with `--port`",
            ));
        }
        Ok(port)
    }

    /// Refuses a new port on which another program listens.
    pub(super) fn check_free_ports(&self, host: &Host, after: &ConfigFiles) -> Result<(), Failure> {
        for name in after.service_names() {
            let mut own = self.served_ports(&name);
            own.extend(
                PORT_KEYS.iter().filter_map(|key| host.facts.files.service_number(&name, key)),
            );
            own.extend(self.release_setting(&name, "port").and_then(|it| it.parse::<u16>().ok()));
            for key in PORT_KEYS {
                let is_taken =
                    |port: &u16| host.facts.ports_in_use.contains(port) && !own.contains(port);
                if let Some(port) = after.service_number(&name, key).filter(is_taken) {
                    let failure = host.refusal(&format!("port {port} is in use"), "choose another");
                    return Err(self.at_key(
                        &[&["service", name.as_str(), "settings"], key].concat(),
                        failure,
                    ));
                }
            }
        }
        Ok(())
    }

    /// The ports to which Caddy now sends the site's requests.
    pub(super) fn served_ports(&self, name: &ServiceName) -> Vec<u16> {
        self.hosts
            .iter()
            .find_map(|host| host.facts.caddy.site(name))
            .map(|site| site.ports)
            .unwrap_or_default()
    }

    /// Whether the only host of a service can start new releases beside old ones. Warns if not.
    fn can_run_beside(
        &self,
        name: &ServiceName,
        record: &FleetRecord,
        draft: &mut Draft<'_>,
        has_socket: bool,
    ) -> bool {
        let version = draft.host.facts.version.as_deref().and_then(version_number);
        let mut fronts = self
            .hosts
            .iter()
            .filter(|host| record.site(name).is_some_and(|it| it.fronts.contains(&host.name())));
        let obstacle = if has_socket {
            "remove its socket setting, and run `deployinator setup`"
        } else if version.is_some_and(|it| it < [0, 4, 0])
            && fronts.any(|it| !it.facts.caddy.is_recent())
        {
            "run `deployinator hosts upgrade`, and then `deployinator setup`"
        } else {
            return true;
        };
        draft.setup.warnings.push(format!(
            "it is the only host of {name}, so requests fail during rollouts: {obstacle}"
        ));
        false
    }

    /// The ports that are in use or configured on any of these hosts.
    fn used_ports<'d>(
        &self,
        record: &FleetRecord,
        drafts: impl Iterator<Item = &'d Draft<'d>>,
    ) -> BTreeSet<u16> {
        let mut used = BTreeSet::new();
        for draft in drafts {
            used.extend(
                draft.host.facts.ports_in_use.iter().copied().chain([draft.address.port()]),
            );
            let files = draft.files(record);
            // The files may be invalid until every site has its ports.
            used.extend(
                files.service_names().iter().filter_map(|it| files.service_number(it, &["port"])),
            );
            let Ok(settings) = files.settings() else { continue };
            used.extend(settings.metrics.map(|metrics| metrics.listen.port()));
            for (name, service) in &settings.services {
                used.extend(self.ports(name, service));
                used.extend(check_of(service).map(|it| it.listen.port()));
            }
        }
        used
    }

    /// The ports of all instances of a service, including their second ports for blue-green
    /// updates.
    pub(super) fn ports(&self, name: &ServiceName, service: &Service) -> Vec<u16> {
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
}

pub(super) fn check_of(service: &Service) -> Option<&CheckBalancer> {
    if let Some(Balancer::Check(check)) = &service.balancer { Some(check) } else { None }
}
