//! `freeze`: holds all rollouts except rollbacks.

use api::{Operation, v1::FreezeRequest};
use model::policy::FREEZE;

use super::{
    Context, operator,
    shared::{fleet_level, gates::all_rollouts},
};
use crate::{
    args::OperatorArgs,
    failure::Failure,
    render::{self, Done},
};

pub(super) async fn run(context: &mut Context, by: OperatorArgs) -> Result<u8, Failure> {
    let before = context.client.status(None).await?;
    fleet_level::check(&before, "a freeze")?;
    let revision = context
        .client
        .operate(Operation::Freeze(FreezeRequest { by: Some(operator(by).into()) }))
        .await?;
    let mut done = Done::for_services("freeze", Vec::new(), revision)
        .line("the fleet is frozen: pushes, restarts, reboots and bin/contract wait")
        .line("rollbacks, maintenance and updates that a host has begun continue");
    done.details.extend(
        before.freeze.iter().map(|old| format!("it was already frozen {}", render::frozen_by(old))),
    );
    for (name, rollout) in all_rollouts(&before) {
        if rollout.overrides.iter().any(|it| it.gate == FREEZE) {
            done.details.push(format!(
                "{name} continues, because an operator has opened the freeze for it"
            ));
        } else if rollout.downtime.is_some_and(|it| it.stopped) {
            done.details.push(format!("{name} continues until its stopped hosts serve again"));
        }
    }
    context.printer.done(&done.next("to end the freeze: `deployinator thaw`"));
    Ok(0)
}
