//! Carries out the plan of each host.

use std::time::Duration;

use api::{
    Operation,
    v1::{AfterCanary, GrantSecretsRequest, ServiceStatus, SetPolicyRequest},
};
use atomicfile::{PRIVATE, PUBLIC};
use model::{
    ServiceName,
    fleet::{LEVEL_4, LEVEL_5, Operator},
};

use super::plan::{HostPlan, Refresh};
use crate::{
    args::Setup,
    commands::{
        Context, operator_name,
        shared::provision::{
            Session,
            certificates::NewKey,
            cluster,
            facts::Host,
            files::{CONFIG_DIR, UNIT_DIR},
            ssh::Requests,
        },
    },
    failure::Failure,
    render::warn,
};

pub(super) fn install_runc(session: &mut Session<'_>, host: &Host) -> Result<(), Failure> {
    session.progress(&format!("{}: installing runc from its distribution", host.name()));
    let installed = session.ssh.run(&host.ssh, "install runc", &Requests::single("install-packages", "runc"));
    installed.map(drop).map_err(|failure| {
        let next = "install runc there yourself, or omit `--install` if you deploy no container images";
        Failure { next: failure.next.or_else(|| Some(next.to_owned())), ..failure }
    })
}

/// Installs everything, but starts nothing.
pub(super) fn install(session: &Session<'_>, plan: &HostPlan) -> Result<(), Failure> {
    let (host, tls) = (&plan.host, format!("{CONFIG_DIR}/tls"));
    let mut programs = Requests::default();
    if host.needs_programs() {
        programs.push("install-programs", "");
    }
    let (new_key, ca);
    let mut requests = if host.is_new() {
        new_key = NewKey::create(session, host, (&tls, plan.settings.agent.advertise.ip()), programs)?;
        new_key.record(&session.local, &host.name())?;
        ca = session.local.authority()?;
        let mut requests = Requests::default();
        requests.push_file("write", &format!("{tls}/ca.crt"), PRIVATE, ca.certificate().as_bytes());
        new_key.install(&mut requests);
        requests
    } else {
        programs
    };
    for account in &plan.accounts {
        requests.push("add-account", account);
    }
    match plan.refresh {
        Some(Refresh::Reload) => requests.push("schedule", "reload"),
        Some(Refresh::Restart) => requests.push("schedule", "restart"),
        None => (),
    }
    for (name, text) in &plan.units {
        requests.push_file("write", &format!("{UNIT_DIR}/{name}"), PUBLIC, text.as_bytes());
    }
    for (name, text) in &plan.files {
        // A service's `environment` may contain secrets.
        requests.push_file("write", &format!("{CONFIG_DIR}/{name}"), PRIVATE, text.as_bytes());
    }
    for name in &plan.removed {
        requests.push("remove", &format!("{CONFIG_DIR}/{name}"));
    }
    requests.push("check", "");
    let report = session.ssh.run(&host.ssh, "install", &requests)?;
    report.all("warning").for_each(|warning| warn(&format!("{}: {warning}", host.name())));
    Ok(())
}

/// Starts, reloads or restarts the agent, as needed. Waits for a restarted cluster member to rejoin.
pub(super) fn activate(session: &Session<'_>, HostPlan { host, .. }: &HostPlan) -> Result<(), Failure> {
    let requests = Requests::single("activate", &session.rejoin_socket(host));
    let report = session.ssh.run(&host.ssh, "start the agent", &requests)?;
    report.all("warning").for_each(|warning| warn(&format!("{}: {warning}", host.name())));
    Ok(())
}

/// Records the services that this run adds to the named hosts. Once their files are written, a resumed run could not
/// tell those from a service whose grant was revoked, or that a host has declared by itself.
pub(super) fn record_grants(
    session: &mut Session<'_>,
    plans: &[HostPlan],
    args: &Setup,
) -> Result<(), Failure> {
    for HostPlan { host, settings, .. } in plans.iter().filter(|plan| args.hosts.contains(&plan.host.ssh)) {
        let known = host.facts.files.services();
        let is_added = |name: &&ServiceName| {
            host.is_new() || (args.service.contains(name) && !known.contains(name.as_str()))
        };
        let added = settings.services.keys().filter(is_added).map(|name| (host.name(), name.clone()));
        session.local.record.pending_grants.extend(added);
    }
    session.local.save()
}

/// Makes the recorded grants of these hosts.
pub(super) async fn grant_secrets(session: &mut Session<'_>, plans: &[HostPlan]) -> Result<(), Failure> {
    let pending = &session.local.record.pending_grants;
    let Context { client, printer, .. } = &mut *session.context;
    if client.status(None).await?.fleet_level < LEVEL_4 {
        return Ok(());
    }
    let services = client.secrets(None).await?.services;
    for service in &services {
        let Ok(name) = service.service.parse::<ServiceName>() else { continue };
        let own = plans.iter().filter(|plan| pending.contains(&(plan.host.name(), name.clone())));
        let mut hosts: Vec<String> = own.map(|plan| plan.host.name().to_string()).collect();
        hosts.retain(|host| service.hosts.iter().any(|it| it.host == *host && !it.granted));
        if hosts.is_empty() {
            continue;
        }
        if service.in_use {
            printer.progress(&format!("{}: granting the secrets of {name}", hosts.join(", ")));
            let by = Some(Operator::new(operator_name(None), "setup").into());
            let request = GrantSecretsRequest { service: name.to_string(), by, hosts, ..Default::default() };
            client.operate(Operation::GrantSecrets(request)).await?;
        } else if services.iter().any(|other| !other.secrets.is_empty()) {
            warn(&format!(
                "{name} has no secrets, unlike other services. If it needs some: `deployinator secrets import FILE --service {name}`"
            ));
        }
    }
    Ok(())
}

/// Adds `after_canary = "together"` to the policies of the recorded services.
pub(super) async fn set_policies(session: &mut Session<'_>, timeout: Duration) -> Result<(), Failure> {
    while let Some(service) = session.local.record.pending_policies.pop() {
        // A new cluster raises its level just after it has formed.
        let goal = ("the fleet is not at level 5", "upgrade all agents; then run the same command again");
        let status = cluster::poll(session, goal, timeout, async |client| {
            let status =
                client.clone().verbatim().status(None).await.map_err(|error| Failure::from(error).text)?;
            if status.fleet_level >= LEVEL_5 {
                Ok(status)
            } else {
                Err(format!("it is at level {}", status.fleet_level))
            }
        })
        .await?;
        let policy = status.service(service.as_str()).map(ServiceStatus::effective_policy);
        if let Some(mut policy) = policy.filter(|it| it.after_canary() != AfterCanary::Together) {
            session.progress(&format!("{service}: adding after_canary = \"together\" to its policy"));
            policy.set_after_canary(AfterCanary::Together);
            let by = Some(Operator::new(operator_name(None), "setup").into());
            let request = SetPolicyRequest { service: service.to_string(), by, policy: Some(policy) };
            session.context.client.operate(Operation::SetPolicy(request)).await?;
        }
        session.local.save()?;
    }
    Ok(())
}
