//! Edits the record as the options ask, and derives what to change on each host, without I/O.
//!
//! A new host lists the whole fleet, and its `bootstrap_expect` is the size of that list. It
//! therefore cannot form a second cluster: it would need every existing host, and those direct it
//! to the existing cluster.

mod accounts;
mod addresses;
mod applications;
mod checks;
mod data;
pub(crate) mod edit;
mod fronts;
pub(crate) mod https;
mod openings;
pub(crate) mod pace;
mod placement;
mod ports;
mod services;
mod sites;
pub(crate) mod summary;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use api::{Failure, v1::StatusResponse};
use model::{HostId, ServiceName};

pub(crate) use self::addresses::{Route, check_inventory};
pub use self::edit::Edit;
use self::{edit::HostSetup, https::Front, placement::Placement};
use crate::{
    apply::programs::{self, Programs},
    collect_all,
    edit::{
        fleet_file::{FleetFile, settings},
        site_request::SiteRequest,
    },
    import::store::Transaction,
    inspect::facts::Host,
    join,
    local::Record,
    options::Setup,
    record::{
        FleetRecord,
        files::{self, CONFIG_DIR, ConfigFiles, FLEET_FILE, HOST_FILE, INVENTORY_FILE},
        is_withheld,
    },
};

/// Names and agent addresses.
pub(crate) type Inventory = [(HostId, SocketAddr)];

#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub(crate) record: FleetRecord,
    /// If not, it has only the selected hosts, and leaves inventories and sites alone.
    pub(crate) covers_fleet: bool,
    pub(crate) hosts: Vec<Edit>,
    pub(crate) fronts: Vec<Front>,
    /// The services that get the policy for fast rollouts.
    pub(crate) fast: BTreeSet<ServiceName>,
    /// Those of `fast` that also get a probation.
    pub(crate) probation: BTreeSet<ServiceName>,
    /// Warnings about choices that the user may not expect, and that are hard to change later.
    pub(crate) warnings_to_confirm: Vec<String>,
    /// The summary's lines about new hosts that stand by.
    pub(crate) standby_notes: Vec<String>,
    /// The summary's lines about the accounts and hosts that `setup` has chosen for services.
    pub(crate) service_notes: Vec<String>,
}

impl Plan {
    /// All hosts of the fleet, or none if the plan has only some.
    pub(crate) fn fleet_hosts(&self) -> &[Edit] {
        if self.covers_fleet { &self.hosts } else { &[] }
    }
}

/// The results of testing an earlier plan on the hosts.
#[derive(Debug, Clone, Default)]
pub(crate) struct Findings {
    /// The sites that get no blue-green updates (`beside`), because a front host cannot reach
    /// their second port.
    pub(crate) without_beside: BTreeSet<ServiceName>,
    /// The warnings about closed ports. The summary repeats them.
    pub(crate) closed_ports: Vec<String>,
    /// The programs for new hosts are older than 0.5.0.
    pub(crate) has_old_programs: bool,
    /// The hosts of a new fleet cannot reach each other by IPv4.
    pub(crate) needs_ipv6: bool,
    pub(crate) routes: BTreeMap<HostId, Route>,
    /// The hosts whose package sources have no runc.
    pub(crate) without_runc: BTreeSet<HostId>,
    /// One sentence for each file that a host's configuration names, and that the host lacks.
    pub(crate) missing_files: Vec<String>,
    pub(crate) has_opened_ports: bool,
    /// The summary's lines about what the fleet has, and the fleet file lacks.
    pub(crate) kept: Vec<String>,
}

/// The facts from which a plan is made.
pub(crate) struct Planner {
    pub(crate) args: Setup,
    pub(crate) fleet: HostId,
    pub(crate) local: Record,
    pub(crate) own_name: Option<String>,
    /// The certificate of the fleet's CA, if there is one yet.
    pub(crate) ca: Option<String>,
    /// The hosts of the cluster, if it answers.
    pub(crate) members: Option<Vec<(HostId, SocketAddr)>>,
    pub(crate) programs: Programs,
    /// Oldest first.
    pub(crate) hosts: Vec<Host>,
    pub(crate) transaction: Transaction,
    pub(crate) file: Option<FleetFile>,
    pub(crate) sites: Vec<SiteRequest>,
    /// Empty if the cluster does not answer.
    pub(crate) status: StatusResponse,
    pub(crate) findings: Findings,
}

