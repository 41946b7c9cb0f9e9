//! `data`: saves, restores and moves persistent folders. The agent that has a stream stops and
//! starts the services, so an interrupted command has nothing to undo.

mod archive;
pub(super) mod backup;
mod location;
mod migrations;
mod outage;
pub(super) mod recovery;
mod relocate;
mod restore;
mod save;
mod transfer;

use api::v1::ServiceStatus;

use super::{
    Context, check_quorum, into_service,
    shared::{confirm, fleet_level},
};
use crate::{
    args::{Data, DataArgs},
    failure::Failure,
};

/// Completes the sentence that announces the stop of a save.
const STOP_LENGTH: &str =
    "while the host copies the data to its own disk, or, if it cannot, for the whole download";

pub(super) async fn run(context: &mut Context, args: Data) -> Result<u8, Failure> {
    match args {
        Data::Save(args) => save::run(context, &args).await,
        Data::Restore(args) => restore::run(context, &args).await,
        Data::Move(args) => relocate::run(context, &args).await,
    }
}

/// The current status of the selected service.
async fn service(context: &Context, args: &DataArgs) -> Result<ServiceStatus, Failure> {
    let name = context.service_where(args.service_arg.name(), ServiceStatus::has_folders).await?;
    let status = context.client.status(Some(&name)).await?;
    check_quorum(&status, &format!("find the data of {name}"))?;
    fleet_level::check_at_least(model::fleet::since::DATA_HOSTS, &status, "this command")?;
    into_service(status, &name).ok_or_else(|| {
        Failure::rejected(format!("{name} has no host"), "list the services: `deployinator status`")
    })
}

/// Prints the effect of a command that stops the services `stopped`, and asks unless `--yes` is
/// set.
async fn announce(
    context: &mut Context,
    yes: bool,
    stopped: &[String],
    effect: &str,
) -> Result<(), Failure> {
    outage::warn_of_probations(&context.client.status(None).await?, stopped);
    if !yes && !confirm::can_prompt() {
        return Err(Failure::usage(effect, "add --yes to confirm"));
    }
    if yes {
        context.printer.notice(effect);
        return Ok(());
    }
    crate::render::warn(effect);
    confirm::prompt("stop the service")
}
