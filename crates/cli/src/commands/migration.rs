//! `migration`: lists migrations, and resolves those that failed or whose result is unknown.

use api::{
    Operation,
    v1::{MigrationState, PendingContract, ResolveMigrationRequest, StatusResponse, Verdict},
};
use model::ServiceName;

use super::{
    Context,
    shared::{confirm::Override, lookup},
    status_exit_code,
};
use crate::{
    args::{self, Migration, MigrationShow, OverrideArgs, Resolve},
    failure::Failure,
    render::Done,
};

pub(super) async fn run(context: &mut Context, args: Migration) -> Result<u8, Failure> {
    match args {
        Migration::Show(args) => show(context, args).await,
        Migration::Resolve(args) => resolve(context, args).await,
    }
}

async fn show(context: &mut Context, args: MigrationShow) -> Result<u8, Failure> {
    let mut status = context.client.status(args.service.as_ref()).await?;
    let mut none = "no migrations".to_owned();
    if let Some(typed) = &args.of {
        if status.services.iter().any(|service| service.service == *typed) {
            status.services.retain(|service| service.service == *typed);
        } else {
            for service in &mut status.services {
                service.migrations.retain(|migration| lookup::matches_prefix(&migration.release, typed));
                let has_contract =
                    service.contract().is_some_and(|it| lookup::matches_prefix(&it.release, typed));
                service.database.take_if(|_| !has_contract && service.migrations.is_empty());
            }
            none = no_match_message(typed, args.service.as_ref(), &status);
        }
    }
    context.printer.migrations(&status, &none);
    Ok(status_exit_code(&status))
}

/// The message for a filter that matches nothing. It differs from "no migrations", so that a typo is noticed.
fn no_match_message(typed: &str, of: Option<&ServiceName>, status: &StatusResponse) -> String {
    if let Some(service) = of {
        return format!("{service} has no release {typed:?} with a migration");
    }
    let services: Vec<&str> = status.services.iter().map(|service| &*service.service).collect();
    let services = if services.is_empty() { "none".to_owned() } else { services.join(", ") };
    format!("{typed:?} is neither a service nor a release with a migration; services: {services}")
}

async fn resolve(context: &mut Context, args: Resolve) -> Result<u8, Failure> {
    let Resolve { release, verdict, service, confirmation } = args;
    let service = context.service(service).await?;
    let now = context.client.status(Some(&service)).await?.services;
    let known = || now.iter().flat_map(|now| &now.migrations);
    let hint = format!("list the migrations: `deployinator migration show --service {service}`");
    let action = format!("resolve a migration of {service}");
    let contract = now.iter().find_map(|now| now.contract());
    let releases = known().map(|known| &known.release).chain(contract.map(|it| &it.release));
    let release = lookup::release(releases, &release, &action, &hint)?;
    let known = known().filter(|known| known.release == release);
    // Like the leader, resolve an open migration before the contract.
    let is_open = known.clone().filter_map(|known| known.state.as_ref()).any(MigrationState::needs_verdict);
    if let Some(contract) = contract.filter(|it| it.release == release && it.needs_verdict() && !is_open) {
        return resolve_contract(context, contract, verdict, &confirmation).await;
    }
    let (verdict, risk) = match verdict {
        args::Verdict::Succeeded => (
            Verdict::Succeeded,
            "hosts start the release; if the migration was incomplete, the release may damage data",
        ),
        args::Verdict::Failed => {
            (Verdict::Failed, "the release is quarantined and its rollout fails; no host is changed")
        }
        args::Verdict::Retry => (
            Verdict::Retry,
            "the migration runs again; if it is still running, or is not safe to repeat, it may damage data",
        ),
    };
    let resolution = Resolution {
        noun: "migration",
        program: "bin/migrate",
        now: known.map(crate::render::migration_line).collect(),
        next: format!("follow the rollout: `deployinator watch --service {service}`"),
        service,
        release,
        verdict,
        risk,
    };
    resolution.record(context, &confirmation).await
}

async fn resolve_contract(
    context: &mut Context,
    contract: &PendingContract,
    verdict: args::Verdict,
    confirmation: &OverrideArgs,
) -> Result<u8, Failure> {
    // The contract may belong to a partner of the named service.
    let service: ServiceName = contract.service.parse().map_err(|error| lookup::invalid_id(&error))?;
    let (verdict, risk) = match verdict {
        args::Verdict::Succeeded => (
            Verdict::Succeeded,
            "the next generation may migrate; if the contract was incomplete, that may damage data",
        ),
        args::Verdict::Failed => {
            (Verdict::Failed, "the release keeps running, and the next generation keeps waiting")
        }
        args::Verdict::Retry => (
            Verdict::Retry,
            "bin/contract runs again; if it is still running, or is not safe to repeat, it may damage data",
        ),
    };
    let resolution = Resolution {
        noun: "contract",
        program: "bin/contract",
        now: vec![crate::render::contract_line(contract)],
        next: format!("check its state: `deployinator schema show {service}`"),
        release: contract.release.clone(),
        service,
        verdict,
        risk,
    };
    resolution.record(context, confirmation).await
}

/// An operator's verdict on a migration or contract, with the texts for its prompt.
struct Resolution {
    service: ServiceName,
    release: String,
    verdict: Verdict,
    noun: &'static str,
    program: &'static str,
    now: Vec<String>,
    risk: &'static str,
    next: String,
}

impl Resolution {
    async fn record(self, context: &mut Context, confirmation: &OverrideArgs) -> Result<u8, Failure> {
        let Self { service, release, verdict, noun, program, now, risk, next } = self;
        let result = if verdict == Verdict::Retry { "to be retried".to_owned() } else { verdict.to_string() };
        let subject = format!("the {noun} of {release} of {service} as {result}");
        let assumes = format!("you have checked what {program} did");
        Override { action: format!("mark {subject}"), now, assumes, risk: risk.into() }
            .confirm(confirmation.yes)?;
        let resolved = ResolveMigrationRequest {
            service: service.to_string(),
            by: Some(confirmation.operator().into()),
            release: release.clone(),
            verdict: verdict.into(),
        };
        let revision = context.client.operate(Operation::ResolveMigration(resolved)).await?;
        let done =
            Done::of("migration resolve", service, revision).line(format!("marked {subject}")).next(next);
        context.printer.done(&Done { release: Some(release), ..done });
        Ok(0)
    }
}
