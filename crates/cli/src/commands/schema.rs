//! `schema`: shows the schema floor, and sets it after a restore.

use api::{Operation, v1::SetSchemaRequest};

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

async fn set(context: &mut Context, args: SchemaSet) -> Result<u8, Failure> {
    let SchemaSet { generation, undo, keep_migrations, service_arg, confirmation } = args;
    let service = context.service(service_arg.name()).await?;
    let status = context.client.status(Some(&service)).await?;
    fleet_level::check(&status, "a schema floor")?;
    let now = into_service(status, &service).unwrap_or_default();
    let recorded = || now.migrations.iter().map(|known| &known.release);
    let hint = format!("list the migrations: `deployinator migration show --service {service}`");
    let undo = undo.iter().map(|typed| lookup::release(recorded(), typed, "undo a migration", &hint));
    let undo: Vec<String> = undo.collect::<Result<_, _>>()?;
    let newest = now.active.as_ref().map_or(now.completed.as_ref(), |active| active.target.as_ref());
    if let Some(kept) = newest.filter(|it| it.generation() <= generation && undo.is_empty())
        && recorded().any(|id| *id == kept.id)
    {
        context.printer.notice(&format!(
            "the migration of {0} stays recorded, and will not run again; if the database lacks it, add `--undo {0}`",
            kept.id
        ));
    }
    let database = now.database.unwrap_or_default();
    let names = [vec![service.to_string()], database.partners.clone()].concat().join(", ");
    let mut action = format!("set the schema floor of {names} to generation {generation}");
    if !undo.is_empty() {
        action = format!("{action}, without the migrations of {}", undo.join(", "));
    }
    let repeated = if keep_migrations { "contract" } else { "migrate and contract" };
    let risk = format!(
        "releases of generation {generation} or later may run, and later generations {repeated} again; \
         if the database is newer than that, they may fail or damage data"
    );
    let assumes = format!("the database is at generation {generation}, for example after a restore");
    Override { action: action.clone(), now: render::database_lines(&database), assumes, risk }
        .confirm(confirmation.yes)?;
    let request = SetSchemaRequest {
        service: service.to_string(),
        by: Some(confirmation.operator().into()),
        generation: Some(generation),
        undo,
        keep_migrations,
    };
    let revision = context.client.operate(Operation::SetSchema(request)).await?;
    let next = format!(
        "roll back, or push a release that fits the database; see what runs: `deployinator status {service}`"
    );
    context.printer.done(&Done::of("schema set", service, revision).line(action).next(next));
    Ok(0)
}
