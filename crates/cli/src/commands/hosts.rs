//! `hosts`: lists, drains, admits and includes hosts. Its other commands have their own modules.

mod configure;
mod overrides;
mod requests;
mod uninstall;
mod upgrade;

use api::{
    ClientError, Operation,
    v1::{DrainServicesRequest, HostRequest, StatusResponse},
};
use model::{HostId, Revision, Role, ServiceName, fleet::Operator};

use super::{
    Context,
    shared::{
        lookup,
        wait::{self, Goal, Pending},
    },
    stale_exit_code,
};
use crate::{
    args::{HostInclude, HostMaintenance, Hosts},
    failure::Failure,
    render::Done,
};

pub(super) async fn run(context: &mut Context, args: Hosts) -> Result<u8, Failure> {
    let named = match &args {
        Hosts::Drain(args) | Hosts::Admit(args) => args.service.as_slice(),
        Hosts::Exclude(args) => args.service.as_slice(),
        Hosts::Include(args) => args.service.as_slice(),
        _ => &[],
    };
    super::shared::application::check_named(&context.client, named).await?;
    match args {
        Hosts::List => list_all(context).await,
        Hosts::Drain(args) => drain_or_admit(context, args, Goal::Out).await,
        Hosts::Admit(args) => drain_or_admit(context, args, Goal::In).await,
        Hosts::Exclude(args) => overrides::exclude(context, args).await,
        Hosts::Include(args) => include(context, args).await,
        Hosts::Remove(args) => overrides::remove(context, args).await,
        Hosts::Configure(args) => configure::run(context, &args).await,
        Hosts::Requests(args) => requests::run(context, &args).await,
        Hosts::Upgrade(args) => upgrade::run(context, &args).await,
        Hosts::Uninstall(args) => uninstall::run(context, &args).await,
    }
}

async fn list_all(context: &mut Context) -> Result<u8, Failure> {
    let cluster = context.client.cluster().await?;
    let status = context.client.status(None).await?;
    context.printer.hosts(&cluster, &status);
    Ok(stale_exit_code(cluster.stale || status.stale))
}

async fn include(context: &mut Context, args: HostInclude) -> Result<u8, Failure> {
    let HostInclude { host, service, by } = args;
    let (services, _) = services_and_system(context, &host, service).await?;
    let revision =
        for_each_service(context, &services, &super::operator(by), &host, Operation::IncludeHost)
            .await?;
    let text = format!(
        "{host} is included in {} again, and counts toward max_unavailable",
        join_names(&services)
    );
    let next = "follow it as it catches up: `deployinator status`".to_owned();
    let done = Done::for_services("hosts include", services, revision).line(text).next(next);
    context.printer.done(&Done { host: Some(host), ..done });
    Ok(0)
}

async fn drain_or_admit(
    context: &mut Context,
    args: HostMaintenance,
    goal: Goal,
) -> Result<u8, Failure> {
    let HostMaintenance { host, service, wait, by } = args;
    let scope = service_option(service.as_ref());
    let (services, _) = services(context, &host, service).await?;
    let by = super::operator(by);
    let service_names = join_names(&services);
    let mut done = match goal {
        Goal::Out => {
            let revision = drain(context, &services, &by, &host).await?;
            let done = Done::for_services("hosts drain", services.clone(), revision);
            let done = done.line(format!(
                "draining {host} ({service_names}) as soon as its turn comes; it stays out of service"
            ));
            let next = format!("return it to service: `deployinator hosts admit {host}{scope}`");
            done.next(next)
        }
        Goal::In => {
            let revision =
                for_each_service(context, &services, &by, &host, Operation::AdmitHost).await?;
            let done = Done::for_services("hosts admit", services.clone(), revision);
            let done =
                done.line(format!("{host} is starting {service_names} and returning to service"));
            done.next("check its progress: `deployinator status`".to_owned())
        }
    };
    // With `--wait`, the polling below reads the status.
    let current_status = if wait.wait { None } else { context.client.status(None).await.ok() };
    let may_migrate = current_status
        .as_ref()
        .is_none_or(|status| status.stale || !migrating(status, &host, &services).is_empty());
    let current_status = current_status.unwrap_or_default();
    for service in services.iter().filter_map(|name| current_status.service(name.as_str())) {
        let name = &service.service;
        if goal == Goal::In && service.stopped.is_some() {
            done =
                done.line(format!("{name} is stopped; to start it: `deployinator start {name}`"));
        }
        if goal == Goal::In && service.host(host.as_str()).is_some_and(|it| it.stands_by) {
            done = done.line(format!("{host} stands by, so {name} starts only with its data"));
        }
    }
    context.printer.done(&Done { host: Some(host.clone()), ..done });
    if wait.wait {
        wait::until(context, host.as_str(), wait.timeout, |status| {
            pending(status, &host, &services, goal)
        })
        .await?;
        context.printer.reached(
            Some(&host),
            &services,
            if goal == Goal::Out { "parked" } else { "in service" },
        );
    } else if goal == Goal::Out && may_migrate {
        // Wait even without `--wait`: the caller may power the host off next, which would interrupt
        // the migration.
        wait::until(context, host.as_str(), None, |status| Ok(migrating(status, &host, &services)))
            .await?;
    }
    Ok(0)
}

/// The user's `--service` option, to repeat in a suggested command. Without it, that command would
/// affect other services, or be refused if the caller's role is limited to this service.
fn service_option(service: Option<&ServiceName>) -> String {
    service.map(|service| format!(" --service {service}")).unwrap_or_default()
}

