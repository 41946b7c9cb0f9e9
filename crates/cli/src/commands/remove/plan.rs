//! Checks a removal against the fleet's state, and describes its effects.

use std::collections::BTreeSet;

use api::v1::{HostStatus, ServiceSecrets, ServiceStatus, StatusResponse};
use model::{
    Role, ServiceName,
    advice::RemoveHost,
    fleet::{Rejection, since},
    orphan_notice,
};
use provision::join;

use crate::{
    args::Remove,
    commands::{
        Context, check_quorum,
        shared::{application, fleet_level},
    },
    failure::Failure,
};

pub(super) struct Plan<'a> {
    pub(super) args: &'a Remove,
    pub(super) status: StatusResponse,
    /// The effects, for the confirmation and the dry run.
    pub(super) effects: Vec<String>,
}

impl<'a> Plan<'a> {
    pub(super) async fn make(context: &Context, args: &'a Remove) -> Result<Self, Failure> {
        if args.services.iter().any(ServiceName::is_system) {
            return Err(Failure::usage("@system cannot be removed", "name only services"));
        }
        let status = context.client.status(None).await?;
        check_quorum(&status, "remove")?;
        fleet_level::check_at_least(since::REMOVALS, &status, "remove")?;
        application::check_owner(&status, &args.services)?;
        let mut plan = Self { args, status, effects: Vec::new() };
        plan.check_role(context).await?;
        plan.check_hosts(context).await?;
        let secrets = context.client.secrets(None).await?.services;
        let mut effects = Vec::new();
        for name in &args.services {
            if let Some(service) = plan.status.service(name.as_str()) {
                plan.check_idle(name, service)?;
                effects.extend(plan.effects_of(name, service));
            } else if let Err(unknown) = context.client.status(Some(name)).await {
                // The fleet normally remembers a removed service. If the Raft log was lost, the
                // only trace of the service is a host's notice about its leftovers.
                if !plan.has_notice(&plan.status, name) {
                    let next = Some("list the services: `deployinator status`".to_owned());
                    return Err(Failure { next, ..unknown.into() });
                }
                effects.push(format!(
                    "the fleet has no record of {name}, so this may delete the last copy of its secrets"
                ));
            }
            let secrets = secrets.iter().find(|it| it.service == name.as_str());
            effects.extend(secrets.and_then(|secrets| plan.lost_secrets(secrets)));
        }
        effects.push(
            "remaining processes are stopped; releases, logs, secrets and writable folders are deleted"
                .into(),
        );
        effects.push(match args.delete_data {
            true => format!(
                "the persistent folders in {} are deleted permanently, unless another service uses them",
                join(args.services.iter().map(|name| format!("data/{name}")))
            ),
            false => "persistent folders are kept".into(),
        });
        plan.effects = effects;
        Ok(plan)
    }

    /// Describes the removal for messages, such as "blog from h1".
    pub(super) fn subject(&self) -> String {
        let hosts = &self.args.filter.hosts;
        let scope = if hosts.is_empty() { "the fleet".to_owned() } else { join(hosts) };
        format!("{} from {scope}", join(&self.args.services))
    }

    pub(super) fn has_host(&self, host: &str) -> bool {
        let hosts = &self.args.filter.hosts;
        hosts.is_empty() || hosts.iter().any(|it| it.as_str() == host)
    }

    pub(super) fn has_service(&self, service: &str) -> bool {
        self.args.services.iter().any(|it| it.as_str() == service)
    }

    /// Whether a selected host reports leftovers of the service.
    pub(super) fn has_notice(&self, status: &StatusResponse, service: &ServiceName) -> bool {
        let notices = status
            .notices
            .iter()
            .filter(|notice| orphan_notice::service(&notice.text) == Some(service.as_str()));
        notices.flat_map(|notice| &notice.hosts).any(|host| self.has_host(host))
    }

    /// Whether no host will be left for the service.
    pub(super) fn leaves_fleet(&self, service: &ServiceName) -> bool {
        let service = self.status.service(service.as_str());
        service.is_none_or(|service| service.hosts.iter().all(|it| self.has_host(&it.host)))
    }

