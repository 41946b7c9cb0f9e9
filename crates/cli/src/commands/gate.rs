//! `gate`: overrides a gate, an alarm or the freeze for one rollout.

use api::{
    Operation,
    v1::{GateState, OpenGateRequest, Rollout, ServiceStatus},
};
use model::{RolloutId, ServiceName, policy::FREEZE};

use super::{
    Context, check_quorum,
    shared::{
        application::for_each,
        confirm::Override,
        fleet_level,
        gates::{describe, find, in_progress, rest_of_push, with_remaining_gates},
        witness,
    },
};
use crate::{args::OpenGate, failure::Failure, render::Done};

pub(super) async fn open(context: &mut Context, args: OpenGate) -> Result<u8, Failure> {
    let applies = |service: &ServiceStatus| awaits_gate(service, args.rollout, &args.name);
    let services = context.services_where(args.service_arg.name(), applies).await?;
    for_each(&services, async |service| open_for(context, service, &services, &args).await).await
}

/// Whether the gate `name` can still block rollout `id`, or any rollout in progress if `id` is
/// `None`.
fn awaits_gate(service: &ServiceStatus, id: Option<RolloutId>, name: &str) -> bool {
    in_progress(Some(service))
        .filter(|rollout| id.is_none_or(|id| rollout.id == id.0))
        .flat_map(|rollout| &rollout.gates)
        .any(|gate| {
            gate.name == name && !matches!(gate.state(), GateState::Passed | GateState::Overridden)
        })
}

async fn open_for(
    context: &mut Context,
    service: ServiceName,
    services: &[ServiceName],
    args: &OpenGate,
) -> Result<u8, Failure> {
    let OpenGate { name, confirmation, .. } = args;
    let status = context.client.status(Some(&service)).await?;
    fleet_level::check(&status, "opening a gate")?;
    check_quorum(&status, "open a gate")?;
    let refused = |why: String| {
        let next = format!("see its rollouts and gates: `deployinator status {service}`");
        Failure::rejected(format!("open {name} for {service}: {why}"), &next)
    };
    let chosen = choose(status.service(service.as_str()), args.rollout).map_err(refused)?;
    let rollout = RolloutId(chosen.id);
    let Some(gate) = chosen.gates.iter().find(|gate| gate.name == *name) else {
        let names: Vec<&str> = chosen.gates.iter().map(|gate| gate.name.as_str()).collect();
        return Err(refused(match names[..] {
            [] => format!("no gate, alarm or freeze applies to {rollout}"),
            _ if name == FREEZE => "the fleet is not frozen".to_owned(),
            _ => format!("{rollout} has no such gate or alarm; it has {}", names.join(", ")),
        }));
    };
    let description = describe(&service, rollout, Some(chosen));
    Override {
        action: format!("open {name} for {description}"),
        current_state: vec![gate.text.clone()],
        assumption: "this release is safe to deploy now".into(),
        risk: format!(
            "{name} can no longer block or stop {rollout}; it still applies to other rollouts"
        ),
    }
    .confirm(confirmation.yes)?;
    let text = format!("opened {name} for {description}");
    let by = Some(confirmation.operator().into());
    let request = OpenGateRequest {
        service: service.to_string(),
        by,
        rollout: rollout.0,
        gate: name.clone(),
    };
    let revision = context.client.operate(Operation::OpenGate(request)).await?;
    witness::remind(context, &service).await;
    let new_status = context.try_status(&service).await;
    let mut done = Done::for_service("gate open", service, revision).line(text);
    let applies = |other: &ServiceStatus| awaits_gate(other, Some(rollout), name);
    for other in rest_of_push(context, Some(chosen), services, applies).await {
        done = done.line(format!(
            "{name} can still block this push through {other}: `deployinator gate open {name} --service {other} --rollout {rollout} --reason WHY`"
        ));
    }
    context.printer.done(&with_remaining_gates(done, rollout, find(new_status.as_ref(), rollout)));
    Ok(0)
}

/// The named rollout, or else the only one in progress.
fn choose(
    service: Option<&ServiceStatus>,
    requested: Option<RolloutId>,
) -> Result<&Rollout, String> {
    if let Some(id) = requested {
        return find(service, id).ok_or_else(|| format!("{id} is not in progress"));
    }
    match in_progress(service).collect::<Vec<_>>()[..] {
        [] => Err("no rollout is in progress, and a gate opens for one rollout only; push first"
            .to_owned()),
        [only] => Ok(only),
        [first, second, ..] => Err(format!(
            "{} and {} are in progress; choose one with --rollout",
            RolloutId(first.id),
            RolloutId(second.id)
        )),
    }
}
