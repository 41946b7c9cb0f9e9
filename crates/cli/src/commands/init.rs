//! `init`: writes a `deployinator.toml` for the project in the current folder.

mod dockerfile;
mod mix;
mod project;
#[cfg(test)]
mod tests;

use std::{
    fs::File,
    io::{self, Write as _},
    path::Path,
};

use api::Exit;

use self::project::Project;
use crate::{
    args::Init,
    failure::Failure,
    render::{Done, Printer},
};

const SCHEMA: &str = include_str!("../../../../docs/deployinator.schema.json");

pub(super) fn run(printer: &mut Printer, args: &Init) -> Result<u8, Failure> {
    if args.schema {
        // The reader may have left, as `head` does.
        let _ = io::stdout().write_all(SCHEMA.as_bytes());
        return Ok(Exit::Done.code());
    }
    let project = Project::detect(Path::new("."));
    let written =
        File::create_new(manifest::FILE).and_then(|mut file| file.write_all(project.manifest().as_bytes()));
    written.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            let next = "edit it, or move it away and run init again";
            Failure::new(Exit::Rejected, format!("{} already exists", manifest::FILE), Some(next))
        }
        _ => Failure::new(Exit::Failed, format!("write {}: {error}", manifest::FILE), None),
    })?;
    let services = project.services();
    let names: Vec<String> = services.iter().map(ToString::to_string).collect();
    let mut done = Done::plain("init").line(format!(
        "wrote {} for {}: {}",
        manifest::FILE,
        project.kind,
        names.join(", ")
    ));
    done.details.extend(project.notes.iter().cloned());
    printer.done(&Done { services, ..done }.next(project.next_step()));
    Ok(Exit::Done.code())
}
