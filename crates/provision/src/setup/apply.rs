//! Carries out a plan.

use std::{collections::BTreeSet, time::Duration};

use api::{
    Failure, Operation,
    v1::{AfterCanary, GrantSecretsRequest, Policy, ServiceStatus, SetPolicyRequest},
};
use atomicfile::PRIVATE;
use model::{
    ServiceName,
    fleet::{Operator, since},
};
use tokio::time::{Instant, sleep_until};

use super::{
    Inputs, https,
    plan::{HostPlan, Plan},
    rebuild::Backup,
    summary,
};
use crate::{
    Request, Session,
    certificates::NewKey,
    cluster,
    edits::{self, Edit},
    files::{TLS_DIR, install_system_files},
    fleet_file::policy,
    incomplete,
    local::{CERTIFICATE_DAYS, RecordedHost},
    lost_hosts,
    options::Setup,
    packages,
};

/// A host remembers a balancer's health checks for 8 s. The checks of Caddy's previous
/// configuration did not say which port they were for, and prevent a blue-green update until the
/// host has forgotten them.
const OLD_CHECKS_EXPIRY: Duration = Duration::from_secs(9);

/// Carries out the plan. Returns the summary's lines about the sites.
pub(super) async fn run(
    session: &mut Session,
    args: &Setup,
    plan: &Plan,
    inputs: &mut Inputs,
    backup: Option<&Backup>,
    operator: &str,
) -> Result<Vec<String>, Failure> {
    inputs.transaction.begin(session).map_err(crate::unchanged)?;
    let operator = Operator::new(operator.to_owned(), "setup");
    let has_cluster = session.members.is_ok();
    let features = install(session, args, plan).map_err(incomplete)?;
    let installed = Instant::now();
    session.connect().await?;
    if has_cluster {
        let named = plan.hosts.iter().filter(|it| args.hosts.contains(&it.host.ssh));
        let named: Vec<_> = named.map(|it| it.host.name()).collect();
        lost_hosts::take_back(session, &named, args.timeout, &operator)
            .await
            .map_err(incomplete)?;
    }
    let settings: Vec<_> = plan.hosts.iter().map(|host| &host.settings).collect();
    cluster::wait(session, &settings, args.timeout).await?;
    session.local.record.formed = true;
    session.local.save().map_err(incomplete)?;

    if let Some(backup) = backup {
        backup.restore(session, args.timeout, &operator).await.map_err(incomplete)?;
        cluster::wait(session, &settings, args.timeout).await?;
    }
    grant_secrets(session, &plan.hosts, &operator).await?;
    session
        .local
        .record
        .pending_grants
        .retain(|(name, _)| plan.hosts.iter().all(|it| it.host.name() != *name));
    session.local.save().map_err(incomplete)?;
    set_policies(session, args.timeout, &operator).await?;
    set_stated_policies(session, args, plan, inputs, &operator).await.map_err(incomplete)?;
    commit(session, plan, inputs).await.map_err(incomplete)?;

    let mut sites = Vec::new();
    for front in &plan.fronts {
        match https::verify(session, front, args.timeout).await {
            // During `remove`, only warn: failing over a certificate would leave the service's
            // secrets on the hosts.
            Err(failure) if args.https.removed.is_some() => session.warn(&failure.text),
            lines => sites.extend(lines?),
        }
    }
    let mut existing =
        plan.fronts.iter().flat_map(|front| &front.sites).filter(|site| !site.is_new);
    if existing.any(|site| site.backends.iter().any(|backend| !backend.optional.is_empty())) {
        session.progress("waiting until the hosts count only Caddy's new checks");
        sleep_until(installed + OLD_CHECKS_EXPIRY).await;
    }
    sites.extend(features);
    Ok(sites)
}

async fn commit(session: &Session, plan: &Plan, inputs: &mut Inputs) -> Result<(), Failure> {
    let status = session.client.clone().verbatim().status(None).await?;
    let transaction = &mut inputs.transaction;
    transaction.record = plan.record.clone();
    transaction.outdated.clear();
    policy::observe(session, &status, &mut transaction.record);
    transaction.commit(session)?;

    let serial = transaction.record.serial;
    if let Some(file) = &inputs.file
        && let Err(error) = file.update_serial(serial)
    {
        session.warn(&format!(
            "write serial = {serial} into {} yourself: {error}",
            file.path.display()
        ));
    }
    Ok(())
}

