//! `system`: releases of the hosts' whole systems, and rolling reboots.

pub(super) mod pack;

use model::ServiceName;

use super::{
    Context, abort, approve, events, history, operator, pause, push, resume, rollback,
    shared::{fleet_level, follow, scratch, witness},
    sign, status, watch,
};
use crate::{
    args::{Reboot, System},
    failure::Failure,
};

pub(super) async fn run(context: &mut Context, args: System) -> Result<u8, Failure> {
    match args {
        System::Push(args) => push::run(context, *args).await,
        System::Rollback(args) => rollback::run(context, args).await,
        System::Reboot(args) => reboot(context, args).await,
        System::Pack(args) => {
            context.printer.index(&scratch::with_cleanup(pack::pack(&args)).await?);
            Ok(0)
        }
        System::Sign(args) => sign::run(context, args).await,
        System::Status(args) => status::run(context, args).await,
        System::History(args) => history::run(context, args).await,
        System::Watch(args) => watch::run(context, args).await,
        System::Events(args) => events::run(context, args).await,
        System::Pause(args) => pause::run(context, args).await,
        System::Resume(args) => resume::run(context, args).await,
        System::Approve(args) => approve::run(context, args).await,
        System::Abort(args) => abort::run(context, args).await,
    }
}

async fn reboot(context: &mut Context, args: Reboot) -> Result<u8, Failure> {
    let system = [ServiceName::system()];
    fleet_level::require(context, Some("a rolling reboot")).await?;
    witness::check(context, &system[0], args.wait.witness).await?;
    let pushed = context.client.reboot(args.if_needed, operator(args.by)).await?;
    follow::report_and_follow(context, &system, pushed, &args.wait, follow::IfDown::Fail).await
}
