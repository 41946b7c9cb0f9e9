//! `history` and `whoami`.

use api::Exit;

use super::{Context, stale};
use crate::{args::History, failure::Failure};

pub(super) async fn history(context: &mut Context, args: History) -> Result<u8, Failure> {
    let service = context.service(args.which.name()).await?;
    let history = context.client.history(&service, args.limit).await?;
    context.printer.history(&history);
    Ok(stale(history.stale))
}

pub(super) async fn whoami(context: &mut Context) -> Result<u8, Failure> {
    let known = context.client.who_am_i().await?;
    context.printer.whoami(&known);
    Ok(Exit::Done.code())
}
