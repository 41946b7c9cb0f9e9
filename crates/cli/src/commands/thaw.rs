//! `thaw`: ends the freeze.

use api::{
    Operation,
    v1::{FreezeRequest, GateState},
};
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
        .operate(Operation::Thaw(FreezeRequest { by: Some(operator(by).into()) }))
        .await?;
    let mut done = Done::for_services("thaw", Vec::new(), revision).line(match &before.freeze {
        Some(freeze) => format!("thawed the fleet; it was frozen {}", render::frozen_by(freeze)),
        None => "the fleet is not frozen".to_owned(),
    });
    for (name, rollout) in all_rollouts(&before) {
        if rollout.gates.iter().any(|gate| gate.name == FREEZE && gate.state() == GateState::Closed)
        {
            done.details.push(format!("it no longer blocks {name}"));
        }
    }
    context.printer.done(&done.next("check the fleet: `deployinator status`"));
    Ok(0)
}
