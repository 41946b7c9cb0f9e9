//! `system`: releases of the hosts' whole systems, and rolling reboots.

pub(super) mod pack;
pub(super) mod witness;

use model::ServiceName;

use super::{
    Context, asking, back, events, follow, gates, level, operator, rollouts, sign, status, stopping,
};
use crate::{
    args::{Reboot, System},
    failure::Failure,
};

pub(super) async fn run(context: &mut Context, args: System) -> Result<u8, Failure> {
    match args {
        System::Push(args) => rollouts::push(context, args).await,
        System::Rollback(args) => back::rollback(context, args).await,
        System::Reboot(args) => reboot(context, args).await,
        System::Pack(args) => {
            context.printer.index(&pack::pack(&args).await?);
            Ok(0)
        }
        System::Sign(args) => sign::sign(context, args).await,
        System::Status(args) => status::status(context, args).await,
        System::History(args) => asking::history(context, args).await,
        System::Watch(args) => follow::watch(context, args).await,
        System::Events(args) => events::events(context, args).await,
        System::Pause(args) => stopping::pause(context, args).await,
        System::Resume(args) => stopping::resume(context, args).await,
        System::Approve(args) => gates::approve(context, args).await,
        System::Abort(args) => stopping::abort(context, args).await,
    }
}

async fn reboot(context: &mut Context, args: Reboot) -> Result<u8, Failure> {
    let system = [ServiceName::system()];
    level::require(context, Some("a rolling reboot")).await?;
    witness::check(context, &system[0], args.wait.witness).await?;
    let pushed = context.client.reboot(args.if_needed, operator(args.by)).await?;
    rollouts::begun(context, &system, pushed, &args.wait).await
}
