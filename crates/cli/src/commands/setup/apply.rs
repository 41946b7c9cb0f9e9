//! Carries out the plan of each host.

use api::{Operation, v1::GrantSecretsRequest};
use atomicfile::{PRIVATE, PUBLIC};
use model::{
    ServiceName,
    fleet::{LEVEL_4, Operator},
};

use super::plan::{HostPlan, Refresh};
use crate::{
    commands::{
        Context, operator_name,
        shared::provision::{
            Session,
            certificates::NewKey,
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

/// Grants secrets to the `named` hosts: those of all its services to a new host, and otherwise those of the `added`
/// ones. An existing host could have declared any other service by itself.
pub(super) async fn grant_secrets(
    session: &mut Session<'_>,
    named: &[&HostPlan],
    added: &[ServiceName],
) -> Result<(), Failure> {
    let Context { client, printer, .. } = &mut *session.context;
    if client.status(None).await?.fleet_level < LEVEL_4 {
        return Ok(());
    }
    let services = client.secrets(None).await?.services;
    for service in &services {
        let Ok(name) = service.service.parse::<ServiceName>() else { continue };
        let own = named.iter().filter(|plan| plan.host.is_new() || added.contains(&name));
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
