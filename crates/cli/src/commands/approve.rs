//! `approve`: approves a rollout's gates.

use api::{ClientError, Operation, v1::ApproveRequest};

use super::{
    Context, operator,
    shared::{
        fleet_level,
        gates::{describe, find, with_remaining_gates},
        witness,
    },
};
use crate::{args::Approve, failure::Failure, render::Done};

pub(super) async fn run(context: &mut Context, args: Approve) -> Result<u8, Failure> {
    let Approve { rollout, service_arg, gate, by } = args;
    let service = context.service(service_arg.name()).await?;
    let status = context.client.status(Some(&service)).await?;
    fleet_level::check(&status, "an approval")?;
    let option = gate.as_ref().map(|gate| format!(" --gate {gate}")).unwrap_or_default();
    let command = format!("deployinator approve {rollout} --service {service}") + &option;
    let request = ApproveRequest {
        service: service.to_string(),
        by: Some(operator(by).into()),
        rollout: rollout.0,
        gate,
    };
    let answer = context.client.operate(Operation::Approve(request)).await;
    let revision = answer.map_err(|error| with_approval_hint(error, &command))?;
    let now = context.try_status(&service).await;
    let (before, after) = (find(status.service(service.as_str()), rollout), find(now.as_ref(), rollout));
    let named = describe(&service, rollout, before);
    let text = if before.zip(after).is_some_and(|(before, after)| before.approvals == after.approvals) {
        format!("{named} already has this approval, or does not need it")
    } else {
        format!("approved {named}")
    };
    witness::remind(context, &service).await;
    context.printer.done(&with_remaining_gates(
        Done::of("approve", service, revision).line(text),
        rollout,
        after,
    ));
    Ok(0)
}

/// Adds advice to a refused self-approval.
fn with_approval_hint(error: ClientError, command: &str) -> Failure {
    if !matches!(&error, ClientError::Refused { code: Some(code), .. } if &**code == "self_approval") {
        return error.into();
    }
    let next = format!(
        "ask another deployer to run `{command}`; a team of one can set self_approval = true for the gate"
    );
    Failure { next: Some(next), ..error.into() }
}
