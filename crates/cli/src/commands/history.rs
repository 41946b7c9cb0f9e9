//! `history`: lists the recent rollouts of a service.

use super::{Context, stale_exit_code};
use crate::{args::History, failure::Failure};

pub(super) async fn run(context: &mut Context, args: History) -> Result<u8, Failure> {
    let service = context.service(args.service_arg.name()).await?;
    let history = context.client.history(&service, args.limit).await?;
    context.printer.history(&history);
    Ok(stale_exit_code(history.stale))
}
