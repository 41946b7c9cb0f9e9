//! `resume`: resumes a paused or halted rollout.

use api::{Operation, v1::ResumeRequest};
use model::RolloutId;

use super::{
    Context, operator,
    shared::{follow::watch_command, witness},
};
use crate::{args::RolloutControl, failure::Failure, render::Done};

pub(super) async fn run(context: &mut Context, args: RolloutControl) -> Result<u8, Failure> {
    let service = context.service(args.service_arg.name()).await?;
    let by = Some(operator(args.by).into());
    let resume = Operation::Resume(ResumeRequest { service: service.to_string(), by });
    let revision = context.client.operate(resume).await?;
    witness::remind(context, &service).await;
    let now = context.try_status(&service).await;
    let active = now.as_ref().and_then(|now| now.active.as_ref());
    let (text, rollout) = match active {
        Some(active) => {
            let rollout = RolloutId(active.id);
            (format!("resumed {rollout} of {service}: it is {}", active.state()), Some(rollout))
        }
        None => (format!("resumed the rollout of {service}"), None),
    };
    let next = format!("follow it: `{}`", watch_command(&service, rollout));
    context.printer.done(&Done { rollout, ..Done::of("resume", service, revision).line(text).next(next) });
    Ok(0)
}
