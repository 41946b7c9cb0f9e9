//! `approve`, `gate open`, `freeze` and `thaw`.

use api::{
    Exit, Operation,
    v1::{
        ApproveRequest, FreezeRequest, GateState, OpenGateRequest, Rollout, RolloutWord, ServiceStatus,
        StatusResponse,
    },
};
use model::{RolloutId, ServiceName, policy::FREEZE};

use super::{Context, check_quorum, confirm::Override, follow::watching, level, operator, system::witness};
use crate::{
    args::{Approve, By, OpenGate},
    failure::Failure,
    render::{self, Done},
};

pub(super) async fn approve(context: &mut Context, args: Approve) -> Result<u8, Failure> {
    let Approve { rollout, which, gate, by } = args;
    let service = context.service(which.name()).await?;
    let status = context.client.status(Some(&service)).await?;
    level::check(&status, "an approval")?;
    let option = gate.as_ref().map(|gate| format!(" --gate {gate}")).unwrap_or_default();
    let command = format!("deployinator approve {rollout} --service {service}") + &option;
    let request = ApproveRequest {
        service: service.to_string(),
        by: Some(operator(by).into()),
        rollout: rollout.0,
        gate,
    };
    let answer = context.client.operate(Operation::Approve(request)).await;
    let revision = answer.map_err(|error| with_approval_hint(error.into(), &command))?;
    let now = context.look(&service).await;
    let (before, after) = (find(status.service(service.as_str()), rollout), find(now.as_ref(), rollout));
    let named = describe(&service, rollout, before);
    let text = if before.zip(after).is_some_and(|(before, after)| before.approvals == after.approvals) {
        format!("{named} already has this approval, or does not need it")
    } else {
        format!("approved {named}")
    };
    witness::remind(context, &service).await;
    context.printer.done(&with_outlook(Done::of("approve", service, revision).says(text), rollout, after));
    Ok(0)
}

/// The agent reports a self-approval like a missing role, so only its text tells them apart.
fn with_approval_hint(failure: Failure, command: &str) -> Failure {
    if !failure.text.contains("another deployer must approve") {
        return failure;
    }
    let next = format!(
        "ask another deployer to run `{command}`; a team of one can set self_approval = true for the gate"
    );
    Failure { next: Some(next), ..failure }
}

pub(super) async fn open(context: &mut Context, args: OpenGate) -> Result<u8, Failure> {
    let OpenGate { name, which, rollout, word } = args;
    let service = context.service(which.name()).await?;
    let status = context.client.status(Some(&service)).await?;
    level::check(&status, "opening a gate")?;
    check_quorum(&status, "open a gate")?;
    let refused = |why: String| {
        let next = format!("see its rollouts and gates: `deployinator status {service}`");
        Failure::new(Exit::Rejected, format!("open {name} for {service}: {why}"), Some(&next))
    };
    let chosen = choose(status.service(service.as_str()), rollout).map_err(refused)?;
    let rollout = RolloutId(chosen.id);
    let Some(gate) = chosen.gates.iter().find(|gate| gate.name == name) else {
        let names: Vec<&str> = chosen.gates.iter().map(|gate| gate.name.as_str()).collect();
        return Err(refused(match names[..] {
            [] => format!("no gate, alarm or freeze applies to {rollout}"),
            _ if name == FREEZE => "the fleet is not frozen".to_owned(),
            _ => format!("{rollout} has no such gate or alarm; it has {}", names.join(", ")),
        }));
    };
    let named = describe(&service, rollout, Some(chosen));
    Override {
        what: format!("open {name} for {named}"),
        now: vec![gate.text.clone()],
        assumes: "this release is safe to deploy now".into(),
        risk: format!("{name} can no longer hold or stop {rollout}; it still applies to other rollouts"),
    }
    .confirm(word.yes)?;
    let text = format!("opened {name} for {named}");
    let by = Some(word.operator().into());
    let request = OpenGateRequest { service: service.to_string(), by, rollout: rollout.0, gate: name };
    let revision = context.client.operate(Operation::OpenGate(request)).await?;
    witness::remind(context, &service).await;
    let now = context.look(&service).await;
    let done = Done::of("gate open", service, revision).says(text);
    context.printer.done(&with_outlook(done, rollout, find(now.as_ref(), rollout)));
    Ok(0)
}

fn in_progress(service: Option<&ServiceStatus>) -> impl Iterator<Item = &Rollout> {
    service.into_iter().flat_map(|it| it.active.iter().chain(&it.next))
}

