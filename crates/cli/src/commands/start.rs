//! `start`: starts a stopped service.

use api::{Operation, v1::ServiceRequest};

use super::{
    Context, operator,
    shared::wait::{Goal, wait_for_service},
};
use crate::{args::Start, failure::Failure, render::Done};

pub(super) async fn run(context: &mut Context, args: Start) -> Result<u8, Failure> {
    let service = context.service(args.service_arg.name()).await?;
    let was_running = context.try_status(&service).await.is_some_and(|before| before.stopped.is_none());
    let request = ServiceRequest { service: service.to_string(), by: Some(operator(args.by).into()) };
    let revision = context.client.operate(Operation::Start(request)).await?;
    let text = if was_running { "was not stopped" } else { "is starting on all hosts that are not drained" };
    let done = Done::of("start", service.clone(), revision)
        .line(format!("{service} {text}"))
        .next(format!("check its hosts: `deployinator status {service}`"));
    context.printer.done(&done);
    wait_for_service(context, service, &args.wait, Goal::In).await
}
