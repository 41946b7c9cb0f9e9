//! Carries out the plan of a recovery.

use std::{fs, path::Path};

use api::{Failure, Operation, v1};
use model::{
    HostId,
    fleet::{Operator, since},
};

use super::{
    Options,
    majority::{self, NOT_READY},
    plan::{self, Plan, Step},
    survey::{Log, Surveyed},
};
use crate::{
    Request, Session,
    apply::certificates::{self, replace_key, trust},
    commands::{replace_ca, setup},
    import::store::save_spare,
    inspect::facts::Host,
    local::{CERTIFICATE_DAYS, RecordedHost, failed},
    options::{Https, Setup},
    record::files::TLS_DIR,
    session::{cluster, lost_hosts},
};

/// Returns the lines of the summary.
pub async fn apply(
    session: &mut Session,
    plan: &Plan,
    args: &Options,
    operator: &Operator,
) -> Result<Vec<String>, Failure> {
    session.is_confirmed.set(true);
    session.operator = operator.clone();
    session.timeout = args.timeout;
    if let Some(backup) = &args.folder {
        if let Some(setup) = &plan.rebuild {
            super::from_folder::adopt(
                session,
                backup,
                setup,
                plan.steps.contains(&Step::ReplaceCa),
            )?;
            session.connect().await?;
            // The summary would list what the folder brings back.
            Box::pin(rebuild(session, setup, args)).await?;
        }
        if backup.has_secrets() {
            crate::backup::secrets::restore(
                session,
                &session.inspect(&args.hosts[0], None)?,
                backup,
            )?;
        }
        return lost_hosts::keep_out(session, &args.lost, true).await;
    }

    session.local.record.restore.take_if(|_| plan.survivors.is_empty());
    session.local.record.is_recovering |=
        plan.survivors.is_empty() || plan.steps.contains(&Step::ApplyRecord);
    if let Some(setup) = &plan.rebuild {
        return rebuild(session, setup, args).await;
    }

    match &plan.new_ca {
        Some(new_ca) => replace_ca::install(session, new_ca).await?,
        None => save_logins(session, plan)?,
    }
    // Later steps trust the copy that this machine has written.
    if let Some(record) = &plan.kept_record {
        save_spare(session, record)?;
    }
    // Only the grants in the confirmed plan are made.
    let grants = plan.steps.iter().filter_map(|step| match step {
        Step::Grant { host, service, .. } => Some((host.clone(), service.clone())),
        _ => None,
    });
    session.local.record.pending_grants = grants.collect();
    for step in &plan.steps {
        prepare_hosts(session, plan, step)?;
    }
    session.local.save()?;
    repair_cluster(session, plan, args).await?;
    let lost = lost_hosts::keep_out(session, &args.lost, false).await?;
    if let Some(new_ca) = &plan.new_ca {
        replace_ca::finish(session, new_ca).await?;
    }
    if plan.steps.contains(&Step::ApplyRecord) {
        let setup = Setup {
            spare_front: plan.spare_front.clone(),
            hosts: plan.returning.iter().map(|it| it.host.ssh.clone()).collect(),
            https: Https { install: plan.installs_caddy, ..Https::default() },
            ..args.for_setup()
        };
        finish(session, &setup).await?;
    }

    // A host compares its disk only once it has joined, so the plan may lack this step.
    let status = session.client.status(None).await?;
    if let Some(Step::Choose(host)) = plan::choice(&status, args)? {
        session.progress(&Step::Choose(host.clone()).to_string());
        let by = Some(operator.clone().into());
        let request =
            v1::ClusterChooseRequest { log: host.is_none(), host: host.map(Into::into), by };
        session.client.operate(Operation::ClusterChoose(request)).await?;
    }
    let hosts = crate::join(plan.hosts().map(|it| &it.name));
    let mut lines = vec![format!("fleet {} is recovered: {hosts}", session.local.fleet)];
    lines.extend(lost);
    Ok(lines)
}

async fn rebuild(
    session: &mut Session,
    setup: &Setup,
    args: &Options,
) -> Result<Vec<String>, Failure> {
    if session.local.record.rebuild.is_some() {
        session.members = cluster::members(&session.client).await;
    }
    let mut lines = finish(session, setup).await?;
    lines.extend(lost_hosts::keep_out(session, &args.lost, true).await?);
    Ok(lines)
}

async fn finish(session: &mut Session, setup: &Setup) -> Result<Vec<String>, Failure> {
    let summary = Box::pin(setup::apply(session, setup)).await?;
    session.local.record.is_recovering = false;
    session.local.save()?;
    Ok(summary.details)
}

/// An invited admin gets a fleet folder here, without the CA's key.
fn save_logins(session: &mut Session, plan: &Plan) -> Result<(), Failure> {
    let folder = session.local.ca_folder();
    if let Some(ca) = plan.ca.as_ref().filter(|_| !folder.join("ca.crt").exists()) {
        fs::create_dir_all(&folder)
            .and_then(|()| {
                atomicfile::replace(&folder.join("ca.crt"), ca.as_bytes(), atomicfile::PUBLIC)
            })
            .map_err(failed("write", &folder))?;
    }

    let mut hosts = session.local.record.hosts.clone();
    for Surveyed { name, host, .. } in &plan.survivors {
        if let Some(known) = hosts.iter_mut().find(|it| it.name == *name) {
            known.ssh = host.ssh.clone();
        } else if let Ok(settings) = host.facts.files.settings() {
            let agent = session.agent_address(host, &settings);
            hosts.push(RecordedHost { name: name.clone(), ssh: host.ssh.clone(), agent });
        }
    }
    session.local.record.formed = true;
    session.local.save_hosts(hosts, &session.extra_agents)
}

