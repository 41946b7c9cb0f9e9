//! Rollout lookup and output for `approve`, `gate`, `pause`, `freeze` and `thaw`.

use api::v1::{GateState, GateStatus, Rollout, RolloutWord, ServiceStatus, StatusResponse};
use model::{RolloutId, ServiceName};

use super::follow::watch_command;
use crate::{
    commands::Context,
    render::{self, Done},
};

pub(crate) fn in_progress(service: Option<&ServiceStatus>) -> impl Iterator<Item = &Rollout> {
    service.into_iter().flat_map(|it| it.active.iter().chain(&it.next))
}

pub(crate) fn find(service: Option<&ServiceStatus>, id: RolloutId) -> Option<&Rollout> {
    in_progress(service).find(|rollout| rollout.id == id.0)
}

pub(crate) fn describe(service: &ServiceName, id: RolloutId, rollout: Option<&Rollout>) -> String {
    let release = rollout.and_then(|it| it.target.as_ref()).map(|it| format!(" ({})", it.id));
    format!("{id} of {service}{}", release.unwrap_or_default())
}

pub(crate) fn is_closed(gate: &GateStatus) -> bool {
    matches!(gate.state(), GateState::Closed | GateState::Firing | GateState::Unknown)
}

/// Returns the other services of the rollout's joint push: those that are not in `chosen`, and for
/// which `applies` is true or the status is unavailable. Callers suggest repeating the command for
/// them.
pub(crate) async fn rest_of_push(
    context: &Context,
    rollout: Option<&Rollout>,
    chosen: &[ServiceName],
    applies: impl Fn(&ServiceStatus) -> bool,
) -> Vec<ServiceName> {
    let joint =
        rollout.into_iter().flat_map(|rollout| &rollout.joint).filter_map(|name| name.parse().ok());
    let mut rest = Vec::new();
    for name in joint.filter(|name| !chosen.contains(name)) {
        if context.try_status(&name).await.is_none_or(|status| applies(&status)) {
            rest.push(name);
        }
    }
    rest
}

/// Adds the gates that the rollout has yet to pass, and the next step.
pub(crate) fn with_remaining_gates(
    mut done: Done,
    id: RolloutId,
    rollout: Option<&Rollout>,
) -> Done {
    let gates = rollout.into_iter().flat_map(|it| &it.gates);
    let closed = gates.filter(|gate| is_closed(gate));
    done.details.extend(closed.map(|gate| format!("remaining: {}", render::gate_line(gate))));
    let service = &done.services[0];
    let next = if rollout
        .is_some_and(|it| it.paused.is_some() || it.phase_kind() == RolloutWord::Halted)
    {
        format!(
            "it is still paused or halted; to continue: `deployinator resume --service {service}`"
        )
    } else {
        format!("follow it: `{}`", watch_command(service, Some(id)))
    };
    Done { rollout: Some(id), ..done.next(next) }
}

/// The fleet's rollouts in progress, each with a name such as "r12 of web".
pub(crate) fn all_rollouts(status: &StatusResponse) -> impl Iterator<Item = (String, &Rollout)> {
    let rollouts = status.with_system().flat_map(|service| in_progress(Some(service)));
    rollouts.map(|it| (format!("{} of {}", RolloutId(it.id), it.service), it))
}
