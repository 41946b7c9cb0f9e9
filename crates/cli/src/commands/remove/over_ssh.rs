//! The SSH steps of `remove`, in a fleet that `setup` created: updates configuration files, Caddy
//! sites and accounts.

use std::collections::BTreeSet;

use api::{
    Operation,
    v1::{Removal, ServiceRequest, StatusResponse},
};
use model::{HostId, ServiceName, fleet::Operator};
use provision::{
    Request, Session,
    caddy::reload,
    collect_all,
    edits::{self, Edit},
    facts::Host,
    join,
    record::Transaction,
};

use super::plan::Plan;
use crate::{
    args::WaitFor,
    commands::{
        Context, hosts,
        shared::{
            session,
            wait::{self, Goal, Pending},
        },
    },
    failure::Failure,
};

pub(super) struct ManagedHosts {
    session: Session,
    transaction: Transaction,
    /// One for each selected host.
    edits: Vec<Edit>,
    /// The services that have a Caddy site, with their domains.
    sites: BTreeSet<(ServiceName, String)>,
    reloads_caddy: bool,
    hosts_losing_caddy: Vec<HostId>,
}

impl ManagedHosts {
    /// Plans and checks the hosts' new files. `None` unless this machine has the fleet's folder.
    pub(super) async fn inspect(
        context: &Context,
        plan: &Plan<'_>,
    ) -> Result<Option<Self>, Failure> {
        if session::folder_of(&context.options).is_none() {
            return Ok(None);
        }
        let session =
            session::existing(context, &plan.args.ssh, "otherwise edit the hosts' files").await?;
        session.require_cluster()?;
        // Inspect all hosts, not only the selected ones, because any host may run Caddy for the
        // service.
        let mut hosts = session.select(&[])?;
        let transaction = Transaction::open(&session, &hosts)?;
        let sites = hosts.iter().flat_map(|host| host.facts.caddy.sites());
        let sites = sites.filter(|site| plan.has_service(site.service.as_str()));
        let sites: BTreeSet<_> = sites.map(|site| (site.service, join(&site.domains))).collect();
        // An interrupted run may have deleted the site's file without reloading Caddy.
        let reloads_caddy =
            !sites.is_empty() || hosts.iter().any(|host| host.facts.caddy.is_reload_due);
        for host in &hosts {
            if host.facts.caddy.sites().any(|site| plan.has_service(site.service.as_str())) {
                reload::warn(&session, host);
            }
        }
        let is_lost = |service: &ServiceName| {
            plan.has_service(service.as_str()) && plan.leaves_fleet(service)
        };
        let hosts_losing_caddy = hosts
            .iter()
            .filter(|host| host.facts.caddy.is_uninstalled_with(is_lost))
            .map(Host::name)
            .collect();
        hosts.retain(|host| plan.has_host(host.name().as_str()));
        let edits = collect_all(hosts.into_iter().map(|host| without_services(host, plan)))?;
        edits::check(&session, &edits)?;
        Ok(Some(Self { session, transaction, edits, sites, reloads_caddy, hosts_losing_caddy }))
    }

    pub(super) fn effects(&self, plan: &Plan<'_>) -> Vec<String> {
        let lost = self.sites.iter().filter(|(service, _)| plan.leaves_fleet(service));
        let mut effects: Vec<String> = lost
            .map(|(_, domains)| {
                format!("Caddy stops serving {domains}, and its access log is deleted")
            })
            .collect();
        for name in plan.args.services.iter().filter(|name| plan.leaves_fleet(name)) {
            let site = self.transaction.record.services.get(name).and_then(|it| it.site.as_ref());
            if site.is_some_and(|site| site.options.features.has_directives) {
                let fate = if plan.args.delete_data { "deleted" } else { "kept for its next site" };
                effects.push(format!("the directives of {name} are {fate}"));
            }
        }
        if self.reloads_caddy {
            effects.push("Caddy reloads, which closes the WebSockets of all its sites".to_owned());
        }
        for host in &self.hosts_losing_caddy {
            effects.push(format!(
                "{host}: Caddy has no other site, so it is uninstalled, with its certificates"
            ));
        }
        for edit in &self.edits {
            let name = edit.host.name();
            for (file, before) in &edit.host.facts.files.0 {
                match edit.after.0.get(file) {
                    None => effects.push(format!("{name}: {file} is deleted")),
                    Some(after) if after != before => {
                        effects.push(format!(
                            "{name}: {file} loses the service's settings, and its comments"
                        ));
                    }
                    Some(_) => (),
                }
            }
            let accounts = unused_accounts(edit, plan).filter(|_| plan.args.delete_data);
            effects.extend(
                accounts.map(|account| {
                    format!("{name}: the account {account} is deleted, with its home")
                }),
            );
        }
        effects
    }