/// Runs the step if it needs no cluster.
fn prepare_hosts(session: &Session, plan: &Plan, step: &Step) -> Result<(), Failure> {
    let host =
        |name: &HostId| &plan.hosts().find(|it| it.name == *name).expect("a planned host").host;
    let state_dir = |name| host(name).facts.files.state_dir();
    let run =
        |name, action, requests: &[Request<'_>]| session.run(&host(name).ssh, action, requests);
    match step {
        Step::RenewOwn => {
            let local = &session.local;
            let folder = local.saved_fleet()?.tls.unwrap_or_default();
            if let Some(key) = certificates::stored_key(Path::new(&folder)) {
                certificates::invite(local, &local.own_admin(), &key, CERTIFICATE_DAYS)?;
            }
        }
        Step::Detach(name) => {
            run(name, "stop the agent", &[Request::StopAgent])?;
        }
        Step::Certify(name) => certify(session, host(name))?,
        Step::SetLogAside(name) => {
            run(name, "set its log aside", &[Request::SetLogAside(state_dir(name))])?;
        }
        Step::Start(name) => {
            session.progress(&format!("{name}: checking its log, and starting the agent"));
            let requests = [Request::ResetDamagedLog(state_dir(name)), Request::Activate];
            if run(name, "start the agent", &requests)?.get("reset").is_some() {
                session.warn(&format!("{name} had no usable log, and starts without one"));
            }
        }
        Step::StartCaddy(name) => {
            run(name, "start Caddy", &[Request::ReloadCaddy { starts: true }])?;
        }
        _ => (),
    }
    Ok(())
}

fn certify(session: &Session, host: &Host) -> Result<(), Failure> {
    session.progress(&format!("{}: replacing its key and certificate", host.name()));
    let settings =
        host.facts.files.settings().map_err(|it| host.refusal(&it, "correct that file"))?;
    let ca = session.local.authority()?;

    // The CA goes last, because it tells a resumed run that this step is done.
    let last = host.is_foreign(Some(ca.certificate().trim())).then(|| trust(ca.certificate()));
    let place = (TLS_DIR, settings.agent.advertise.ip());
    replace_key(session, host, place, CERTIFICATE_DAYS, last).map(drop)
}

/// Restores the majority, and removes lost hosts and outdated identities.
async fn repair_cluster(session: &mut Session, plan: &Plan, args: &Options) -> Result<(), Failure> {
    session.connect().await?;
    session.progress("waiting for the agents");
    let hosts = majority::await_agents(session, &plan.survivors).await?;
    session.client = hosts[0].client(session).await;

    // A removal ends a host's grants, so record them first.
    // Until the majority is restored, no agent may have a log.
    let log = match Log::read(&session.client).await {
        Err(_) if plan.steps.contains(&Step::RestoreMajority) => Log::default(),
        result => result?,
    };
    for Surveyed { name, host, .. } in hosts.iter().filter(|it| log.was_reset(it)) {
        let granted =
            host.facts.files.service_names().into_iter().filter(|it| log.is_granted(name, it));
        session.local.record.pending_grants.extend(granted.map(|it| (name.clone(), it)));
    }
    session.local.save()?;
    if plan.steps.contains(&Step::RestoreMajority) {
        majority::restore(session, &hosts, &log, args).await?;
    }

    // Agents restart to join a rebuilt cluster.
    let read = async |client: &_| Log::read(client).await.map_err(|it| it.text);
    let log = cluster::poll(session, NOT_READY, session.timeout, read).await?;
    session.local.record.pending_grants.retain(|(host, service)| !log.is_revoked(host, service));
    let mut removed: Vec<&HostId> =
        hosts.iter().filter(|it| log.was_reset(it)).map(|it| &it.name).collect();
    for step in &plan.steps {
        if let Step::Remove(name) | Step::SetLogAside(name) = step {
            removed.push(name);
        }
    }
    for name in removed {
        remove(session, name, args).await?;
    }

    // `setup` would drop a host that has not joined yet.
    let members = cluster::poll(session, NOT_READY, session.timeout, async |client| {
        let members = cluster::members(client).await?;
        match hosts.iter().find(|host| members.iter().all(|(name, _)| *name != host.name)) {
            Some(host) => Err(format!("{} has not joined", host.name)),
            None => Ok(members),
        }
    });
    session.members = Ok(members.await?);
    Ok(())
}

async fn remove(session: &Session, name: &HostId, args: &Options) -> Result<(), Failure> {
    let host = name.to_string();
    let advice = ("a host cannot be removed", "make sure that it is powered off");
    let found = cluster::poll(session, advice, session.timeout, async |client| {
        let cluster = cluster::show(client).await?;
        let member = cluster.hosts.iter().find(|it| it.host == host);
        if member.is_some_and(|it| it.quiet_ms.is_some()) && !cluster.silent.contains(&host) {
            return Err(format!("{host} has recently reported to the leader"));
        }
        Ok((member.is_some(), cluster.fleet_level))
    });
    let (is_member, level) = found.await?;
    if !is_member {
        return Ok(());
    }

    session.progress(&format!("{host}: removing it from the cluster"));
    // One call removes and marks it, so that an interrupted run cannot lose the mark.
    if args.lost.contains(name) && level >= since::LOST_HOSTS {
        return lost_hosts::mark(session, name).await;
    }
    let request = v1::RemoveHostRequest { host, by: Some(session.operator.clone().into()) };
    session.client.operate(Operation::RemoveHost(request)).await?;
    Ok(())
}
