//! `hosts exclude` and `hosts remove`. Both override safety checks, and require confirmation.

use api::{
    Operation,
    v1::{
        ClusterShowResponse, HostPhase, RemoveHostRequest, RolloutWord, ServiceStatus,
        StatusResponse,
    },
};
use model::{HostId, ServiceName};

use super::{declared_services, for_each_service, join_names, services_and_system};
use crate::{
    args::{HostExclude, RemoveHost},
    commands::{
        Context, check_quorum,
        shared::{confirm::Override, host_data, secrets, session},
    },
    failure::Failure,
    render::Done,
};

const SYSTEM_HALTS: &str = "the system rollout halts";

pub(super) async fn exclude(context: &mut Context, args: HostExclude) -> Result<u8, Failure> {
    let HostExclude { host, service, confirmation } = args;
    let scope = super::service_option(service.as_ref());
    let claim = effect_on_claim(&context.client.status(service.as_ref()).await?, &host);
    let (services, current_state) = services_and_system(context, &host, service).await?;
    Override {
        action: format!("exclude {host} from {}", join_names(&services)),
        current_state,
        assumption: format!("the service can do without {host}"),
        risk: format!(
            "rollouts skip {host}, and it does not count as unavailable, so more hosts than \
             max_unavailable allows may be out of service at once{claim}"
        ),
    }
    .confirm(confirmation.yes)?;
    let revision = for_each_service(
        context,
        &services,
        &confirmation.operator(),
        &host,
        Operation::ExcludeHost,
    )
    .await?;
    let text = format!("{host} is excluded from {}: rollouts skip it", join_names(&services));
    let undo = if claim.is_empty() { "undo this" } else { "end the exclusion" };
    let next = format!("to {undo}: `deployinator hosts include {host}{scope}`");
    let done = Done::for_services("hosts exclude", services, revision).line(text).next(next);
    context.printer.done(&Done { host: Some(host), ..done });
    Ok(0)
}

/// A further sentence if one of the host's services awaits a choice. Its hold names only the newest
/// of the disks that are ahead.
fn effect_on_claim(status: &StatusResponse, host: &HostId) -> String {
    let mut own = status.with_system().filter(|service| service.host(host.as_str()).is_some());
    if own.all(|service| service.disk_ahead().is_none()) {
        return String::new();
    }
    format!(
        ". Any releases, secrets, stop or freeze that {host} has, and that the cluster's log lacks, are discarded; to keep them, first make the choice that `deployinator status` shows"
    )
}

pub(super) async fn remove(context: &mut Context, args: RemoveHost) -> Result<u8, Failure> {
    let RemoveHost { host, confirmation } = args;
    let status = context.client.status(None).await?;
    check_quorum(&status, &format!("remove {host}"))?;
    host_data::warn_of_only_copies(context, &status, |_, it| it == host.as_str()).await;
    // A host without a service can be removed as well.
    let mut current_state = declared_services(&status, &host, None, true)
        .map(|(_, current_state)| current_state)
        .unwrap_or_default();
    let trial_effect = effect_on_system(&status, &host);
    current_state.extend(
        trial_effect
            .map(|effect| format!("{host} is changing its system: if you remove it, {effect}")),
    );
    if is_reachable(&context.client.cluster().await?, &host) {
        current_state.push(format!(
            "{host} is reachable: its agent is running, and will rejoin as a new host unless you stop it first. That also ends a drain"
        ));
    }
    let backups = effect_on_backups(&status, &host);
    let claim = effect_on_claim(&status, &host);
    Override {
        action: format!("remove {host} from the fleet"),
        current_state,
        assumption: format!("{host} is permanently gone"),
        risk: format!(
            "its locks are released. If {host} is still running, it keeps serving, more hosts than \
             max_unavailable allows may be out of service at once, and a migration may run twice{claim}{}",
            backups.as_ref().map(|effect| format!(". {effect}")).unwrap_or_default()
        ),
    }
    .confirm(confirmation.yes)?;
    let secrets = secrets::known_to(&context.client, &host).await;
    let request =
        RemoveHostRequest { host: host.to_string(), by: Some(confirmation.operator().into()) };
    let revision = context.client.operate(Operation::RemoveHost(request)).await?;
    let system_effect =
        trial_effect.or(has_system_halted(context, &status).await.then_some(SYSTEM_HALTS));
    let effect = system_effect.unwrap_or("rollouts continue without it");
    let text = format!("{host} is removed: its locks are released, and {effect}");
    let cluster = context.client.cluster().await;
    let next = if cluster.is_ok_and(|it| it.lost.contains(&host.to_string())) {
        format!("it is marked as lost, and returns only with `deployinator recover USER@{host}`")
    } else {
        format!(
            "stop its agent if it is still running; a new machine can reuse the name {host} with an empty \
             state directory"
        )
    };
    let mut done = Done::for_services("hosts remove", Vec::new(), revision).line(text).next(next);
    done = backups.into_iter().chain(secrets).fold(done, Done::line);
    if session::folder_of(&context.options).is_some() {
        done = done
            .line("take it out of the other hosts' lists, and of Caddy's: `deployinator setup`");
    }
    if system_effect.is_some() {
        done = done.line(
            "rollouts of services continue; for the system, see `deployinator system status`",
        );
    }
    context.printer.done(&Done { host: Some(host), ..done });
    Ok(0)
}

fn effect_on_backups(status: &StatusResponse, host: &HostId) -> Option<String> {
    let services = status.services.iter().filter(|service| {
        service
            .database
            .as_ref()
            .is_some_and(|it| it.only_backup_host.as_deref() == Some(host.as_str()))
    });
    let names: Vec<&str> = services.map(|service| &*service.service).collect();
    (!names.is_empty()).then(|| format!("No other host has before_migrate, so migrations of {} run without a backup, including one that is waiting, until you configure it on another host", names.join(", ")))
}

/// The effect on the system rollout of removing a host that is trying a new system (P18 in
/// docs/ARCHITECTURE.md). `None` for any other host.
fn effect_on_system(status: &StatusResponse, host: &HostId) -> Option<&'static str> {
    let system = status.system.as_ref()?;
    let change = system
        .host(host.as_str())?
        .change
        .as_ref()
        .filter(|it| it.phase() != HostPhase::Granted)?;
    let granted_by = change.rollout?;
    let active = system.active.as_ref()?;
    if active.is_undo() {
        (granted_by == active.id).then_some("the system's rollback fails")
    } else {
        Some(SYSTEM_HALTS)
    }
}

/// Whether the system rollout has halted since `before`. That happens if the removed host was the
/// only one on which the new system had been confirmed.
async fn has_system_halted(context: &Context, before: &StatusResponse) -> bool {
    let phase = |system: Option<&ServiceStatus>| Some(system?.active.as_ref()?.phase_kind());
    phase(before.system.as_ref()) == Some(RolloutWord::Rolling)
        && phase(context.try_status(&ServiceName::system()).await.as_ref())
            == Some(RolloutWord::Halted)
}

/// Whether the host's agent is known to be reporting to the leader.
fn is_reachable(cluster: &ClusterShowResponse, host: &HostId) -> bool {
    let host = host.as_str();
    let has_reported =
        cluster.hosts.iter().any(|entry| entry.host == host && entry.quiet_ms.is_some());
    has_reported && !cluster.stale && cluster.silent.iter().all(|silent| silent != host)
}
