//! `setup`: installs or extends a fleet over SSH, through the `provision` crate.

use provision::{options::Setup, setup::Summary};

use super::{Context, operator_name, shared::session};
use crate::{failure::Failure, render::Done};

pub(super) async fn run(context: &mut Context, args: &Setup) -> Result<u8, Failure> {
    provision::setup::check_options(args)?;
    let mut session = session::open(context, &args.ssh).await?;
    let Summary { services, details, next } =
        provision::setup::run(&mut session, args, &operator_name(None)).await?;
    context.finish(&match args.ssh.dry_run {
        true => session::dry_run(Done { services, details, ..Done::plain("setup --dry-run") }),
        false => Done { services, details, next, ..Done::plain("setup") },
    })
}
