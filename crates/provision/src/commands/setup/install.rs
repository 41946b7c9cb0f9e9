//! The steps that `setup` adds to a change: it starts the agents, and sets up the cluster.

use std::collections::BTreeSet;

use api::{
    Exit, Failure, Operation,
    v1::{AfterCanary, GrantSecretsRequest, Policy},
};
use model::{ServiceName, fleet::since};

use super::rebuild::Backup;
use crate::{
    Session,
    change::Change,
    edit::fleet_file::policy,
    incomplete,
    plan::Edit,
    record::FleetRecord,
    session::{cluster, lost_hosts},
};

/// Returns the summary's lines about the sites.
pub(super) async fn run(
    session: &mut Session,
    change: &mut Change,
    backup: Option<&Backup>,
) -> Result<Vec<String>, Failure> {
    let features = Box::pin(start_cluster(session, change, backup)).await?;

    let args = &change.planner.args;
    let hosts = &change.plan.hosts;
    let record = &change.plan.record;
    let restores_limits = args.restored.is_some() || change.planner.transaction.has_gone_back();
    if args.restored.is_some() || (restores_limits && session.members.is_err()) {
        session.restore_bans(record).await.map_err(incomplete)?;
    }
    grant_secrets(session, hosts).await?;
    let pending = &mut session.local.record.pending_grants;
    pending.retain(|(name, _)| hosts.iter().all(|it| it.host.name() != *name));
    session.local.save().map_err(incomplete)?;
    set_policies(session, record).await?;
    if restores_limits {
        session
            .restore_policies(record, backup.map(|it| it.taken_at_ms))
            .await
            .map_err(incomplete)?;
    }
    set_stated_policies(session, change).await.map_err(incomplete)?;

    let status = session.client.clone().verbatim().status(None).await.map_err(incomplete)?;
    policy::observe(session, &status, &mut change.plan.record);
    change.commit(session)?;
    session.remember_limits().await;
    let serial = change.planner.transaction.record.serial;
    if let Some(file) = &change.planner.file
        && let Err(error) = file.update_serial(serial)
    {
        let path = file.path.display();
        session.warn(&format!("write serial = {serial} into {path} yourself: {error}"));
    }

    let mut sites = match change.verify(session).await {
        // A site without a certificate must not keep the others down. `recover` checks it last.
        Err(failure)
            if change.planner.args.restores_folder() && failure.exit != Exit::Interrupted =>
        {
            session.warn(&format!("{}\n  {}", failure.text, failure.next.unwrap_or_default()));
            Vec::new()
        }
        result => result?,
    };
    sites.extend(features);
    Ok(sites)
}

/// Writes the hosts' files, waits for their agents, and restores the backup. Returns the summary's
/// lines about the sites' features.
async fn start_cluster(
    session: &mut Session,
    change: &mut Change,
    backup: Option<&Backup>,
) -> Result<BTreeSet<String>, Failure> {
    change.begin(session).await?;
    if change.planner.args.restored.is_some() {
        let bans = backup.map(|it| it.bans.clone()).unwrap_or_default();
        session.seed_bans(&change.edits()[0], &change.plan.record, bans).map_err(incomplete)?;
    }
    let features = change.write(session, true).map_err(incomplete)?;

    let args = &change.planner.args;
    let hosts = &change.plan.hosts;
    session.connect().await?;
    if session.members.is_ok() {
        let named = hosts.iter().filter(|it| args.hosts.contains(&it.host.ssh));
        let named: Vec<_> = named.map(|it| it.host.name()).collect();
        lost_hosts::take_back(session, &named).await.map_err(incomplete)?;
    }
    let settings: Vec<_> = hosts.iter().map(|host| &host.settings).collect();
    cluster::wait(session, &settings).await?;
    session.local.record.formed = true;
    session.local.save().map_err(incomplete)?;

    if let Some(backup) = backup {
        Box::pin(backup.restore(session)).await.map_err(incomplete)?;
        cluster::wait(session, &settings).await?;
    }
    if let Some(restored) = &args.restored {
        restored.hold_back(session, &settings[0].agent.host).await.map_err(incomplete)?;
    }
    Ok(features)
}

/// Grants these hosts the secrets of the services that `pending_grants` lists for them.
async fn grant_secrets(session: &Session, plans: &[Edit]) -> Result<(), Failure> {
    let pending = &session.local.record.pending_grants;
    let client = &session.client;
    if client.status(None).await?.fleet_level < since::SECRETS {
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
            session.progress(&format!("{}: granting the secrets of {name}", hosts.join(", ")));
            let by = Some(session.by("setup").into());
            let request =
                GrantSecretsRequest { service: name.to_string(), by, hosts, ..Default::default() };
            client.operate(Operation::GrantSecrets(request)).await?;
            let is_lost =
                !service.secrets.is_empty() && service.hosts.iter().all(|host| !host.granted);
            if is_lost && session.local.record.rebuild.is_none() {
                session.warn(&format!(
                    "no host has the secrets of {name}, so it starts only once you set them again: `deployinator secrets import FILE --service {name}`"
                ));
            }
        } else if services.iter().any(|other| !other.secrets.is_empty()) {
            session.warn(&format!(
                "{name} has no secrets, unlike other services. If it needs some: `deployinator secrets import FILE --service {name}`"
            ));
        }
    }
    Ok(())
}

/// Changes only keys that have their default. Returns those, as a policy file has them.
fn add_policy_keys(policy: &mut Policy, gets_probation: bool) -> Vec<&'static str> {
    let mut added = Vec::new();
    if policy.after_canary() != AfterCanary::Together {
        policy.set_after_canary(AfterCanary::Together);
        added.push(r#"after_canary = "together""#);
    }
    if policy.rollback_parallel() <= 1 {
        policy.rollback_parallel = Some(100);
        added.push("rollback_parallel = 100");
    }
    if gets_probation && policy.probation_ms == 0 {
        policy.probation_ms = 5 * 60 * 1000;
        added.push(r#"probation = "5m""#);
    }
    added
}

/// Adds fast rollouts and a probation to the policies of the recorded services.
async fn set_policies(session: &mut Session, record: &FleetRecord) -> Result<(), Failure> {
    while let Some(service) = session.local.record.pending_policies.pop() {
        let probations = &mut session.local.record.pending_probations;
        let wants_probation = probations.contains(&service);
        probations.retain(|name| *name != service);
        let edit = |policy: &mut Policy, level| {
            if wants_probation && level < since::PROBATION {
                session.warn(&format!(
                    "{service} gets no probation below fleet level 6. After `deployinator hosts upgrade`, add probation = \"5m\" to its policy"
                ));
            }
            let added = add_policy_keys(policy, wants_probation && level >= since::PROBATION);
            Ok(format!("adding {} to its policy", added.join(", ")))
        };
        if record.placed_services().any(|name| *name == service) {
            session.edit_policy(&service, session.timeout, &session.by("setup"), edit).await?;
        }
        session.local.save()?;
    }
    Ok(())
}

async fn set_stated_policies(session: &Session, change: &Change) -> Result<(), Failure> {
    let Some(file) = &change.planner.file else { return Ok(()) };
    for name in change.plan.record.placed_services() {
        let edit = |policy: &mut Policy, _| {
            if let Some(stated) = file.policy(name, &session.frontend.policy_text(policy))? {
                *policy = stated.into();
            }
            Ok("setting its policy".to_owned())
        };
        session.edit_policy(name, session.timeout, &session.by("setup"), edit).await?;
    }
    Ok(())
}