/// Gives every host its files, and starts or refreshes its agent. Returns the summary's lines
/// about the sites' features.
fn install(session: &mut Session, args: &Setup, plan: &Plan) -> Result<BTreeSet<String>, Failure> {
    for host in &plan.hosts {
        session.progress(&summary::installing(host));
        install_prerequisites(session, host)?;
    }
    let edits: Vec<Edit> = plan.hosts.iter().map(HostPlan::edit).collect();
    edits::check(session, &edits)?;
    // Caddy goes first: if it rejects a site, no host waits for its health checks.
    let mut features = BTreeSet::new();
    for front in &plan.fronts {
        features.extend(https::apply(session, front)?);
    }
    // Record the new services first: once the hosts have their files, a resumed run could not tell
    // that they are new.
    session.local.record.pending_policies.extend(plan.fast.iter().cloned());
    session.local.record.pending_probations.extend(plan.probation.iter().cloned());
    record_grants(session, &plan.hosts, args)?;
    for edit in edits.iter().filter(|edit| edit.host.is_new()) {
        edit.write(session)?;
    }
    // Record the hosts before any agent starts, because a later run must know every host that may
    // be in a cluster.
    let hosts = plan.hosts.iter().map(|host| recorded_host(session, host)).collect();
    session.local.save_hosts(hosts, &session.extra_agents)?;
    for (host, edit) in plan.hosts.iter().zip(&edits) {
        if let Some(text) = summary::activating(host) {
            session.progress(&text);
        }
        if edit.is_change() && !edit.host.is_new() {
            edit.write(session)?;
        }
        if !edit.host.facts.is_running {
            session.run(&edit.host.ssh, "start the agent", &[Request::Activate])?;
        }
    }
    Ok(features)
}

/// Installs what the agent needs to check a configuration. None of it affects a running agent.
fn install_prerequisites(session: &Session, plan: &HostPlan) -> Result<(), Failure> {
    let host = &plan.host;
    if plan.installs_runc {
        let next =
            "install runc there yourself, or omit `--install` if you deploy no container images";
        packages::install(session, host, &["runc"]).map_err(|error| error.or_next(next))?;
    }
    let mut requests = Vec::from_iter(host.needs_programs().then_some(Request::InstallPrograms));
    requests.extend(plan.accounts.iter().map(|account| Request::AddAccount(account)));
    requests.extend(install_system_files(&plan.system_files));
    if !requests.is_empty() {
        session.run(&host.ssh, "install", &requests)?;
    }
    if host.is_new() {
        let key = NewKey::create(
            session,
            host,
            TLS_DIR,
            plan.settings.agent.advertise.ip(),
            CERTIFICATE_DAYS,
        )?;
        key.record(&session.local, &host.name())?;
        let ca = session.local.authority()?;
        let trust = Request::Write {
            path: format!("{TLS_DIR}/ca.crt"),
            mode: PRIVATE,
            content: ca.certificate().as_bytes(),
        };
        let requests: Vec<_> = [trust].into_iter().chain(key.install()).collect();
        session.run(&host.ssh, "install its certificate", &requests)?;
    }
    Ok(())
}

fn recorded_host(session: &Session, plan: &HostPlan) -> RecordedHost {
    let name = plan.host.name();
    let address = plan.settings.agent.advertise;
    // Keep a recorded address even if the agent now listens on all interfaces: the user may have
    // widened `agent.listen` for another purpose.
    let keeps_address = plan.host.facts.ssh_address != Some(address.ip())
        && session
            .local
            .record
            .hosts
            .iter()
            .any(|it| it.name == name && it.agent == address.to_string());
    let agent = match keeps_address && !plan.host.is_new() {
        true => address.to_string(),
        false => session.agent_address(&plan.host, &plan.settings),
    };
    RecordedHost { name, ssh: plan.host.ssh.clone(), agent }
}

/// Records the services that this run adds to the named hosts. Once their files are written, a
/// resumed run could not tell those from a service whose grant was revoked, or that a host has
/// declared by itself.
fn record_grants(session: &mut Session, plans: &[HostPlan], args: &Setup) -> Result<(), Failure> {
    for HostPlan { host, settings, .. } in
        plans.iter().filter(|plan| args.hosts.contains(&plan.host.ssh))
    {
        let known = host.facts.files.services();
        let is_added = |name: &&ServiceName| {
            host.is_new()
                || args.rebuild
                || ((args.file.is_some() || args.service.contains(name))
                    && !known.contains(name.as_str()))
        };
        let added =
            settings.services.keys().filter(is_added).map(|name| (host.name(), name.clone()));
        session.local.record.pending_grants.extend(added);
    }
    session.local.save()
}

