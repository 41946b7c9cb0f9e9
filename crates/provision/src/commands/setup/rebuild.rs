//! `setup --rebuild`: recreates a fleet that has lost all of its hosts, with the same name and CA.

mod backup;
mod restored;

use std::collections::BTreeSet;

use api::{ClientError, Failure, v1};
use model::fleet::since;

pub(crate) use self::{backup::Backup, restored::Restored};
use super::Summary;
use crate::{
    Session, apply::certificates, inspect::facts::Host, join, local::CERTIFICATE_DAYS,
    options::Setup, session::cluster,
};

/// Checks that nothing of the fleet is left, and asks the user. The rest of the run then treats the
/// fleet as not formed.
pub(super) async fn begin(session: &mut Session, args: &Setup) -> Result<Option<Backup>, Failure> {
    let local = &session.local;
    let name = local.certified_name()?;
    let backup = args.from.as_deref().map(|file| Backup::read(file, &name)).transpose()?;
    let new = session.inspect(&args.hosts[0], None)?;
    let ca = local.ca_certificate()?;
    if new.is_foreign(ca.as_deref()) {
        return Err(new.foreign_refusal(&local.fleet, "name a newly installed host"));
    }
    let others = local.record.hosts.iter().filter(|it| it.ssh != new.ssh);
    let mut others: Vec<Host> =
        others.filter_map(|it| session.inspect(&it.ssh, None).ok()).collect();
    others.retain(|host| !host.is_foreign(ca.as_deref()));
    let is_resumed = local.record.rebuild.is_some();
    check_gone(&new, &others, agent_responds(session).await, is_resumed)?;

    let admin = local.own_admin();
    if !is_resumed {
        // The record also has the hosts that a colleague has added.
        let recorded = args.restored.iter().flat_map(|restored| &restored.former.hosts);
        let mut old_hosts = BTreeSet::from_iter(recorded.map(|host| &host.name));
        old_hosts.extend(local.record.hosts.iter().map(|host| &host.name));
        session.warn(&format!(
            "make sure that the old {} can never start again: it would run its services beside the new host",
            join(old_hosts)
        ));
    }
    if !is_resumed && !args.ssh.dry_run {
        session.confirm(&format!("rebuild fleet {} on {}", local.fleet, new.ssh))?;
        // Reissue the admin's certificate in case it has expired. The user cannot, because `ca
        // renew` needs a host.
        if let Some((_, key)) = certificates::people(local).iter().find(|(name, _)| *name == admin)
        {
            certificates::invite(local, &admin, key, CERTIFICATE_DAYS)?;
        }
    }
    let record = &mut session.local.record;
    record.admin = admin;
    record.formed = session.members.is_ok();
    // A host that was reinstalled since the last run needs the backup again.
    record.rebuild.take_if(|_| new.has_lost_state());
    record.rebuild.get_or_insert_default().host = Some(new.ssh.clone());
    // A restored backup may list old hosts, which must stay out of the inventory.
    if let Ok(members) = &mut session.members {
        members.retain(|(name, _)| *name == new.name());
    }
    Ok(backup)
}

pub(crate) async fn agent_responds(session: &Session) -> bool {
    let answer = session.client.without_retries().cluster().await;
    session.members.is_ok() || !matches!(answer, Err(ClientError::Unreachable { .. }))
}

/// Refuses a rebuild that would create a second cluster. `others` are the fleet's other hosts that
/// SSH reaches.
fn check_gone(
    new: &Host,
    others: &[Host],
    agent_responds: bool,
    is_resumed: bool,
) -> Result<(), Failure> {
    let mut candidates = others.iter().chain((!is_resumed).then_some(new));
    if let Some(host) = candidates.find(|host| !host.has_lost_state()) {
        let next = format!("repair the fleet instead: `deployinator recover {}`", host.ssh);
        return Err(
            host.refusal("it still has an agent's state, so the fleet needs no rebuild", &next)
        );
    }
    if agent_responds && !(is_resumed && new.facts.is_running) {
        return Err(agent_answers());
    }
    Ok(())
}

pub(crate) fn agent_answers() -> Failure {
    let text = "an agent of the fleet still answers, so the fleet needs no rebuild";
    Failure::rejected(text, "see what it lacks: `deployinator status`")
}