    /// Stops the services, and deletes them from the configuration of the hosts and of Caddy.
    pub(super) async fn unconfigure(
        &mut self,
        context: &mut Context,
        plan: &Plan<'_>,
        by: &Operator,
    ) -> Result<(), Failure> {
        self.transaction.begin(&self.session)?;
        let timeout = Some(plan.args.timeout);
        let leaving: Vec<ServiceName> =
            plan.args.services.iter().filter(|it| plan.leaves_fleet(it)).cloned().collect();
        for service in leaving.iter().filter(|it| plan.status.service(it.as_str()).is_some()) {
            self.session.progress(&format!("stopping {service}"));
            let request =
                ServiceRequest { service: service.to_string(), by: Some(by.clone().into()) };
            context.client.operate(Operation::Stop(request)).await?;
            wait::wait_for_service(
                context,
                service.clone(),
                &WaitFor { wait: true, timeout },
                Goal::Out,
            )
            .await?;
        }
        // Go host by host, because a drained host holds a slot until the service is out of its
        // configuration.
        for edit in &mut self.edits {
            let host = edit.host.name();
            let mut declared = declared_on(&host, plan, &plan.status);
            // The user may have edited the files without a reload.
            edit.host.facts.is_refresh_due |= !declared.is_empty();
            declared.retain(|service| !leaving.contains(service));
            if !declared.is_empty() {
                self.session.progress(&format!("{host}: draining {}", join(&declared)));
                hosts::drain(context, &declared, by, &host).await?;
                let draining = |status: &_| hosts::pending(status, &host, &declared, Goal::Out);
                wait::until(context, host.as_str(), timeout, draining).await?;
            }
            edits::write(&self.session, std::slice::from_ref(edit)).await?;
            let pending = |service: ServiceName| Pending {
                host: host.to_string(),
                service: service.to_string(),
                why: "waiting for its agent to load the new files".to_owned(),
            };
            let loading = |status: &_| {
                Ok(declared_on(&host, plan, status).into_iter().map(pending).collect())
            };
            wait::until(context, host.as_str(), timeout, loading).await?;
        }

        self.transaction.edit(&self.edits);
        // This includes a service whose hosts were lost.
        let services = self.transaction.record.services.iter_mut();
        services
            .filter(|(name, it)| leaving.contains(name) && it.hosts.is_empty())
            .for_each(|(_, it)| it.remove());
        self.transaction.commit(&self.session)?;
        if self.reloads_caddy {
            let updated = provision::setup::update_without(
                &mut self.session,
                Some(leaving.clone()),
                &by.name,
            )
            .await;
            updated.map_err(|failure| Failure { next: None, ..failure })?;
        }
        if plan.args.delete_data {
            let mut transaction = Transaction::open(&self.session, [])?;
            transaction
                .record
                .services
                .retain(|name, it| !(leaving.contains(name) && it.is_removed()));
            transaction.apply(&self.session, &[]).await?;
        }
        Ok(())
    }

    /// Deletes unused accounts, and returns a line for each account or path that is kept. An
    /// account that still owns files is kept, because a new account could otherwise inherit
    /// them with its user id.
    pub(super) fn remove_accounts(
        &self,
        plan: &Plan<'_>,
        kept: &[Removal],
    ) -> Result<Vec<String>, Failure> {
        let mut lines = Vec::new();
        for edit in &self.edits {
            let name = edit.host.name();
            for account in unused_accounts(edit, plan) {
                let has_files =
                    kept.iter().any(|it| it.host == name.as_str() && it.service == account);
                if has_files || !plan.args.delete_data {
                    lines.push(format!("{name} keeps the account {account} and its home"));
                    continue;
                }
                let report = self.session.run(
                    &edit.host.ssh,
                    "delete the account",
                    &[Request::RemoveAccount(account)],
                )?;
                lines.extend(report.all("kept").map(|path| format!("{name} keeps {path}")));
            }
        }
        Ok(lines)
    }
}

fn without_services(host: Host, plan: &Plan<'_>) -> Result<Edit, Failure> {
    let files = host.facts.files.clone();
    let others = files.services().into_iter().filter(|name| !plan.has_service(name));
    let others: Vec<ServiceName> = others.filter_map(|name| name.parse().ok()).collect();
    let next =
        "first change the settings that refer to the service: `deployinator hosts configure FILE`";
    Edit::new(host, files.with_only(&others), None)
        .map_err(|failure| Failure { next: Some(next.to_owned()), ..failure })
}

fn declared_on(host: &HostId, plan: &Plan<'_>, status: &StatusResponse) -> Vec<ServiceName> {
    let declared = plan.declarations(status).filter(|(_, it)| it.host == host.as_str());
    declared.map(|(service, _)| service.clone()).collect()
}

/// The accounts that `setup` has named after the services, and that no other service uses.
fn unused_accounts<'a>(edit: &'a Edit, plan: &'a Plan<'_>) -> impl Iterator<Item = &'a str> {
    let is_used = move |account: &str| {
        let mut names =
            edit.settings.services.values().flat_map(|it| [&it.programs.user, &it.programs.group]);
        names.any(|name| name.as_deref() == Some(account))
    };
    let own = edit.host.facts.own_accounts.iter().map(String::as_str);
    own.filter(move |account| plan.has_service(account) && !is_used(account))
}
