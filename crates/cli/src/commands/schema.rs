//! `schema`: shows the database's history, and records a restore.

use std::collections::BTreeSet;

use api::{
    Operation,
    v1::{Release, ServiceStatus, SetSchemaRequest, StatusResponse},
};
use model::{advice::Rollback, fleet::since};

use super::{
    Context, into_service,
    shared::{confirm::Override, fleet_level, lookup},
    status_exit_code,
};
use crate::{
    args::{Schema, SchemaSet},
    failure::Failure,
    render::{self, Done},
};

pub(super) async fn run(context: &mut Context, args: Schema) -> Result<u8, Failure> {
    match args {
        Schema::Show(args) => {
            let status = context.client.status(args.name().as_ref()).await?;
            context.printer.schemas(&status);
            Ok(status_exit_code(&status))
        }
        Schema::Set(args) => set(context, args).await,
    }
}

async fn set(context: &mut Context, mut args: SchemaSet) -> Result<u8, Failure> {
    let service = context.database_service(args.service_arg.name(), |_| true).await?;
    let status = context.client.status(Some(&service)).await?;
    fleet_level::check(&status, "a minimum schema version")?;
    if args.backup.is_some() {
        fleet_level::check_at_least(since::DATABASE_HISTORY, &status, "--backup")?;
    }
    for input in &mut args.undo {
        *input = context.release_id(Some(&service), input).await?;
    }
    let current = into_service(status, &service).unwrap_or_default();
    let (prompt, request) = match args.backup {
        Some(id) => backup_request(&current, id)?,
        None => {
            let history = context.client.history(&service, 0).await.unwrap_or_default();
            let releases = Vec::from_iter(lookup::releases(Some(&current), &history));
            generation_request(context, &current, &releases, &args)?
        }
    };
    prompt.confirm(args.confirmation.yes)?;
    let request = SetSchemaRequest {
        service: service.to_string(),
        by: Some(args.confirmation.operator().into()),
        ..request
    };
    let revision = context.client.operate(Operation::SetSchema(request)).await?;
    let after = context.client.status(None).await.unwrap_or_default();
    let database_services = database_services(&current);
    let steps = after.services.iter().filter(|it| {
        after.fleet_level >= since::DATABASE_HISTORY
            && !after.stale
            && database_services.contains(&it.service)
    });
    let mut steps: Vec<String> =
        steps.filter_map(|it| next_step(&after, it, &current, args.backup.is_some())).collect();
    steps.dedup();
    let is_unproven = current
        .database
        .iter()
        .flat_map(|it| &it.backups)
        .any(|it| Some(it.id) == args.backup && it.unproven);
    let next = match steps.is_empty() {
        _ if is_unproven => format!(
            "no release is known to work with this backup; choose an earlier one: `deployinator schema show {service}`"
        ),
        true => {
            format!("see which release runs, and how to continue: `deployinator status {service}`")
        }
        false => steps.join("; then "),
    };
    context.printer.done(
        &Done::for_service("schema set", service, revision)
            .line(prompt.action.replacen("record ", "recorded ", 1))
            .next(next),
    );
    Ok(0)
}

fn database_services(current: &ServiceStatus) -> Vec<String> {
    [&current.service]
        .into_iter()
        .chain(current.database.iter().flat_map(|it| &it.partners))
        .cloned()
        .collect()
}

/// The command that brings a service back on the restored database. `before` is the named service's
/// earlier state.
fn next_step(
    status: &StatusResponse,
    current: &ServiceStatus,
    before: &ServiceStatus,
    has_backup_id: bool,
) -> Option<String> {
    let name = &current.service;
    let floor =
        |service: &ServiceStatus| service.database.as_ref().map_or(0, |database| database.floor);
    let target =
        current.rollback_target.as_ref().filter(|target| floor(current) <= target.generation());
    let roll_back = |to: &Release| {
        let group = status.rollback_group(current);
        format!(
            "roll {} back: `{}`",
            group.join(", "),
            Rollback::of(&group).to(&to.id).with("--wait")
        )
    };
    if current.active.is_none() && current.is_ahead_of_database() {
        let push = || {
            format!(
                "push a release, because no earlier one fits: `deployinator push RELEASE --service {name}`"
            )
        };
        return Some(target.map_or_else(push, roll_back));
    }
    if current.completed.as_ref().is_some_and(|it| it.generation() < floor(current)) {
        return Some(format!(
            "the release of {name} is too old for this backup; choose an earlier one: `deployinator schema show {name}`"
        ));
    }
    let start = current
        .stopped
        .is_some()
        .then(|| format!("start {name}: `deployinator start {name} --wait`"))?;
    // A backup from before a contract works with both the current release and the previous one, so
    // offer both.
    let was_current = before.active.is_none()
        && current.completed.as_ref().is_some_and(|it| floor(before) <= it.generation());
    Some(
        match target
            .filter(|target| has_backup_id && was_current && target.generation() < floor(before))
        {
            Some(target) => format!("{}, or keep its release and {start}", roll_back(target)),
            None if was_current && floor(current) < floor(before) => {
                format!("{start}, and repeat any rollback that was refused")
            }
            None => start,
        },
    )
}