fn find(service: Option<&ServiceStatus>, id: RolloutId) -> Option<&Rollout> {
    in_progress(service).find(|rollout| rollout.id == id.0)
}

/// The named rollout, or else the only one in progress.
fn choose(service: Option<&ServiceStatus>, named: Option<RolloutId>) -> Result<&Rollout, String> {
    if let Some(id) = named {
        return find(service, id).ok_or_else(|| format!("{id} is not in progress"));
    }
    match in_progress(service).collect::<Vec<_>>()[..] {
        [] => Err("no rollout is in progress, and a gate opens for one rollout only; push first".to_owned()),
        [only] => Ok(only),
        [first, second, ..] => Err(format!(
            "{} and {} are in progress; choose one with --rollout",
            RolloutId(first.id),
            RolloutId(second.id)
        )),
    }
}

fn describe(service: &ServiceName, id: RolloutId, rollout: Option<&Rollout>) -> String {
    let release = rollout.and_then(|it| it.target.as_ref()).map(|it| format!(" ({})", it.id));
    format!("{id} of {service}{}", release.unwrap_or_default())
}

/// Adds the gates that the rollout has yet to pass, and the next step.
fn with_outlook(mut done: Done, id: RolloutId, rollout: Option<&Rollout>) -> Done {
    let gates = rollout.into_iter().flat_map(|it| &it.gates);
    let closed =
        gates.filter(|it| matches!(it.state(), GateState::Closed | GateState::Firing | GateState::Unknown));
    done.says.extend(closed.map(|gate| format!("remaining: {}", render::gate_line(gate))));
    let service = &done.services[0];
    let next = if rollout.is_some_and(|it| it.paused.is_some() || it.phase_word() == RolloutWord::Halted) {
        format!("it is still paused or halted; to continue: `deployinator resume --service {service}`")
    } else {
        format!("follow it: `{}`", watching(service, Some(id)))
    };
    Done { rollout: Some(id), ..done.next(next) }
}

pub(super) async fn freeze(context: &mut Context, by: By) -> Result<u8, Failure> {
    let before = context.client.status(None).await?;
    level::check(&before, "a freeze")?;
    let revision =
        context.client.operate(Operation::Freeze(FreezeRequest { by: Some(operator(by).into()) })).await?;
    let mut done = Done::of_all("freeze", Vec::new(), revision)
        .says("the fleet is frozen: pushes, restarts, reboots and bin/contract wait")
        .says("rollbacks, maintenance and updates that a host has begun continue");
    done.says
        .extend(before.freeze.iter().map(|old| format!("it was already frozen {}", render::frozen_by(old))));
    for (name, rollout) in all_rollouts(&before) {
        if rollout.overrides.iter().any(|it| it.gate == FREEZE) {
            done.says.push(format!("{name} continues, because an operator has opened the freeze for it"));
        } else if rollout.downtime.is_some_and(|it| it.stopped) {
            done.says.push(format!("{name} continues until its stopped hosts serve again"));
        }
    }
    context.printer.done(&done.next("to end the freeze: `deployinator thaw`"));
    Ok(0)
}

pub(super) async fn thaw(context: &mut Context, by: By) -> Result<u8, Failure> {
    let before = context.client.status(None).await?;
    level::check(&before, "a freeze")?;
    let revision =
        context.client.operate(Operation::Thaw(FreezeRequest { by: Some(operator(by).into()) })).await?;
    let mut done = Done::of_all("thaw", Vec::new(), revision).says(match &before.freeze {
        Some(freeze) => format!("thawed the fleet; it was frozen {}", render::frozen_by(freeze)),
        None => "the fleet is not frozen".to_owned(),
    });
    for (name, rollout) in all_rollouts(&before) {
        if rollout.gates.iter().any(|gate| gate.name == FREEZE && gate.state() == GateState::Closed) {
            done.says.push(format!("it no longer holds {name}"));
        }
    }
    context.printer.done(&done.next("check the fleet: `deployinator status`"));
    Ok(0)
}

/// The fleet's rollouts in progress, each with a name such as "r12 of web".
fn all_rollouts(status: &StatusResponse) -> impl Iterator<Item = (String, &Rollout)> {
    let rollouts = status.with_system().flat_map(|service| in_progress(Some(service)));
    rollouts.map(|it| (format!("{} of {}", RolloutId(it.id), it.service), it))
}
