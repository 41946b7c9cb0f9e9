//! `abort`: aborts the active rollout, and by default rolls it back.

use api::{
    Operation,
    v1::{AbortRequest, PartState, Rollout, RolloutWord},
};
use model::RolloutId;

use super::{
    Context, operator,
    shared::{
        follow::watching,
        host_counts::{all, count},
        witness,
    },
};
use crate::{
    args::{Abort, Of},
    failure::Failure,
    render::{Done, short},
};

pub(super) async fn abort(context: &mut Context, args: Abort) -> Result<u8, Failure> {
    let Abort { of: Of { which, by }, leave } = args;
    let service = context.service(which.name()).await?;
    let seen = context.client.status(Some(&service)).await.ok();
    // With two concurrent aborts, the second must not abort the rollback that the first started.
    let basis = seen.as_ref().and_then(|seen| super::basis(seen, &service));
    let before = seen.and_then(|seen| super::only(seen, &service)?.active);
    let by = Some(operator(by).into());
    let abort = Operation::Abort(AbortRequest { service: service.to_string(), by, leave, basis });
    let revision = context.client.operate(abort).await?;
    let now = context.look(&service).await;
    let given_up = before.as_ref().map(|before| RolloutId(before.id));
    let named = given_up.map_or_else(|| "the rollout".to_owned(), |rollout| rollout.to_string());
    let back = now.as_ref().and_then(|now| now.active.as_ref()).filter(|active| active.is_rollback());
    let mut done = Done::of("abort", service.clone(), revision);
    done.rollout = given_up;
    done.rollback = back.map(|back| RolloutId(back.id));
    let (text, next) = if let Some(back) = back {
        witness::remind(context, &service).await;
        let none = if service.is_system() { "the original system" } else { "no release" };
        let to = back.target.as_ref().map_or_else(|| none.to_owned(), |to| short(&to.id));
        let left = all(back) - count(back, PartState::Changed);
        let hosts = if left == 1 { "1 host".to_owned() } else { format!("{left} hosts") };
        (
            format!("aborted {named} of {service}: {} rolls {hosts} back to {to}", RolloutId(back.id)),
            format!(
                "follow it (exit code 1 if the rollback succeeds, 2 if it fails): `{}`",
                watching(&service, given_up)
            ),
        )
    } else if now.as_ref().is_some_and(|now| now.mixed) {
        (
            format!("aborted {named} of {service} without a rollback: hosts run different releases"),
            "push the release that all hosts should run".to_owned(),
        )
    } else {
        (
            untouched(&named, &service, before.as_ref()),
            format!("review it: `deployinator history --service {service}`"),
        )
    };
    done = done.says(text);
    if let Some(before) = before.filter(|before| !before.joint.is_empty()) {
        done = done.says(format!("this applies to all services of the push: {}", before.joint.join(", ")));
    }
    context.printer.done(&done.next(next));
    Ok(0)
}

fn untouched(named: &str, service: &model::ServiceName, before: Option<&Rollout>) -> String {
    match before.map(Rollout::phase_word) {
        Some(RolloutWord::Queued | RolloutWord::Staging | RolloutWord::Migrating) => {
            format!("aborted {named} of {service}; no host was changed")
        }
        _ => format!("aborted {named} of {service}"),
    }
}