/// Grants these hosts the secrets of the services that `pending_grants` lists for them.
async fn grant_secrets(
    session: &Session,
    plans: &[HostPlan],
    operator: &Operator,
) -> Result<(), Failure> {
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
            let by = Some(operator.clone().into());
            let request =
                GrantSecretsRequest { service: name.to_string(), by, hosts, ..Default::default() };
            client.operate(Operation::GrantSecrets(request)).await?;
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
async fn set_policies(
    session: &mut Session,
    timeout: Duration,
    operator: &Operator,
) -> Result<(), Failure> {
    while let Some(service) = session.local.record.pending_policies.pop() {
        // A new cluster raises its level just after it has formed.
        let timeout_message =
            ("the fleet is not at level 5", "upgrade all agents; then run the same command again");
        let status = cluster::poll(session, timeout_message, timeout, async |client| {
            let status = client
                .clone()
                .verbatim()
                .status(None)
                .await
                .map_err(|error| Failure::from(error).text)?;
            if status.fleet_level >= since::FIRST_POLICIES {
                Ok(status)
            } else {
                Err(format!("it is at level {}", status.fleet_level))
            }
        })
        .await?;

        let probations = &mut session.local.record.pending_probations;
        let mut gets_probation = probations.contains(&service);
        probations.retain(|name| *name != service);
        if gets_probation && status.fleet_level < since::PROBATION {
            gets_probation = false;
            session.warn(&format!(
                "{service} gets no probation below fleet level 6. After `deployinator hosts upgrade`, add probation = \"5m\" to its policy"
            ));
        }

        if let Some(mut policy) =
            status.service(service.as_str()).map(ServiceStatus::effective_policy)
            && let added = add_policy_keys(&mut policy, gets_probation)
            && !added.is_empty()
        {
            session.progress(&format!("{service}: adding {} to its policy", added.join(", ")));
            let by = Some(operator.clone().into());
            let request = SetPolicyRequest {
                service: service.to_string(),
                by,
                policy: Some(policy),
                expected: status.expected_policy(service.as_str()),
            };
            session.client.operate(Operation::SetPolicy(request)).await?;
        }
        session.local.save()?;
    }
    Ok(())
}

/// Applies the policies of a fleet file, or those of the record in a rebuild without a backup.
async fn set_stated_policies(
    session: &Session,
    args: &Setup,
    plan: &Plan,
    inputs: &Inputs,
    operator: &Operator,
) -> Result<(), Failure> {
    if inputs.file.is_none() && (!args.restores_record || args.from.is_some()) {
        return Ok(());
    }
    for (name, service) in plan.record.services.iter().filter(|(_, it)| !it.hosts.is_empty()) {
        let read = || {
            cluster::poll(
                session,
                ("a policy cannot be read", "see `deployinator status`"),
                args.timeout,
                async |client| {
                    let status = client
                        .clone()
                        .verbatim()
                        .status(Some(name))
                        .await
                        .map_err(|error| error.to_string())?;
                    // A new cluster raises its level just after it has formed.
                    let found = status.service(name.as_str()).filter(|_| status.fleet_level > 1);
                    let policy = found.ok_or(format!("{name} is not ready"))?.effective_policy();
                    Ok((
                        session.frontend.policy_text(&policy),
                        status.expected_policy(name.as_str()),
                    ))
                },
            )
        };
        let (current, expected) = read().await?;
        let wanted = match &inputs.file {
            Some(file) => file.policy(name, &current)?,
            None => service.policy.as_ref().and_then(|text| config::policy(text, "").ok()),
        };
        let Some(policy) = wanted.map(Policy::from) else { continue };
        let text = session.frontend.policy_text(&policy);
        if text == current {
            continue;
        }

        session.progress(&format!("{name}: setting its policy"));
        let request = SetPolicyRequest {
            service: name.to_string(),
            by: Some(operator.clone().into()),
            policy: Some(policy),
            expected,
        };
        session.client.operate(Operation::SetPolicy(request)).await?;
        if read().await?.0 != text {
            let cause = format!("the agents do not know all keys of the policy of {name}");
            return Err(Failure::new(
                api::Exit::Failed,
                cause,
                Some("upgrade them: `deployinator hosts upgrade`"),
            ));
        }
    }
    Ok(())
}
