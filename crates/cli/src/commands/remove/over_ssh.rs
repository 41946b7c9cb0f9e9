//! The SSH steps of `remove`, in a fleet that `setup` created: updates configuration files, Caddy
//! sites and accounts.

use api::{
    Operation,
    v1::{Removal, ServiceRequest, StatusResponse},
};
use model::{HostId, ServiceName, fleet::Operator};
use provision::{Change, Edit, Request, Scope, Session, join};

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
    change: Change,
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
        let hosts = session.select(&[])?;
        // An interrupted run may have deleted the site's file without reloading Caddy.
        let has_site = hosts.iter().map(|host| &host.facts.caddy).any(|caddy| {
            caddy.is_reload_due || caddy.sites().any(|it| plan.has_service(it.service.as_str()))
        });
        let scope = if has_site { Scope::Fleet { leaving: Vec::new() } } else { Scope::Hosts };

        // `remove` asks its own question.
        session.is_confirmed.set(true);
        let args = plan.args;
        let change = Change::prepare(&session, &args.ssh, (&hosts, scope), |record, hosts| {
            let selected = hosts.iter().filter(|host| plan.has_host(host.as_str()));
            record.remove_from(&Vec::from_iter(selected.cloned()), &args.services);
            for name in args.services.iter().filter(|name| plan.leaves_fleet(name)) {
                record.remove_service(name, args.delete_data);
            }
            Ok(())
        });
        let change = change.await?;
        Ok(Some(Self { session, change }))
    }

    /// One for each selected host.
    fn edits(&self, plan: &Plan<'_>) -> Vec<&Edit> {
        self.change.edits().iter().filter(|it| plan.has_host(it.host.name().as_str())).collect()
    }

    pub(super) fn effects(&self, plan: &Plan<'_>) -> Vec<String> {
        let mut effects = Vec::new();
        for name in plan.args.services.iter().filter(|name| plan.leaves_fleet(name)) {
            let service = self.change.before().services.get(name);
            let Some(site) = service.and_then(|it| it.site.as_ref()) else { continue };
            if !site.fronts.is_empty() {
                let domains = join(&site.options.domains);
                effects
                    .push(format!("Caddy stops serving {domains}, and its access log is deleted"));
            }
            if site.options.features.has_directives {
                let fate = if plan.args.delete_data { "deleted" } else { "kept for its next site" };
                effects.push(format!("the directives of {name} are {fate}"));
            }
        }
        effects.extend(self.change.caddy_effects());

        for edit in self.edits(plan) {
            let name = edit.host.name();
            for (file, before) in &edit.host.facts.files.0 {
                match edit.after.0.get(file) {
                    None => effects.push(format!("{name}: {file} is deleted")),
                    Some(after) if after != before && !provision::files::is_generated(file) => {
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
        self.change.begin(&self.session).await?;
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
        let hosts: Vec<_> = self.edits(plan).iter().map(|edit| edit.host.name()).collect();
        for host in hosts {
            let mut declared = declared_on(&host, plan, &plan.status);
            // The user may have edited the files without a reload.
            let reloads = !declared.is_empty();
            declared.retain(|service| !leaving.contains(service));
            if !declared.is_empty() {
                self.session.progress(&format!("{host}: draining {}", join(&declared)));
                hosts::drain(context, &declared, by, &host).await?;
                let draining = |status: &_| hosts::pending(status, &host, &declared, Goal::Out);
                wait::until(context, host.as_str(), timeout, draining).await?;
            }
            self.change.write_host(&self.session, &host, reloads)?;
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

        self.change.finish(&mut self.session).await
    }

    pub(super) async fn verify_other_sites(&self) -> Result<(), Failure> {
        self.change.verify(&self.session).await.map(drop).map_err(|failure| {
            let text = format!("the removal is complete, but: {}", failure.text);
            let next = "repair that site: `deployinator setup`, which names the next step";
            Failure::failed(text, next)
        })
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
        for edit in self.edits(plan) {
            let name = edit.host.name();
            for account in unused_accounts(edit, plan) {
                // A partner's account may own what any earlier removal has kept.
                let is_partners = !plan.has_service(account);
                let earlier =
                    plan.status.removals.iter().filter(|it| !plan.has_service(&it.service));
                let mut removals =
                    kept.iter().chain(earlier.filter(|it| is_partners && !it.kept.is_empty()));
                let has_files = removals.any(|removal| {
                    removal.host == name.as_str() && (is_partners || removal.service == account)
                });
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

fn declared_on(host: &HostId, plan: &Plan<'_>, status: &StatusResponse) -> Vec<ServiceName> {
    let declared = plan.declarations(status).filter(|(_, it)| it.host == host.as_str());
    declared.map(|(service, _)| service.clone()).collect()
}

/// The accounts that `setup` has given to the services, and that no other service uses.
fn unused_accounts<'a>(edit: &'a Edit, plan: &'a Plan<'_>) -> impl Iterator<Item = &'a str> {
    let is_used = move |account: &str| {
        let mut names =
            edit.settings.services.values().flat_map(|it| [&it.programs.user, &it.programs.group]);
        names.any(|name| name.as_deref() == Some(account))
    };
    let own = edit.host.facts.own_accounts.iter().map(String::as_str);
    let was_given = move |account: &str| {
        plan.has_service(account)
            || plan
                .args
                .services
                .iter()
                .any(|name| edit.host.facts.derived_account(name) == Some(account.into()))
    };
    own.filter(move |account| was_given(account) && !is_used(account))
}
