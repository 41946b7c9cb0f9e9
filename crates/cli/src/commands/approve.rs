//! `approve`: approves a rollout's gates.

use api::{
    ClientError, Operation,
    v1::{ApproveRequest, GatePoint, GateStatus, ServiceStatus},
};
use model::ServiceName;

use super::{
    Context, operator,
    shared::{
        application::for_each,
        confirm, fleet_level,
        gates::{describe, find, is_closed, rest_of_push, with_remaining_gates},
        witness,
    },
};
use crate::{
    args::Approve,
    failure::Failure,
    render::{Done, warn},
};

pub(super) async fn run(context: &mut Context, args: Approve) -> Result<u8, Failure> {
    let services =
        context.select(&args.service_arg, |service| needs_approval(service, &args)).await?;
    for_each(&services, async |service| approve(context, service, &services, &args).await).await
}

/// The closed gates that the approval can count for.
fn approved_gates<'a>(
    service: &'a ServiceStatus,
    args: &'a Approve,
) -> impl Iterator<Item = &'a GateStatus> {
    let policy = service.effective_policy();
    let gates = find(Some(service), args.rollout).into_iter().flat_map(|rollout| &rollout.gates);
    gates.filter(move |gate| {
        is_closed(gate)
            && args.gate.as_ref().is_none_or(|name| *name == gate.name)
            && policy.gates.iter().any(|rule| rule.name == gate.name && rule.approvals > 0)
    })
}

fn needs_approval(service: &ServiceStatus, args: &Approve) -> bool {
    approved_gates(service, args).next().is_some()
}

/// An approval counts from now on, also for a gate that was meant for a review of the canary.
fn confirm_early(service: &ServiceStatus, args: &Approve) -> Result<(), Failure> {
    let Some(rollout) = find(Some(service), args.rollout) else { return Ok(()) };
    // The first service of a joint push has the canary.
    if rollout.waves > 0 || rollout.joint.first().is_some_and(|it| *it != service.service) {
        return Ok(());
    }
    let next = approved_gates(service, args).min_by_key(|gate| gate.at);
    let Some(gate) = next.filter(|it| matches!(it.at(), GatePoint::Wave | GatePoint::Done)) else {
        return Ok(());
    };

    warn(&format!(
        "the gate {} comes after the canary, but no host has this release yet. To review the canary, approve later",
        gate.name
    ));
    if confirm::must_confirm() { confirm::prompt("approve") } else { Ok(()) }
}

async fn approve(
    context: &mut Context,
    service: ServiceName,
    chosen: &[ServiceName],
    args: &Approve,
) -> Result<u8, Failure> {
    let rollout = args.rollout;
    let status = context.client.status(Some(&service)).await?;
    fleet_level::check(&status, "an approval")?;
    if let Some(first) = status.service(service.as_str()).filter(|_| service == chosen[0]) {
        confirm_early(first, args)?;
    }
    let option = args.gate.as_ref().map(|gate| format!(" --gate {gate}")).unwrap_or_default();
    let command = |service: &ServiceName| {
        format!("deployinator approve {rollout} --service {service}") + &option
    };
    let request = ApproveRequest {
        service: service.to_string(),
        by: Some(operator(args.by.clone()).into()),
        rollout: rollout.0,
        gate: args.gate.clone(),
    };
    let answer = context.client.operate(Operation::Approve(request)).await;
    let revision = answer.map_err(|error| with_approval_hint(error, &command(&service)))?;
    let new_status = context.try_status(&service).await;
    let before = find(status.service(service.as_str()), rollout);
    let after = find(new_status.as_ref(), rollout);
    let description = describe(&service, rollout, before);
    let text =
        if before.zip(after).is_some_and(|(before, after)| before.approvals == after.approvals) {
            format!("{description} already has this approval, or does not need it")
        } else {
            format!("approved {description}")
        };
    witness::remind(context, &service).await;
    let mut done = Done::for_service("approve", service, revision).line(text);
    for other in rest_of_push(context, before, chosen, |other| needs_approval(other, args)).await {
        done = done.line(format!(
            "{other} is part of this push, and needs its own approval: `{}`",
            command(&other)
        ));
    }
    context.printer.done(&with_remaining_gates(done, rollout, after));
    Ok(0)
}

/// Adds advice to a refused self-approval.
fn with_approval_hint(error: ClientError, command: &str) -> Failure {
    if !matches!(&error, ClientError::Refused { code: Some(code), .. } if &**code == "self_approval")
    {
        return error.into();
    }
    let next = format!(
        "ask another deployer to run `{command}`; a team of one can set self_approval = true for the gate"
    );
    Failure { next: Some(next), ..error.into() }
}
