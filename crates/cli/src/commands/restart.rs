//! `restart`: starts a rolling restart.

use super::{
    Context, operator,
    shared::{follow::begun, witness},
};
use crate::{args::Begin, failure::Failure};

pub(super) async fn restart(context: &mut Context, args: Begin) -> Result<u8, Failure> {
    let service = context.service(args.which.name()).await?;
    witness::check(context, &service, args.wait.witness).await?;
    let pushed = context.client.restart(&service, operator(args.by)).await?;
    begun(context, &[service], pushed, &args.wait).await
}