/// The part of a host's plan that the record does not have.
struct Draft<'a> {
    host: &'a Host,
    address: SocketAddr,
    inventory: Option<String>,
    setup: HostSetup,
}

impl Draft<'_> {
    fn files(&self, record: &FleetRecord) -> ConfigFiles {
        let mut files = record.derive(&self.host.name());
        files.0.extend(self.inventory.clone().map(|text| (INVENTORY_FILE.to_owned(), text)));
        files
    }
}

impl Planner {
    pub(crate) fn plan(&self) -> Result<Plan, Failure> {
        self.edit_and_derive().map_err(|failure| match &self.file {
            Some(file) => file.locate(failure),
            None => failure,
        })
    }

    /// The record before this run's edits.
    pub(crate) fn stored(&self) -> &FleetRecord {
        &self.transaction.record
    }

    fn edit_and_derive(&self) -> Result<Plan, Failure> {
        let mut inventory = collect_all(self.hosts.iter().map(|host| {
            checks::platform(host, &self.programs)?;
            checks::membership(host, self)?;
            if let Some(version) = host.facts.version.as_deref().filter(|_| host.is_new()) {
                programs::check_level(host, version, self.status.fleet_level)?;
            }
            Ok((host.name(), self.address(host)?))
        }))?;
        // Hosts that were added by hand stay listed.
        for member in self.members.as_deref().unwrap_or_default() {
            if inventory.iter().all(|(name, _)| *name != member.0) {
                inventory.push(member.clone());
            }
        }
        check_inventory(&inventory)?;

        let placement = self.placement()?;
        let hosts = self.hosts.iter().zip(&inventory);
        let edited = collect_all(
            hosts.map(|(host, (_, address))| self.draft(host, *address, &inventory, &placement)),
        )?;
        let (mut drafts, files): (Vec<_>, Vec<_>) = edited.into_iter().unzip();
        let mut record = self.stored().clone();
        record.set_hosts(self.hosts.iter().zip(files).map(|(host, files)| host.with_files(files)));
        self.record_applications(&mut record);
        if let Some(jobs) = self.file.as_ref().and_then(|file| file.jobs) {
            record.disables_jobs = !jobs;
        }
        self.edit_sites(&mut record)?;
        self.choose_ports(&mut record, &mut drafts)?;

        let mut hosts = collect_all(
            drafts.into_iter().map(|draft| self.plan_host(draft, &record, &inventory)),
        )?;
        self.check_unset(&hosts)?;
        // Unlike the other flags, these can change any key.
        if self.file.is_some() || !self.args.unset.is_empty() {
            for Edit { host, after, .. } in hosts.iter().filter(|it| !it.host.is_new()) {
                Edit::new(host.clone(), after.clone(), self.own_name.as_deref())?;
            }
        }

        let fronts = self.plan_fronts(&record, &hosts)?;
        for host in &mut hosts {
            self.plan_firewall(host, &inventory, &fronts);
            let warnings = self.port_warnings(host, &fronts);
            host.setup.warnings.extend(warnings);
        }
        let networks = hosts
            .iter()
            .filter_map(|it| self.unused_network(&it.host, it.settings.agent.advertise));
        let warnings_to_confirm = networks
            .chain(self.inherited_services_warning(&hosts, &placement))
            .chain(self.foreign_partner_warnings(&hosts))
            .chain(self.empty_folder_warnings(&hosts))
            .chain(self.sites.iter().flat_map(|it| it.warnings.clone()))
            .chain(self.site_losses(&fronts))
            .chain(edit::interruptions(&hosts))
            .collect();
        let accounts: BTreeSet<_> =
            hosts.iter().flat_map(|edit| edit.setup.notes.clone()).collect();
        let schedulers = self.describe_schedulers(&record, &mut hosts);
        Ok(Plan {
            service_notes: accounts.into_iter().chain(placement.notes).chain(schedulers).collect(),
            record,
            covers_fleet: true,
            fronts,
            warnings_to_confirm,
            standby_notes: self.standby_notes(&hosts),
            fast: self.fast_services(&hosts)?,
            probation: self.new_services(&hosts),
            hosts,
        })
    }