/// Ends the rebuild, and adds to the summary what only the user can bring back.
pub(super) async fn finish(
    session: &mut Session,
    args: &Setup,
    summary: &mut Summary,
) -> Result<(), Failure> {
    let status = session.client.status(None).await?;
    let secrets = match status.fleet_level >= since::SECRETS {
        true => wait_for_secret_reports(session).await?,
        false => Vec::new(),
    };
    let local = &mut session.local;
    let lines = &mut summary.details;
    lines[0] = format!(
        "fleet {} is rebuilt: {}",
        local.fleet,
        join(local.record.hosts.iter().map(|it| &it.name))
    );
    lines.push(match &args.from {
        Some(file) => format!("{} is restored. Migrations that it has recorded do not run again", file.display()),
        None if args.restored.is_some() => "without a backup, its history and quarantines are gone, its bans and policies are those that this machine has seen, and the next push runs its migration".to_owned(),
        None => "without a backup, its history, policies, gates, quarantines and bans are gone, and the next push runs its migration".to_owned(),
    });
    lines.push("these were lost with the old host. Bring them back in this order:".to_owned());
    lines.push(
        "  your applications' runtimes, and any database that was no service: from your own copies"
            .to_owned(),
    );
    if args.restored.is_none() {
        lines.push("  your own host settings: `deployinator hosts configure FILE`".to_owned());
    }
    for service in &status.services {
        let secrets = secrets.iter().find(|it| it.service == service.service);
        lines.extend(service_steps(service, secrets, args).iter().map(|step| format!("  {step}")));
    }
    let mut people = certificates::people(local);
    people.retain(|(name, _)| *name != local.record.admin);
    if !people.is_empty() && args.restored.is_none() {
        lines.push(format!(
            "  the roles of {}, whose certificates still work: `deployinator people add NAME --role deployer`",
            join(people.iter().map(|(name, _)| name))
        ));
    }
    summary.next = "after these steps, check the services: `deployinator status`".to_owned();
    local.record.rebuild = None;
    local.save()
}

/// Waits until the host has reported that it cannot obtain the old secret values. Only then does
/// the fleet accept `secrets import` during a push, as the summary advises.
async fn wait_for_secret_reports(session: &Session) -> Result<Vec<v1::ServiceSecrets>, Failure> {
    let timeout_message =
        ("the host has not reported its secrets", "run the same command again to resume");
    cluster::poll(session, timeout_message, session.timeout, async |client| {
        let services = client.secrets(None).await.map_err(|error| error.to_string())?.services;
        let is_searching =
            |host: &v1::SecretHost| host.granted && !host.complete && host.trouble.is_none();
        match services.iter().find(|it| !it.secrets.is_empty() && it.hosts.iter().any(is_searching))
        {
            Some(waiting) => {
                Err(format!("the host is looking for the secrets of {}", waiting.service))
            }
            None => Ok(services),
        }
    })
    .await
}

fn service_steps(
    service: &v1::ServiceStatus,
    secrets: Option<&v1::ServiceSecrets>,
    args: &Setup,
) -> Vec<String> {
    let name = &service.service;
    let mut steps = Vec::new();
    if service.hosts.is_empty() {
        steps.push(format!(
            "the service {name}: `deployinator setup {} --service {name}`",
            args.hosts[0]
        ));
    }
    let mut names: Vec<&str> =
        secrets.iter().flat_map(|it| &it.secrets).map(|it| it.name.as_str()).collect();
    names.dedup();
    let listed = if names.is_empty() { "if it has any".to_owned() } else { join(&names) };
    let import = format!(
        "the secrets of {name} ({listed}): `deployinator secrets import FILE --service {name}`"
    );
    let last = service
        .completed
        .as_ref()
        .map(|it| format!(" ({}, or a newer one)", it.id))
        .unwrap_or_default();
    let push = format!("the release of {name}{last}: `deployinator push FOLDER --service {name}`");
    let host = service.hosts.first().map_or("HOST", |it| &it.host);
    let restore = format!("`deployinator data restore {name} --from FILE --host {host}`");
    if service.completed.is_none() {
        return [steps, vec![
            import,
            format!("if {name} has persistent folders, keep it from starting empty: `deployinator hosts drain {host} --service {name}`"),
            push,
            format!("after such a drain, its data: {restore}, then `deployinator hosts admit {host} --service {name}`"),
        ]].concat();
    }

    // If the fleet knows of secrets, the push comes first and waits for their import. Importing
    // first would try to restart the lost release.
    if service.has_folders() && service.data_host.is_none() {
        steps.push(format!("the data of {name}, or it starts empty: {restore}"));
    }
    steps.push(push);
    steps.extend((!names.is_empty()).then_some(import));
    steps.extend(service.data_host.as_ref().map(|_| format!("the data of {name}: {restore}")));
    steps
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspect::facts::Facts;

    fn host(is_alive: bool) -> Host {
        let facts = Facts { has_state: is_alive, is_running: is_alive, ..Facts::default() };
        Host { ssh: "h1".parse().unwrap(), requested_address: None, facts }
    }

    #[test]
    fn a_rebuild_needs_every_host_to_be_gone() {
        assert!(check_gone(&host(false), &[host(false)], false, false).is_ok());
        assert!(check_gone(&host(true), &[], false, false).is_err());
        for is_resumed in [false, true] {
            assert!(check_gone(&host(false), &[host(true)], false, is_resumed).is_err());
            assert!(check_gone(&host(false), &[], true, is_resumed).is_err());
        }
    }

    #[test]
    fn a_resumed_rebuild_accepts_its_own_agent() {
        assert!(check_gone(&host(true), &[], true, true).is_ok());
    }
}
