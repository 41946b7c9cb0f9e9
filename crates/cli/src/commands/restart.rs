//! `restart`: starts a rolling restart.

use api::v1::ServiceStatus;
use model::ServiceName;

use super::{
    Context, operator,
    shared::{
        application::warn_of_skipped,
        argument::services_of,
        follow::{IfDown, report_and_follow},
        overlap, witness,
    },
};
use crate::{args::Restart, failure::Failure};

pub(super) async fn run(context: &mut Context, args: Restart) -> Result<u8, Failure> {
    let is_running = |service: &ServiceStatus| {
        service.stopped.is_none() && (service.completed.is_some() || service.active.is_some())
    };
    let mut named = match &args.service_arg.named {
        Some(name) => services_of(name, context.find_application(Some(name)).await?, is_running),
        None => Vec::new(),
    };
    named.extend(args.service_arg.service.clone());
    let services = context.services_where(named, is_running).await?;
    overlap::confirm_restart(context, "restart", &services).await?;
    for (at, service) in services.iter().enumerate() {
        let result = restart(context, service.clone(), &args).await;
        // Stop at the first failure, because its cause may break the next service too.
        if result != Ok(0) {
            warn_of_skipped(&services[at + 1..]);
            return result;
        }
    }
    Ok(0)
}

async fn restart(
    context: &mut Context,
    service: ServiceName,
    args: &Restart,
) -> Result<u8, Failure> {
    witness::check(context, &service, args.wait.witness).await?;
    let pushed = context.client.restart(&service, operator(args.by.clone())).await?;
    report_and_follow(context, &[service], pushed, &args.wait, IfDown::Fail).await
}
