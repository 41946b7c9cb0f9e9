//! Keeps a service off the further hosts that it would get, if it must run on a single one.
//!
//! That applies to a scheduler, which would send each task once for each host. It also applies to
//! a new service whose partner has a data host, because the first push makes the service's first
//! host by name its data host. No service is ever taken off a host.

use std::collections::{BTreeMap, BTreeSet};

use api::Failure;
use model::{HostId, ServiceName, definition::DataMode};

use super::{Edit, Host, Planner, checks::added_services};
use crate::record::{FleetRecord, files::ConfigFiles};

/// The services that only one host may get in this run.
#[derive(Default)]
pub(super) struct Placement {
    only_hosts: BTreeMap<ServiceName, HostId>,
    /// The summary's lines.
    pub(super) notes: Vec<String>,
}

impl Placement {
    /// Removes the services that the host is about to get, and must not.
    pub(super) fn restrict(&self, host: &Host, current: &[ServiceName], files: &mut ConfigFiles) {
        let own = host.facts.files.service_names();
        let mut kept = files.service_names();
        kept.retain(|name| {
            self.only_hosts.get(name).is_none_or(|only| *only == host.name())
                || current.contains(name)
                || own.contains(name)
        });
        *files = files.clone().with_only(&kept);
    }

    /// The services that a new host can inherit.
    pub(super) fn common(&self, files: &ConfigFiles) -> Vec<ServiceName> {
        let mut names = files.service_names();
        names.retain(|name| !self.only_hosts.contains_key(name));
        names
    }
}

impl Planner {
    /// Without a HOST, a scheduler or a service with a shared folder goes to its application's hosts.
    pub(crate) fn imply_hosts(&mut self) {
        if !self.args.hosts.is_empty() || self.file.is_some() {
            return;
        }
        let choices: BTreeSet<_> =
            self.args.service.iter().map(|name| self.implied_hosts(name)).collect();
        let Some(names) = choices.first().filter(|_| choices.len() == 1) else { return };
        let hosts = self.hosts.iter().filter(|host| names.contains(&host.name()));
        self.args.hosts = hosts.map(|host| host.ssh.clone()).collect();
        self.args.is_placement_implied = true;
    }

    fn implied_hosts(&self, name: &ServiceName) -> BTreeSet<HostId> {
        let manifest = self.manifest_of(name).unwrap_or_default();
        let mut others: Vec<_> =
            self.sharing_group(name).into_iter().map(|member| member.name).collect();
        if others.is_empty() && self.is_scheduler(name) {
            others.extend(manifest.services.iter().map(|service| service.name.clone()));
        }
        others.retain(|other| self.belongs_to(other, &manifest));
        let is_added = self.current_hosts(name).is_empty() && self.request(name).is_none();
        others.iter().filter(|_| is_added).flat_map(|other| self.current_hosts(other)).collect()
    }

    pub(super) fn is_scheduler(&self, name: &ServiceName) -> bool {
        match self.manifest_of(name) {
            Some(manifest) => manifest::schedulers(&manifest).contains(name),
            None => self.stored().services.get(name).is_some_and(|service| service.is_scheduler),
        }
    }

    pub(super) fn placement(&self) -> Result<Placement, Failure> {
        let mut names: BTreeSet<_> = self.stored().placed_services().cloned().collect();
        names.extend(self.hosts.iter().flat_map(|host| self.named_services(host)));

        let mut placement = Placement::default();
        for name in names {
            let hosts = self.future_hosts(&name);
            let only = match self.folder_host(&name) {
                Some(owner) => {
                    let note = self.check_folder_host(&name, &owner, &hosts)?;
                    let only = note.is_some().then_some(owner);
                    placement.notes.extend(note);
                    only
                }
                None => None,
            };
            let only = only.or_else(|| self.scheduler_host(&name, &hosts));
            placement.only_hosts.extend(only.map(|host| (name, host)));
        }
        Ok(placement)
    }

    fn current_hosts(&self, name: &ServiceName) -> BTreeSet<HostId> {
        self.stored().services.get(name).map(|service| service.hosts.clone()).unwrap_or_default()
    }

    /// The hosts that have the service or would get it, oldest first.
    fn future_hosts(&self, name: &ServiceName) -> Vec<HostId> {
        let current = self.current_hosts(name);
        let is_inherited = !self.args.only
            && self.file.is_none()
            && self.stored().hosts.first().is_some_and(|oldest| current.contains(&oldest.name));
        let hosts = self.hosts.iter().filter(|host| {
            current.contains(&host.name())
                || (host.is_new() && is_inherited)
                || (self.gets_services(host) && self.named_services(host).contains(name))
        });
        hosts.map(Host::name).collect()
    }

    /// The scheduler's only host, unless the user has chosen its hosts, now or earlier.
    fn scheduler_host(&self, name: &ServiceName, hosts: &[HostId]) -> Option<HostId> {
        let current = self.current_hosts(name);
        let is_chosen = self.is_named(name) && !self.args.is_placement_implied;
        if is_chosen || current.len() > 1 || !self.is_scheduler(name) {
            return None;
        }
        current.first().or(hosts.first()).cloned()
    }

    fn data_mode(&self, name: &ServiceName) -> Option<DataMode> {
        self.manifest_of(name)?.services.iter().find(|service| service.name == *name)?.data_mode()
    }

