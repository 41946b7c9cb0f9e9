//! `status`, `history` and `whoami`.

use api::Exit;

use super::{Context, exit_of, stale};
use crate::{
    args::{History, Status},
    failure::Failure,
};

pub(super) async fn status(context: &mut Context, args: Status) -> Result<u8, Failure> {
    let status = context.client.status(args.service.only().as_ref()).await?;
    context.printer.status(&status, args.all);
    let is_alarming = status.with_system().any(|service| service.capacity().condition.is_alarming());
    Ok(if args.check && is_alarming && !status.stale { Exit::Failed.code() } else { exit_of(&status) })
}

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
