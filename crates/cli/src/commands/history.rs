//! `history`: lists the recent rollouts of a service.

use super::{Context, stale};
use crate::{args::History, failure::Failure};

pub(super) async fn history(context: &mut Context, args: History) -> Result<u8, Failure> {
    let service = context.service(args.which.name()).await?;
    let history = context.client.history(&service, args.limit).await?;
    context.printer.history(&history);
    Ok(stale(history.stale))
}
