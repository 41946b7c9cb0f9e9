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
    args::By,
    failure::Failure,
    render::{self, Done},
};

pub(super) async fn thaw(context: &mut Context, by: By) -> Result<u8, Failure> {
    let before = context.client.status(None).await?;
    fleet_level::check(&before, "a freeze")?;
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
