//! `init`: writes a `deployinator.toml` and an ignore file for the project in the current folder.

mod command;
mod data;
mod dockerfile;
mod files;
mod frameworks;
mod healthcheck;
mod ignore_file;
mod mix;
mod name;
mod previous;
mod probe;
mod procfile;
mod project;
mod python;
mod storage;
mod template;
#[cfg(test)]
mod tests;

use std::{
    env,
    fs::File,
    io::{self, Write as _},
    time::Duration,
};

use api::{Exit, v1::StatusResponse};

use self::project::Project;
use super::{Context, connection, shared::confirm};
use crate::{args::Init, failure::Failure, render::Done};

const SCHEMA: &str = include_str!("../../../../docs/deployinator.schema.json");
/// `init` also works without a fleet, and must not wait long for one.
const FLEET_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn run(context: &mut Context, args: &Init) -> Result<u8, Failure> {
    if args.schema {
        // Ignore a broken pipe, as with `| head`.
        crate::render::stdout::write(SCHEMA.as_bytes());
        return Ok(Exit::Done.code());
    }
    let root = env::current_dir().map_err(|error| {
        Failure::new(Exit::Failed, format!("find the current folder: {error}"), None)
    })?;
    let mut project = Project::detect(&root);
    if let Some(service) = &args.service {
        project.rename_services(service);
    }
    if let Some(port) = args.port {
        project.set_port(port);
    }
    let services = project
        .service_names()
        .map_err(|error| Failure::rejected(error.to_string(), "choose a shorter --service"))?;
    let name = match &args.name {
        Some(name) => name.to_string(),
        None => name::derive(&root, project.declared_name.as_deref()),
    };
    if !project.persistent.is_empty() && confirm::may_ask() && !root.join(manifest::FILE).exists() {
        project.data = data::ask(&project);
    }

    let fleet = tokio::time::timeout(FLEET_TIMEOUT, fleet_status(context)).await.ok().flatten();
    project.fleet_level = fleet.as_ref().map(|fleet| fleet.fleet_level);

    let text = template::render(&project, &name);
    let written =
        File::create_new(manifest::FILE).and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            let next = "edit it, or move it away and run init again";
            Failure::rejected(format!("{} already exists", manifest::FILE), next)
        }
        _ => Failure::new(Exit::Failed, format!("write {}: {error}", manifest::FILE), None),
    })?;
    let names: Vec<String> = services.iter().map(ToString::to_string).collect();
    let mut done = Done::plain("init").line(format!(
        "wrote {} for {}: {}",
        manifest::FILE,
        project.kind,
        names.join(", ")
    ));
    done.details.push(format!("the application is named {name}"));
    done.details.extend(fleet.and_then(|fleet| taken_name_note(&fleet, &names, &name)));
    done.details.extend(project.all_notes());
    done.details.extend(ignore_file::write(&root, &project)?);
    if project.fleet_level.is_none() {
        done.details
            .push("no fleet answers; if you have none yet, see `deployinator setup --help`".into());
    }
    context.printer.done(&Done { services, ..done }.next(project.next_step(&name)));
    Ok(Exit::Done.code())
}

/// Names a service that another application of the fleet already has.
fn taken_name_note(fleet: &StatusResponse, services: &[String], own: &str) -> Option<String> {
    fleet.services.iter().filter(|it| services.contains(&it.service)).find_map(|service| {
        let other = service.application_name().filter(|other| *other != own)?;
        Some(format!(
            "the fleet's service {} belongs to {other}. For a second application, delete the file, \
             and run `deployinator init --service NAME`, with a free name, and a free port in --port",
            service.service
        ))
    })
}

async fn fleet_status(context: &Context) -> Option<StatusResponse> {
    let client = connection::client(&context.options).await.ok()?;
    client.brief().without_retries().status(None).await.ok()
}
