//! `hosts exclude` and `hosts remove`. Both override safety checks, and require confirmation.

use api::{
    Operation,
    v1::{HostPhase, RemoveHostRequest, RolloutWord, ServiceStatus, StatusResponse},
};
use model::{HostId, ServiceName};

use super::{declared, each, list, services_and_system};
use crate::{
    args::{HostWord, Remove},
    commands::{Context, shared::confirm::Override},
    failure::Failure,
    render::Done,
};

const SYSTEM_HALTS: &str = "the system rollout halts";

pub(super) async fn exclude(context: &mut Context, args: HostWord) -> Result<u8, Failure> {
    let HostWord { host, service, word } = args;
    let (services, now) = services_and_system(context, &host, service).await?;
    Override {
        what: format!("exclude {host} from {}", list(&services)),
        now,
        assumes: format!("the service can do without {host}"),
        risk: format!(
            "rollouts skip {host}, and it does not count as unavailable, so more hosts than \
             max_unavailable allows may be out of service at once"
        ),
    }
    .confirm(word.yes)?;
    let revision = each(context, &services, &word.operator(), &host, Operation::ExcludeHost).await?;
    let text = format!("{host} is excluded from {}: rollouts skip it", list(&services));
    let next = format!("to undo this: `deployinator hosts include {host}`");
    let done = Done::of_all("hosts exclude", services, revision).says(text).next(next);
    context.printer.done(&Done { host: Some(host), ..done });
    Ok(0)
}

pub(super) async fn remove(context: &mut Context, args: Remove) -> Result<u8, Failure> {
    let Remove { host, word } = args;
    let status = context.client.status(None).await.unwrap_or_default();
    // A host without a service can be removed as well.
    let mut now = declared(&status, &host, None, true).map(|(_, now)| now).unwrap_or_default();
    let on_trial = effect_on_system(&status, &host);
    now.extend(on_trial.map(|effect| format!("{host} is changing its system: if you remove it, {effect}")));
    if is_heard_of(context, &host).await {
        now.push(format!(
            "{host} is reachable: its agent is running, and will rejoin as a new host unless you stop it"
        ));
    }
    Override {
        what: format!("remove {host} from the fleet"),
        now,
        assumes: format!("{host} is permanently gone"),
        risk: format!(
            "its locks are released. If {host} is still running, it keeps serving, more hosts than \
             max_unavailable allows may be out of service at once, and a migration may run twice"
        ),
    }
    .confirm(word.yes)?;
    let removed = RemoveHostRequest { host: host.to_string(), by: Some(word.operator().into()) };
    let revision = context.client.operate(Operation::RemoveHost(removed)).await?;
    let on_system = on_trial.or(has_system_halted(context, &status).await.then_some(SYSTEM_HALTS));
    let effect = on_system.unwrap_or("rollouts continue without it");
    let text = format!("{host} is removed: its locks are released, and {effect}");
    let next = format!(
        "stop its agent if it is still running; a new machine can reuse the name {host} with an empty \
         state directory"
    );
    let mut done = Done::of_all("hosts remove", Vec::new(), revision).says(text).next(next);
    if on_system.is_some() {
        done = done.says("rollouts of services continue; for the system, see `deployinator system status`");
    }
    context.printer.done(&Done { host: Some(host), ..done });
    Ok(0)
}

/// The effect of removing a host during its trial (P18); `None` for any other host.
fn effect_on_system(status: &StatusResponse, host: &HostId) -> Option<&'static str> {
    let system = status.system.as_ref()?;
    let change = system.host(host.as_str())?.change.as_ref().filter(|it| it.phase() != HostPhase::Granted)?;
    let (granted_by, active) = (change.rollout?, system.active.as_ref()?);
    if active.is_rollback() {
        (granted_by == active.id).then_some("the system's rollback fails")
    } else {
        Some(SYSTEM_HALTS)
    }
}

/// Removing the only host that has passed its trial also halts a system rollout.
async fn has_system_halted(context: &Context, before: &StatusResponse) -> bool {
    let phase = |system: Option<&ServiceStatus>| Some(system?.active.as_ref()?.phase_word());
    phase(before.system.as_ref()) == Some(RolloutWord::Rolling)
        && phase(context.look(&ServiceName::system()).await.as_ref()) == Some(RolloutWord::Halted)
}

/// Whether the host's agent is known to be reporting to the leader.
async fn is_heard_of(context: &Context, host: &HostId) -> bool {
    let Ok(cluster) = context.client.cluster().await else { return false };
    let host = host.as_str();
    let is_there = cluster.hosts.iter().any(|there| there.host == host && there.quiet_ms.is_some());
    is_there && !cluster.stale && cluster.silent.iter().all(|silent| silent != host)
}