    /// Reports a failure at a key of the fleet file, if there is one.
    fn at_key(&self, key: &[&str], failure: Failure) -> Failure {
        match &self.file {
            Some(file) => file.refusal(key, &failure.text),
            None => failure,
        }
    }

    /// Refuses an `--unset` that does not remove its key, or that removes a whole service.
    fn check_unset(&self, plans: &[Edit]) -> Result<(), Failure> {
        for key in &self.args.unset {
            let has_key = |files: &ConfigFiles| {
                files.keys().keys().any(|it| format!("{it}.").starts_with(&format!("{key}.")))
            };
            for Edit { host, after, .. } in plans {
                if let Some(file) = after.0.keys().find(|file| has_key(&after.only(file))) {
                    let next = "change a file of your own with `deployinator hosts configure FILE`; the others are needed as they are";
                    return Err(host.refusal(&format!("{key} is set in {file}"), next));
                }
                if !host.facts.files.services().is_subset(&after.services())
                    || key.ends_with(".user")
                {
                    return Err(host.refusal(
                        &format!("its services need {key}"),
                        "to remove a service: `deployinator remove SERVICE`",
                    ));
                }
            }
            if !plans
                .iter()
                .any(|plan| has_key(&plan.host.facts.files) || plan.host.facts.is_refresh_due)
            {
                return Err(Failure::rejected(
                    format!("no host sets {key}"),
                    "list the settings: `deployinator setup --export`",
                ));
            }
        }
        Ok(())
    }

