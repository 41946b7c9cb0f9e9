//! Decides what to change on each host, without I/O.
//!
//! A new host lists the whole fleet, and its `bootstrap_expect` is the size of that list. It therefore cannot form a
//! second cluster: it would need every existing host, and those direct it to the existing cluster.

mod checks;
mod services;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};

use config::Settings;
use model::{HostId, ServiceName};

use super::{
    collect_all,
    facts::Facts,
    files::{self, CONFIG_DIR, ConfigFiles, FLEET_FILE, HOST_FILE, INVENTORY_FILE, UNITS},
    local::Record,
    programs::Program,
};
use crate::{
    args::{Destination, Setup},
    failure::Failure,
};

/// Names and agent addresses.
pub(super) type Inventory = [(HostId, SocketAddr)];

/// An inspected host.
#[derive(Debug, Clone)]
pub(super) struct Host {
    pub(super) ssh: Destination,
    /// From `--address`.
    pub(super) requested_address: Option<IpAddr>,
    pub(super) facts: Facts,
}

impl Host {
    pub(super) fn name(&self) -> HostId {
        self.facts.files.host().unwrap_or_else(|| self.ssh.name.clone())
    }

    /// The host file is written last, so a host stays new until its installation is complete.
    pub(super) fn is_new(&self) -> bool {
        !self.facts.files.0.contains_key(HOST_FILE) && self.facts.files.host().is_none()
    }

    pub(super) fn needs_programs(&self) -> bool {
        self.facts.version.is_none()
    }
}

/// How a running agent picks up its changed files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refresh {
    Reload,
    Restart,
}

#[derive(Debug)]
pub(super) struct HostPlan {
    pub(super) host: Host,
    /// The host's configuration after the changes.
    pub(super) settings: Settings,
    pub(super) units: Vec<(&'static str, &'static str)>,
    pub(super) accounts: BTreeSet<String>,
    /// Configuration files to write, in order.
    pub(super) files: Vec<(String, String)>,
    /// The host from which the shared files are copied.
    pub(super) copied_from: Option<HostId>,
    pub(super) refresh: Option<Refresh>,
    pub(super) warnings: Vec<String>,
}

pub(super) struct Planner<'a> {
    pub(super) args: &'a Setup,
    pub(super) fleet: &'a HostId,
    pub(super) record: &'a Record,
    /// The certificate of the fleet's CA, if there is one yet.
    pub(super) ca: Option<&'a str>,
    /// The hosts of the cluster, if it answers.
    pub(super) members: Option<&'a Inventory>,
    pub(super) programs: &'a [Program],
    /// Oldest first.
    pub(super) hosts: &'a [Host],
}

impl Planner<'_> {
    pub(super) fn plan(&self) -> Result<Vec<HostPlan>, Failure> {
        let mut inventory = collect_all(self.hosts.iter().map(|host| {
            checks::platform(host, self.programs)?;
            checks::membership(host, self)?;
            Ok((host.name(), checks::address(host, self.args.agent_port)?))
        }))?;
        // Hosts that were added by hand stay listed.
        for member in self.members.unwrap_or_default() {
            if inventory.iter().all(|(name, _)| *name != member.0) {
                inventory.push(member.clone());
            }
        }
        checks::inventory(&inventory)?;
        let hosts = self.hosts.iter().zip(&inventory);
        collect_all(hosts.map(|(host, (_, address))| self.plan_host(host, *address, &inventory)))
    }

    fn plan_host(
        &self,
        host: &Host,
        address: SocketAddr,
        inventory: &Inventory,
    ) -> Result<HostPlan, Failure> {
        let before = &host.facts.files;
        let (mut after, mut warnings, mut copied_from) = (before.clone(), Vec::new(), None);
        if host.is_new() {
            copied_from = self.add_shared_files(&mut after, &mut warnings);
            after.0.insert(HOST_FILE.to_owned(), files::host(&host.name(), address));
        }
        if host.is_new() || self.args.hosts.contains(&host.ssh) {
            self.add_services(host, &mut after, &mut warnings)?;
        }
        if before.0.get(INVENTORY_FILE).map_or(host.is_new(), |text| files::is_unedited(text)) {
            let expect = self.bootstrap_expect(host, inventory.len());
            after.0.insert(INVENTORY_FILE.to_owned(), files::inventory(inventory, expect));
        }
        let settings = checks::settings(host, &after, address, inventory.len())?;
        let accounts = checks::missing_accounts(host, &settings)?;
        warnings.extend(checks::warnings(host, &settings, inventory));

        // A reload does not apply `bootstrap_expect`, and an agent that is still forming never forgets a host.
        let needs_restart = !self.record.formed || configured_expect(before) != configured_expect(&after);
        let mut files: Vec<_> =
            after.0.into_iter().filter(|(name, text)| before.0.get(name) != Some(text)).collect();
        files.sort_by_key(|(name, _)| name == HOST_FILE);
        let refresh = if needs_restart { Refresh::Restart } else { Refresh::Reload };
        let refresh = (host.facts.is_running && !files.is_empty()).then_some(refresh);
        let units =
            UNITS.into_iter().filter(|(name, _)| !host.facts.units.iter().any(|unit| unit == name)).collect();
        Ok(HostPlan { host: host.clone(), settings, units, accounts, files, copied_from, refresh, warnings })
    }

    /// Copies the oldest host's files, so that a new host has the roles, balancer and signers that the user has added.
    fn add_shared_files(&self, files: &mut ConfigFiles, warnings: &mut Vec<String>) -> Option<HostId> {
        let mut existing = self.hosts.iter().filter(|host| !host.is_new());
        let Some(oldest) = existing.next() else {
            files
                .0
                .entry(FLEET_FILE.to_owned())
                .or_insert_with(|| files::fleet(self.fleet, &self.record.admin));
            return None;
        };
        // With `--only`, hosts are meant to differ in their services.
        let copied = |host: &Host, services: &[ServiceName]| {
            let all = host.facts.files.shared();
            if self.args.only { all.with_only(services) } else { all }
        };
        for (name, text) in copied(oldest, &self.args.service).0 {
            files.0.entry(name).or_insert(text);
        }
        if let Some(other) = existing.find(|other| copied(other, &[]).0 != copied(oldest, &[]).0) {
            warnings.push(format!(
                "it gets the configuration of {}, which differs from that of {}",
                oldest.name(),
                other.name()
            ));
        }
        Some(oldest.name())
    }

    /// The host's `bootstrap_expect`. A member keeps its current value while that is a majority of `hosts`, because
    /// changing it requires an agent restart.
    fn bootstrap_expect(&self, host: &Host, hosts: usize) -> usize {
        let is_member = self.members.map_or(self.record.formed, |_| self.is_member(host));
        let current = configured_expect(&host.facts.files);
        current.filter(|current| is_member && (hosts / 2 + 1..=hosts).contains(current)).unwrap_or(hosts)
    }

    fn is_member(&self, host: &Host) -> bool {
        let name = host.name();
        self.members.unwrap_or_default().iter().any(|(member, _)| *member == name)
    }
}

fn configured_expect(files: &ConfigFiles) -> Option<usize> {
    files.value(&["cluster", "bootstrap_expect"])?.as_integer()?.try_into().ok()
}