/// Drains all services in one request, so that they acquire their slots together.
pub(super) async fn drain(
    context: &Context,
    services: &[ServiceName],
    by: &Operator,
    host: &HostId,
) -> Result<Revision, Failure> {
    if services.len() > 1 {
        let names = services.iter().map(ToString::to_string).collect();
        let request = DrainServicesRequest {
            services: names,
            by: Some(by.clone().into()),
            host: host.to_string(),
        };
        match context.client.operate(Operation::DrainServices(request)).await {
            // Fall back to one request per service, for older fleets and for roles limited to some
            // services.
            Err(ClientError::Refused { .. }) => (),
            answer => return Ok(answer?),
        }
    }
    for_each_service(context, services, by, host, Operation::DrainHost).await
}

fn migrating(status: &StatusResponse, host: &HostId, services: &[ServiceName]) -> Vec<Pending> {
    let services = services.iter().filter_map(|name| status.service(name.as_str()));
    let migrating = services.filter(|service| wait::migrates(service, host.as_str()));
    migrating
        .filter_map(|service| Goal::Out.pending(service, service.host(host.as_str())?))
        .collect()
}

pub(super) fn pending(
    status: &StatusResponse,
    host: &HostId,
    services: &[ServiceName],
    goal: Goal,
) -> Result<Vec<Pending>, Failure> {
    let mut pending = Vec::new();
    for name in services {
        let service = status.service(name.as_str());
        let Some((service, host_status)) =
            service.and_then(|it| Some((it, it.host(host.as_str())?)))
        else {
            let text = format!("wait for {host}: it does not declare {name}");
            return Err(Failure::failed(text, "list the hosts: `deployinator hosts list`"));
        };
        if host_status.parked.is_some() != (goal == Goal::Out) {
            return Err(wait::reversed_error(host.as_str(), name.as_str()));
        }
        if goal == Goal::In && service.stopped.is_some() {
            let text = format!("wait for {host}: it is admitted, but {name} is stopped");
            return Err(Failure::failed(text, &format!("start it: `deployinator start {name}`")));
        }
        if goal == Goal::In && service.hosts.iter().all(|it| it.stands_by) {
            let text =
                format!("wait for {host}: it is admitted, but no host has the data of {name}");
            return Err(Failure::failed(text, &format!("see why: `deployinator status {name}`")));
        }
        pending.extend(goal.pending(service, host_status));
    }
    Ok(pending)
}

/// Returns the selected services on a host, and a status line for each.
pub(super) async fn services(
    context: &Context,
    host: &HostId,
    only: Option<ServiceName>,
) -> Result<(Vec<ServiceName>, Vec<String>), Failure> {
    let status = context.client.status(only.as_ref()).await?;
    declared_services(&status, host, only.as_ref(), only.is_some())
}

/// Like [`services`], and includes `@system` if the caller may operate it.
async fn services_and_system(
    context: &Context,
    host: &HostId,
    only: Option<ServiceName>,
) -> Result<(Vec<ServiceName>, Vec<String>), Failure> {
    let status = context.client.status(only.as_ref()).await?;
    let mut with_system =
        status.system.as_ref().is_some_and(|system| system.host(host.as_str()).is_some());
    if with_system && only.is_none() {
        let me = context.client.who_am_i().await?;
        let is_admin = me.services.is_empty() && me.role == Role::Admin.as_str();
        with_system = is_admin || me.services.iter().any(|name| name == api::SYSTEM);
        if !with_system {
            crate::render::warn(&format!(
                "@system is unchanged on {host}: your role does not cover it"
            ));
        }
    }
    declared_services(&status, host, only.as_ref(), with_system)
}

fn declared_services(
    status: &StatusResponse,
    host: &HostId,
    only: Option<&ServiceName>,
    with_system: bool,
) -> Result<(Vec<ServiceName>, Vec<String>), Failure> {
    let mut services = Vec::new();
    let mut summaries = Vec::new();
    for service in status.with_system().filter(|service| with_system || !service.is_system()) {
        let Some(host_status) = service.host(host.as_str()) else { continue };
        services.push(service.service.parse().map_err(|error| lookup::invalid_id(&error))?);
        summaries.push(crate::render::host_summary(service, host_status));
    }
    if services.is_empty() {
        let wanted = only.map_or_else(|| "any service".to_owned(), |service| service.to_string());
        return Err(Failure::rejected(
            format!("host {host} is not in the fleet, or does not declare {wanted}"),
            &format!(
                "list the hosts: `deployinator hosts list`. A host that was removed as lost returns only with `deployinator recover USER@{host}`"
            ),
        ));
    }
    Ok((services, summaries))
}

/// Sends the operation for each service in turn. An error lists the services that had already
/// succeeded.
pub(super) async fn for_each_service(
    context: &Context,
    services: &[ServiceName],
    by: &Operator,
    host: &HostId,
    operation: impl Fn(HostRequest) -> Operation,
) -> Result<Revision, Failure> {
    let mut last = Revision(0);
    for (at, service) in services.iter().enumerate() {
        let service = service.to_string();
        let by = Some(by.clone().into());
        let request = operation(HostRequest { service, by, host: host.to_string() });
        match context.client.operate(request).await {
            Ok(revision) => last = revision,
            Err(error) if at == 0 => return Err(error.into()),
            Err(error) => {
                let mut failure = Failure::from(error);
                failure.text =
                    format!("{} (already done for {})", failure.text, join_names(&services[..at]));
                return Err(failure);
            }
        }
    }
    Ok(last)
}

pub(super) fn join_names(services: &[ServiceName]) -> String {
    services.iter().map(ServiceName::as_str).collect::<Vec<_>>().join(", ")
}