    /// Edits a host's files.
    fn draft<'h>(
        &self,
        host: &'h Host,
        address: SocketAddr,
        inventory: &Inventory,
        placement: &Placement,
    ) -> Result<(Draft<'h>, ConfigFiles), Failure> {
        let mut files = if host.is_new() {
            host.facts.files.clone()
        } else {
            self.stored().files_of(&host.name())
        };
        files.0.retain(|name, _| !files::is_derived(name));
        let mut setup = HostSetup::default();
        if host.is_new() {
            setup.copied_from =
                self.add_first_files(host, placement, &mut files, &mut setup.warnings);
            let wildcard = self.wildcard(host, address);
            files.0.insert(HOST_FILE.to_owned(), files::host(&host.name(), address, wildcard));
            if wildcard.is_some() && host.requested_address.is_some() {
                setup.warnings.push(format!(
                    "this machine cannot reach {}, so the agent also listens on the host's other addresses. It accepts \
                     only the fleet's certificates. To undo that, change agent.listen in {CONFIG_DIR}/{HOST_FILE} and use a tunnel",
                    address.ip()
                ));
            }
        }
        if self.gets_services(host) {
            self.add_services(host, &mut files, &mut setup.warnings)?;
            placement.restrict(host, &self.stored().services_of(&host.name()), &mut files);
        }
        if let Some(file) = &self.file {
            setup.warnings.extend(file.configure(&host.name(), &mut files, self.stored())?);
        }
        self.assign_accounts(host, &mut files, &mut setup)?;
        self.args.unset.iter().for_each(|key| settings::unset(&mut files, key));
        if let Some((name, _)) = files.0.iter().find(|(_, text)| is_withheld(text)) {
            let next = "list it in the service's `files`, for `deployinator setup --file FILE`";
            return Err(host.refusal(
                &format!("it needs {name}, of which neither a host nor this machine has a copy"),
                next,
            ));
        }

        let mut text = host.facts.files.0.get(INVENTORY_FILE).cloned();
        if text.as_deref().map_or(host.is_new(), files::is_unedited) {
            text = Some(files::inventory(inventory, self.bootstrap_expect(host, inventory.len())));
        }
        Ok((Draft { host, address, inventory: text, setup }, files))
    }

    fn plan_host(
        &self,
        draft: Draft<'_>,
        record: &FleetRecord,
        inventory: &Inventory,
    ) -> Result<Edit, Failure> {
        let after = draft.files(record);
        let Draft { host, address, mut setup, .. } = draft;
        let before = &host.facts.files;
        let settings = checks::settings(host, &after, address, inventory.len())?;
        if self.file.is_some() {
            self.check_free_ports(host, &after)?;
        }
        setup.accounts = checks::missing_accounts(host, &settings)?;
        setup.warnings.extend(self.ignored_options(host, &after));
        setup.warnings.extend(checks::warnings(host, &settings, inventory));

        // Until the cluster has formed, a reload cannot remove a host from the agent's list, so
        // restart the agent instead.
        let needs_restart = !self.local.formed || before.needs_restart(&after);
        let accepts_images = matches!(settings.store, config::Store::Directory { .. })
            && !settings.services.is_empty();
        let lacks_runc = !host.facts.has_runc && !self.findings.without_runc.contains(&host.name());
        setup.installs_runc = self.args.https.install && accepts_images && lacks_runc;
        setup.borrows_account = checks::added_services(host, &settings)
            .any(|(_, it)| checks::borrowed_account(host, it).is_some());
        Ok(Edit { host: host.clone(), after, settings, needs_restart, is_written: false, setup })
    }

    /// Starts a new host's record. With flags, it is a copy of the oldest host's, which is returned.
    fn add_first_files(
        &self,
        host: &Host,
        placement: &Placement,
        files: &mut ConfigFiles,
        warnings: &mut Vec<String>,
    ) -> Option<HostId> {
        let stored = self.stored();
        let names = || stored.hosts.iter().map(|host| &host.name);
        let oldest = names().next();
        let mut first =
            oldest.map_or_else(|| stored.files.clone(), |it| stored.files_of(it).shared());
        if self.file.is_some() {
            first.0.retain(|file, text| {
                !files::is_attachment(file)
                    || names().all(|it| stored.files_of(it).0.get(file) == Some(text))
            });
        }
        if self.args.only || self.file.is_some() {
            first = first.with_only(&self.named_services(host));
        }
        if first.0.is_empty() {
            first.0.insert(FLEET_FILE.to_owned(), files::fleet(&self.fleet, &self.local.admin));
        }
        first.0.append(&mut files.0);
        *files = first;

        let oldest = oldest.filter(|_| self.file.is_none())?;
        // With `--only`, hosts are meant to differ in their services.
        let compared = |name| {
            let all = stored.files_of(name).shared();
            let services = if self.args.only { Vec::new() } else { placement.common(&all) };
            all.with_only(&services)
        };
        if let Some(other) = names().find(|other| compared(*other) != compared(oldest)) {
            warnings.push(format!(
                "it gets the configuration of {oldest}, which differs from that of {other}"
            ));
        }
        Some(oldest.clone())
    }

    /// Says which services the new hosts get, if the existing ones run different sets.
    fn inherited_services_warning(&self, plans: &[Edit], placement: &Placement) -> Option<String> {
        let (new, existing): (Vec<_>, Vec<_>) = plans.iter().partition(|plan| plan.host.is_new());
        let services = |plan: &Edit| placement.common(&plan.host.facts.files);
        let oldest = existing.first().filter(|_| !self.args.only && self.file.is_none())?;
        let other = existing.iter().find(|plan| services(plan) != services(oldest))?;
        let copied = join(new.first()?.settings.services.keys());
        Some(format!(
            "{} will get the services of {}, and run {copied}, although {} runs {}. To choose the services, add `--only`, and \
             `--service NAME` for each",
            join(new.iter().map(|plan| plan.host.name())),
            oldest.host.name(),
            other.host.name(),
            Some(join(services(other)))
                .filter(|names| !names.is_empty())
                .as_deref()
                .unwrap_or("none")
        ))
    }

    /// The host's `bootstrap_expect`. A member keeps its current value while that is a majority of
    /// `hosts`, because changing it requires an agent restart.
    fn bootstrap_expect(&self, host: &Host, hosts: usize) -> usize {
        let is_member = self.members.as_deref().map_or(self.local.formed, |_| self.is_member(host));
        let current = configured_expect(&host.facts.files);
        current
            .filter(|current| is_member && (hosts / 2 + 1..=hosts).contains(current))
            .unwrap_or(hosts)
    }

    fn is_member(&self, host: &Host) -> bool {
        let name = host.name();
        self.members.as_deref().unwrap_or_default().iter().any(|(member, _)| *member == name)
    }
}

fn configured_expect(files: &ConfigFiles) -> Option<usize> {
    files.value(&["cluster", "bootstrap_expect"])?.as_integer()?.try_into().ok()
}
