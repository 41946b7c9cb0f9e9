//! Grants secrets to hosts, and revokes them.

use api::{Exit, Operation, v1};
use model::{HostId, Revision, ServiceName, secrets::list};
use provision::local::LocalState;

use super::{describe, services};
use crate::{
    args::SecretsGrant,
    commands::{
        Context, operator,
        shared::{confirm, connection, secrets::to_rotate, session},
    },
    failure::Failure,
    render::{self, Done},
};

/// If the service does not use secrets yet, grants them to its current hosts. Returns its secret
/// names and grants.
pub(super) async fn grant_first_hosts(
    context: &mut Context,
    service: &ServiceName,
    by: Option<v1::Operator>,
) -> Result<v1::ServiceSecrets, Failure> {
    let secrets = describe(context, service).await?;
    let hosts: Vec<String> = secrets
        .hosts
        .iter()
        .filter(|it| !it.granted && !it.excluded)
        .map(|it| it.host.clone())
        .collect();
    if hosts.is_empty() {
        return Ok(secrets);
    }
    if secrets.in_use {
        render::warn(&format!(
            "{} may not have the secrets of {service}, which blocks its rollouts. If you trust a host: `deployinator secrets grant {} --service {service}`",
            list(&hosts),
            hosts[0]
        ));
        return Ok(secrets);
    }
    let request = v1::GrantSecretsRequest {
        service: service.to_string(),
        by,
        hosts: hosts.clone(),
        ..Default::default()
    };
    context.client.operate(Operation::GrantSecrets(request)).await?;
    context.printer.notice(&format!(
        "these hosts may now have the secrets of {service}: {}",
        hosts.join(", ")
    ));
    describe(context, service).await
}

/// Before a service's first secret in a fleet whose hosts get replaced, asks whether future hosts
/// may have its secrets. In a script it warns instead.
pub(super) async fn offer_future_hosts(
    context: &mut Context,
    services: &[ServiceName],
    by: Option<v1::Operator>,
) -> Result<(), Failure> {
    let mut without_secrets = Vec::new();
    for service in services {
        let secrets = describe(context, service).await?;
        if secrets.secrets.is_empty() && !secrets.future_hosts {
            without_secrets.push(service.as_str());
        }
    }
    if without_secrets.is_empty() || !context.client.status(None).await?.dynamic_inventory {
        return Ok(());
    }
    let names = list(&without_secrets);
    let command = format!(
        "deployinator secrets grant --future-hosts --service {}",
        without_secrets.join(" --service ")
    );
    render::warn(&format!(
        "hosts that join later, as in Auto Scaling, get no secrets of {names} and cannot serve. Once all hosts are replaced, the \
         values are lost. If you trust every host of the fleet, now and later: `{command}`"
    ));
    if !confirm::has_terminal() || confirm::is_unattended() {
        return Ok(());
    }
    if !confirm::ask("type yes to do that now, or no to go on without") {
        render::warn("the answer was not yes, so future hosts get no secrets");
        return Ok(());
    }
    for service in without_secrets {
        let request = v1::GrantSecretsRequest {
            service: service.to_owned(),
            by: by.clone(),
            future_hosts: true,
            ..Default::default()
        };
        context.client.operate(Operation::GrantSecrets(request)).await?;
    }
    context.printer.notice(&format!("all future hosts may have the secrets of {names}"));
    Ok(())
}

pub(super) async fn change(
    context: &mut Context,
    args: SecretsGrant,
    revoke: bool,
) -> Result<u8, Failure> {
    let SecretsGrant { hosts, future_hosts, target } = args;
    let names = services(context, target.of, true).await?;
    let by = operator(target.by);
    let mut secrets = Vec::new();
    for name in &names {
        secrets.push(describe(context, name).await?);
    }
    let runs = |service: &v1::ServiceSecrets, host: &HostId| {
        service.hosts.iter().any(|it| it.host == host.as_str())
    };
    if let Some(host) = hosts.iter().find(|host| !secrets.iter().any(|service| runs(service, host)))
    {
        let text = format!("{host} is not a host of {}", list(&names));
        return Err(Failure::rejected(text, "list the hosts: `deployinator hosts list`"));
    }
    let mut lines = Vec::new();
    let mut revision = Revision::default();
    for service in &secrets {
        let service_hosts: Vec<String> =
            hosts.iter().filter(|host| runs(service, host)).map(ToString::to_string).collect();
        if service_hosts.is_empty() && !future_hosts {
            continue;
        }
        let grantees = list(
            service_hosts
                .iter()
                .map(String::as_str)
                .chain(future_hosts.then_some("all future hosts")),
        );
        let request = v1::GrantSecretsRequest {
            service: service.service.clone(),
            by: Some(by.clone().into()),
            hosts: service_hosts,
            future_hosts,
            revoke,
        };
        revision = context.client.operate(Operation::GrantSecrets(request)).await?;
        lines.push(format!(
            "{grantees} may {} the secrets of {}",
            if revoke { "no longer get" } else { "have" },
            service.service
        ));
    }
    if revoke {
        // An interrupted `setup` must not make these grants later.
        if session::folder_of(&context.options).is_some()
            && let Ok(mut setup) = LocalState::open(
                connection::saved_fleets()?,
                context.options.fleet.as_deref(),
                false,
            )
        {
            setup
                .record
                .pending_grants
                .retain(|(host, service)| !hosts.contains(host) || !names.contains(service));
            setup.save()?;
        }
        lines.extend(hosts.iter().flat_map(|host| to_rotate(&secrets, host)));
        lines.extend(hosts.first().map(|_| {
            "rollouts wait for a host without a grant, until you exclude or remove it".into()
        }));
    } else if future_hosts {
        lines.push("any host of the fleet can now get them by declaring the service".into());
    }
    let done = Done::for_services(
        if revoke { "secrets revoke" } else { "secrets grant" },
        names,
        revision,
    );
    context.printer.done(&lines.into_iter().fold(done, Done::line));
    Ok(Exit::Done.code())
}