fn backup_request(
    current: &ServiceStatus,
    id: u64,
) -> Result<(Override, SetSchemaRequest), Failure> {
    let mut backups = current.database.iter().flat_map(|database| &database.backups);
    let Some(backup) = backups.find(|backup| backup.id == id) else {
        let next = format!("list the backups: `deployinator schema show {}`", current.service);
        return Err(Failure::rejected(format!("{} has no backup {id}", current.service), &next));
    };
    let prompt = Override {
        action: format!(
            "record the restore of backup {id} for {}",
            database_services(current).join(", ")
        ),
        current_state: vec![render::backup_line(backup)],
        assumption: "you have restored that backup completely; this command does not restore it"
            .into(),
        risk: "open pushes are aborted, and releases that fit the backup may run; \
               on any other data, they may fail or damage it"
            .into(),
    };
    Ok((prompt, SetSchemaRequest { backup: Some(id), ..SetSchemaRequest::default() }))
}

fn generation_request(
    context: &mut Context,
    current: &ServiceStatus,
    releases: &[&Release],
    args: &SchemaSet,
) -> Result<(Override, SetSchemaRequest), Failure> {
    let service = &current.service;
    let generation = args.generation.unwrap_or_default();
    let keep_migrations = args.keep_migrations;
    let recorded = || current.migrations.iter().map(|known| &known.release);
    let hint = format!("list the migrations: `deployinator migration show --service {service}`");
    let undo =
        args.undo.iter().map(|input| lookup::release(recorded(), input, "undo a migration", &hint));
    let undo: Vec<String> = undo.collect::<Result<_, _>>()?;
    let newest =
        current.active.as_ref().map_or(current.completed.as_ref(), |active| active.target.as_ref());
    // The fleet cannot know which of these the restored backup has.
    let is_doubtful = |id: &&String| match releases.iter().find(|it| it.id == **id) {
        Some(release) if release.generation() > generation || undo.contains(*id) => false,
        Some(_) if current.rolled_back.contains(id) => true,
        Some(_) if current.quarantine.iter().any(|it| it.release == **id) => true,
        _ => undo.is_empty() && newest.is_some_and(|it| it.id == **id),
    };
    for kept in recorded().filter(is_doubtful).collect::<BTreeSet<_>>() {
        context.printer.notice(&format!(
            "the migration of {kept} stays recorded, and will not run again; if the database lacks it, add `--undo {kept}`"
        ));
    }
    let database = current.database.clone().unwrap_or_default();
    let names = database_services(current).join(", ");
    let mut action = format!("set the minimum schema version of {names} to {generation}");
    if !undo.is_empty() {
        action = format!("{action}, without the migrations of {}", undo.join(", "));
    }
    let repeated = if keep_migrations { "contract" } else { "migrate and contract" };
    let risk = format!(
        "releases of schema version {generation} or later may run, and later schema versions {repeated} again; \
         if the database is newer than that, they may fail or damage data"
    );
    let mut assumption =
        format!("the database is at schema version {generation}, for example after a restore");
    if !undo.is_empty() {
        assumption += ", and lacks each migration of --undo, which can then run again";
    }
    let request = SetSchemaRequest {
        generation: Some(generation),
        undo,
        keep_migrations,
        ..SetSchemaRequest::default()
    };
    Ok((
        Override { action, current_state: render::database_lines(&database), assumption, risk },
        request,
    ))
}
