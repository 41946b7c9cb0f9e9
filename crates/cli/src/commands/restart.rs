//! `restart`: starts a rolling restart.

use super::{
    Context, operator,
    shared::{
        follow::{IfDown, report_and_follow},
        witness,
    },
};
use crate::{args::Restart, failure::Failure};

pub(super) async fn run(context: &mut Context, args: Restart) -> Result<u8, Failure> {
    let service = context.service(args.service_arg.name()).await?;
    witness::check(context, &service, args.wait.witness).await?;
    let pushed = context.client.restart(&service, operator(args.by)).await?;
    report_and_follow(context, &[service], pushed, &args.wait, IfDown::Fail).await
}