    /// The host that has, or will have, the only copy of a folder that the service shares. `None`
    /// after the service's first push, when the fleet itself keeps it there.
    fn folder_host(&self, name: &ServiceName) -> Option<HostId> {
        let data_host = |name: &ServiceName| self.status.service(name.as_str())?.data_host.as_ref();
        let mode = self.data_mode(name);
        if self.release_of(name).is_some()
            || data_host(name).is_some()
            || mode == Some(DataMode::PerHost)
        {
            return None;
        }
        let mut others: Vec<_> =
            self.sharing_group(name).into_iter().map(|member| member.name).collect();
        others.retain(|other| other != name && !self.future_hosts(other).is_empty());
        if let Some(owner) = others.iter().find_map(data_host) {
            return self.hosts.iter().map(Host::name).find(|host| host.as_str() == owner);
        }

        mode?;
        match others.iter().find(|other| !self.current_hosts(other).is_empty()) {
            Some(other) if self.release_of(other).is_some() => {
                let hosts = self.current_hosts(other);
                hosts.first().filter(|_| hosts.len() == 1).cloned()
            }
            Some(other) => self.future_hosts(other).into_iter().min(),
            None => {
                let is_common = |host: &HostId| {
                    others.iter().all(|other| self.future_hosts(other).contains(host))
                };
                self.future_hosts(name).into_iter().filter(is_common).min()
            }
        }
    }

    /// Returns a line for the summary if only `owner` may get the service.
    fn check_folder_host(
        &self,
        name: &ServiceName,
        owner: &HostId,
        hosts: &[HostId],
    ) -> Result<Option<String>, Failure> {
        let current = self.current_hosts(name);
        let can_stand_by = self.data_mode(name).is_some();
        if hosts.iter().all(|host| current.contains(host) || host == owner)
            || (can_stand_by && hosts.iter().min() == Some(owner))
        {
            return Ok(None);
        }
        let logins = |is_wanted: &dyn Fn(&HostId) -> bool| {
            let selected = self.hosts.iter().filter(|host| is_wanted(&host.name()));
            selected.map(|host| host.ssh.to_string()).collect::<Vec<_>>().join(" ")
        };

        if !hosts.contains(owner) && self.is_named(name) {
            let text = format!(
                "{name} must run on {owner}, which has the persistent folder that it shares"
            );
            let next = format!(
                "add it there: `deployinator setup {} --service {name}`",
                logins(&|host| host == owner)
            );
            let key = ["service", name.as_str(), "hosts"];
            return Err(self.at_key(&key, Failure::rejected(text, &next)));
        }
        let mut note = format!(
            "only {owner} gets {name}, because it has the persistent folder that {name} shares"
        );
        if can_stand_by {
            note = format!(
                "{note}. After the next push, let the other hosts stand by for it: `deployinator setup {} --service {name}`",
                logins(&|host| host != owner && hosts.contains(host))
            );
        }
        Ok(Some(note))
    }

    /// Says where each scheduler runs, if this run adds it or a host. Warns if several hosts run it.
    pub(super) fn describe_schedulers(
        &self,
        record: &FleetRecord,
        plans: &mut [Edit],
    ) -> Vec<String> {
        let services = plans.iter().flat_map(|plan| plan.settings.services.keys().cloned());
        let mut schedulers: BTreeSet<ServiceName> = services.collect();
        schedulers.retain(|name| self.is_scheduler(name));

        let mut notes = Vec::new();
        for name in &schedulers {
            let runs_it = |plan: &Edit| plan.settings.services.contains_key(name);
            let is_news = plans.iter().any(|plan| {
                plan.host.is_new()
                    || added_services(&plan.host, &plan.settings).any(|(added, _)| added == name)
            });
            let (mut own, others): (Vec<_>, Vec<_>) =
                plans.iter_mut().partition(|plan| runs_it(plan));
            let Some((first, further)) = own.split_first_mut() else { continue };
            let first = first.host.name();
            for plan in &mut *further {
                let host = plan.host.name();
                plan.setup.warnings.push(format!(
                    "{name} is a scheduler, and {first} runs it too, so each of its tasks may be sent twice. To keep \
                     only one: `deployinator remove {name} --host {host}`"
                ));
            }
            if further.is_empty() && is_news {
                notes.push(scheduler_note(
                    record,
                    name,
                    &first,
                    others.first().map(|plan| &plan.host),
                ));
            }
        }
        notes
    }
}

/// `spare` is a host that could take the scheduler over.
fn scheduler_note(
    record: &FleetRecord,
    name: &ServiceName,
    host: &HostId,
    spare: Option<&Host>,
) -> String {
    let fact = format!("{name} is a scheduler, so only one host runs it: {host}");
    let Some(spare) = spare else {
        return format!("{fact}. Hosts that you add later do not get it");
    };
    let is_only_front = record.served_sites().any(|site| site.fronts.iter().eq([host]));
    let front = if is_only_front { format!(" --front {}", spare.name()) } else { String::new() };
    format!(
        "{fact}. If {host} is lost: `deployinator recover --lost {host}{front} && deployinator setup {} --service {name}`. \
         Any secrets of {name} are lost with it, so keep a copy for `deployinator secrets import FILE --service {name}`",
        spare.ssh
    )
}
