//! `setup`: installs or extends a fleet over SSH, through the `provision` crate.

use std::path::Path;

use provision::{FleetFile, Summary, options::Setup};

use super::{Context, shared::session};
use crate::{failure::Failure, render::Done};

pub(super) async fn run(context: &mut Context, args: &Setup) -> Result<u8, Failure> {
    provision::setup::check_options(args)?;
    if args.export {
        let session = session::for_export(context, &args.ssh).await?;
        context.printer.fleet_file(&provision::export(&session).await?);
        if context.printer.is_closed() {
            return Err(Failure::new(api::Exit::Failed, "the export could not be written", None));
        }
        return Ok(0);
    }
    if let Some(path) = args.file.as_ref().filter(|_| context.options.fleet.is_none()) {
        context.options.fleet = Some(FleetFile::read(path)?.fleet.to_string());
    }

    let args = &with_project(args).unwrap_or_else(|| args.clone());
    let mut session = session::open(context, &args.ssh).await?;
    let Summary { services, details, next } = provision::setup::run(&mut session, args).await?;
    context.finish(&match args.ssh.dry_run {
        true => session::dry_run(Done { services, details, ..Done::plain("setup --dry-run") }),
        false => Done { services, details, next, ..Done::plain("setup") },
    })
}

/// Adds the manifest of the current folder, if it has a valid one.
fn with_project(args: &Setup) -> Option<Setup> {
    let manifest = manifest::read(Path::new("."), None).ok()?;
    let application = manifest.application().ok()??;
    let names = application.record.services.iter().map(|it| it.name.clone());
    let project = names.zip(application.services.iter().map(|it| it.port)).collect();
    Some(Setup { project, manifest: application.record.clone(), ..args.clone() })
}