    /// The selected hosts that still declare one of the services.
    pub(super) fn declarations<'s>(
        &'s self,
        status: &'s StatusResponse,
    ) -> impl Iterator<Item = (&'s ServiceName, &'s HostStatus)> {
        self.args.services.iter().flat_map(move |name| {
            let hosts =
                status.service(name.as_str()).into_iter().flat_map(|service| &service.hosts);
            hosts.filter(move |it| self.has_host(&it.host)).map(move |host| (name, host))
        })
    }

    /// Fails if a selected host still declares a service. Used if this machine does not manage the
    /// hosts' files.
    pub(super) fn check_undeclared(&self) -> Result<(), Failure> {
        let Some((service, first)) = self.declarations(&self.status).next() else { return Ok(()) };
        let hosts = self.declarations(&self.status).filter(|(name, _)| *name == service);
        let text = format!(
            "{service} is still in the configuration of {}, which this machine does not manage",
            join(hosts.map(|(_, it)| &it.host))
        );
        let stop = match self.leaves_fleet(service) {
            true => format!("`deployinator stop {service} --reason WHY --wait`"),
            false => {
                format!("`deployinator hosts drain {} --service {service} --wait`", first.host)
            }
        };
        let next = format!(
            "run {stop}, delete the service from the hosts' files or your NixOS or Terraform \
             configuration, reload the agents, and repeat this command. If setup made the fleet, run it on that machine instead"
        );
        Err(Failure::rejected(text, &next))
    }

    /// Checks early that the caller is an admin. The fleet would check that only after the services
    /// have stopped.
    async fn check_role(&self, context: &Context) -> Result<(), Failure> {
        let me = context.client.who_am_i().await?;
        let covers =
            |name: &ServiceName| me.services.is_empty() || me.services.contains(&name.to_string());
        if me.role == Role::Admin.as_str() && self.args.services.iter().all(covers) {
            return Ok(());
        }
        let text = format!("the role admin is required to remove {}", join(&self.args.services));
        Err(Failure::rejected(text, "ask an admin; `deployinator whoami` shows your role"))
    }

    async fn check_hosts(&self, context: &Context) -> Result<(), Failure> {
        let known = context.client.cluster().await?.hosts;
        let mut named = self.args.filter.hosts.iter();
        if let Some(unknown) = named.find(|name| known.iter().all(|it| it.host != name.as_str())) {
            let text = format!("host {unknown} is not in the fleet");
            return Err(Failure::rejected(text, "list the hosts: `deployinator hosts list`"));
        }
        let silent = self.declarations(&self.status).find(|(_, host)| host.silent_ms.is_some());
        let Some((service, HostStatus { host, .. })) = silent else { return Ok(()) };
        let next = format!("start its agent; if it {}", RemoveHost(host).when_gone());
        Err(Failure::rejected(format!("{host} is unreachable, and may still run {service}"), &next))
    }

    fn check_idle(&self, name: &ServiceName, service: &ServiceStatus) -> Result<(), Failure> {
        let stays = |partner: &String| {
            let mut hosts = self.status.service(partner).into_iter().flat_map(|it| &it.hosts);
            hosts.any(|it| !self.has_service(partner) || !self.has_host(&it.host))
        };
        let has_pending_contract = service.database.as_ref().is_some_and(|database| {
            database.contract.as_ref().is_some_and(|it| it.service == name.as_str())
                && database.partners.iter().any(stays)
        });
        let (text, next) = match (&service.active, &service.migration_lock) {
            (Some(active), _) => (
                format!("{name} cannot be removed during its rollout r{}", active.id),
                format!(
                    "wait for it: `deployinator watch {name}`; or roll it back: `deployinator abort {name}`"
                ),
            ),
            (None, Some(lock)) => (
                format!(
                    "{name} cannot be removed while {} runs on {}",
                    api::format::program(lock.program_name()),
                    lock.host
                ),
                format!("wait until it has ended: `deployinator status {name}`"),
            ),
            (None, None) if has_pending_contract && self.leaves_fleet(name) => (
                Rejection::RemovalBeforeContract { service: name.clone() }.to_string(),
                format!(
                    "keep {name} on a host until that has run; see `deployinator schema show {name}`"
                ),
            ),
            (None, None) => match service.job_locks().find(|(_, lock)| self.has_host(&lock.host)) {
                Some((job, lock)) => (
                    format!("{name} cannot be removed while its job {job} runs on {}", lock.host),
                    format!("wait until {}", service.job_ends_when(job, lock)),
                ),
                None => return Ok(()),
            },
        };
        Err(Failure::rejected(text, &next))
    }

    fn effects_of(&self, name: &ServiceName, service: &ServiceStatus) -> Vec<String> {
        let mut effects = Vec::new();
        let remaining: Vec<&HostStatus> =
            service.hosts.iter().filter(|it| !self.has_host(&it.host)).collect();
        if remaining.is_empty() {
            effects.push(format!(
                "{name} leaves the fleet, which keeps only its history, policy, quarantines, floor and migration records"
            ));
        } else {
            effects.push(format!("{name} stays on {}", join(remaining.iter().map(|it| &it.host))));
            if remaining.iter().all(|it| it.stands_by) {
                effects.push(format!("none of those hosts has its data, so {name} will be down"));
            } else if service.completed.is_some()
                && remaining.iter().all(|it| it.current != service.completed)
            {
                effects.push(
                    "none of those hosts runs its current release yet, so you may have to push it again"
                        .into(),
                );
            }
        }
        if let Some(database) = &service.database
            && !database.backups.is_empty()
            && !(remaining.is_empty() && database.partners.is_empty())
        {
            effects.push(
                "migrations get no backup afterwards, unless a remaining host has before_migrate"
                    .into(),
            );
        }
        if self.args.delete_data && !service.migrations.is_empty() {
            effects.push(format!(
                "if you add {name} again, only a changed release runs its migration again"
            ));
        }
        effects
    }

    fn lost_secrets(&self, secrets: &ServiceSecrets) -> Option<String> {
        let has_copy =
            secrets.hosts.iter().any(|it| it.complete && !it.silent && !self.has_host(&it.host));
        let names: BTreeSet<&String> = secrets.secrets.iter().map(|secret| &secret.name).collect();
        (!has_copy && !names.is_empty()).then(|| {
            format!(
                "this deletes the last copy of the secrets of {}: {}",
                secrets.service,
                join(names)
            )
        })
    }
}
