//! `resume`: resumes a paused or halted rollout.

use std::collections::BTreeSet;

use api::{
    Operation,
    v1::{ResumeRequest, RolloutWord, ServiceStatus},
};
use model::{RolloutId, ServiceName};

use super::{
    Context, operator,
    shared::{application::for_each, follow::watch_command, gates::in_progress, witness},
};
use crate::{args::RolloutControl, failure::Failure, render::Done};

pub(super) async fn run(context: &mut Context, args: RolloutControl) -> Result<u8, Failure> {
    // One request resumes all services of a push.
    let mut pushes = BTreeSet::new();
    let is_resumable = |service: &ServiceStatus| {
        in_progress(Some(service))
            .find(|rollout| rollout.paused.is_some() || rollout.phase_kind() == RolloutWord::Halted)
            .is_some_and(|rollout| pushes.insert(rollout.id))
    };
    let services = context.select(&args.service_arg, is_resumable).await?;
    for_each(&services, async |service| resume(context, service, &args).await).await
}

async fn resume(
    context: &mut Context,
    service: ServiceName,
    args: &RolloutControl,
) -> Result<u8, Failure> {
    let by = Some(operator(args.by.clone()).into());
    let resume = Operation::Resume(ResumeRequest { service: service.to_string(), by });
    let revision = context.client.operate(resume).await?;
    witness::remind(context, &service).await;
    let status = context.try_status(&service).await;
    let active = status.as_ref().and_then(|status| status.active.as_ref());
    let (text, rollout) = match active {
        Some(active) => {
            let rollout = RolloutId(active.id);
            (format!("resumed {rollout} of {service}: it is {}", active.state()), Some(rollout))
        }
        None => (format!("resumed the rollout of {service}"), None),
    };
    let next = format!("follow it: `{}`", watch_command(&service, rollout));
    context.printer.done(&Done {
        rollout,
        ..Done::for_service("resume", service, revision).line(text).next(next)
    });
    Ok(0)
}
