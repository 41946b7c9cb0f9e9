//! The parts of responses that concern `@system`.

use api::{refusal, v1};
use model::{
    Release, ServiceName,
    fleet::{Fleet, HostService},
    system::{Kind, Verdict},
};
use tonic::Status;

pub(super) fn of_host(host_service: &HostService, wanted: Option<&Release>) -> v1::SystemStatus {
    let Some(state) = host_service.system_state() else { return v1::SystemStatus::default() };
    v1::SystemStatus {
        kind: match state.kind {
            Kind::Nixos => "nixos".into(),
            Kind::Script => "script".into(),
        },
        installed: state.installed.clone(),
        drifted: state.drifted,
        damaged: state.damaged,
        unnamed: wanted.and_then(|wanted| host_service.verdict(wanted)) == Some(&Verdict::Unnamed),
    }
}

/// Explains why system releases keep the fleet level below the level that all agents support, if
/// they do.
pub(crate) fn level_blocker(fleet: &Fleet) -> Option<String> {
    let supported = fleet.present().map(|(_, host)| host.level).min()?;
    if supported <= fleet.level.max(fleet.level_limit()) {
        return None;
    }
    let name = ServiceName::system();
    let is_changing = fleet.services.get(&name)?.active_id().is_some()
        || fleet.hosts_declaring(&name).any(|(_, it)| it.change.is_some());
    let why = if is_changing {
        "a system change is in progress"
    } else {
        "a host's previous system has an older agent. The level rises after the next system release; or give up that \
         rollback: `deployinator cluster raise-level --reason WHY`"
    };
    Some(format!("all agents support level {supported}, but {why}"))
}

/// The hosts that would be unable to undo a failed `bin/apply`, because they have no previous
/// system release. Empty unless `service` is `@system`.
pub(crate) fn without_previous_apply(fleet: &Fleet, service: &ServiceName) -> Vec<String> {
    let lacks = |it: &HostService| {
        it.excluded.is_none()
            && it.current.is_none()
            && it.system_state().is_some_and(|state| state.kind == Kind::Script)
    };
    fleet
        .hosts_declaring(service)
        .filter(|(_, it)| lacks(it))
        .map(|(host, _)| host.to_string())
        .collect()
}

/// Refuses a call that needs the processes of a service.
pub(crate) fn check_is_service(name: &str) -> Result<(), Status> {
    if name != api::SYSTEM {
        return Ok(());
    }
    let hint = "see its rollouts with `deployinator system history`, and a change's output on its host with \
                `journalctl -t deployinator-guard`";
    Err(refusal::rejected("@system has no logs, and runs no commands".to_owned(), Some(hint)))
}
