//! `migration`: lists migrations, and resolves those that failed or whose result is unknown.

use api::{
    Operation,
    v1::{
        Cursor, MigrationState, MigrationWord, PendingContract, PushResponse,
        ResolveMigrationRequest, RetryMigrationRequest, ServiceStatus, StatusResponse, Verdict,
    },
};
use model::{Revision, ServiceName, fleet::since};

use super::{
    Context,
    shared::{
        argument,
        confirm::Override,
        fleet_level,
        follow::{IfDown, report_and_follow},
        lookup,
        wait::{Goal, wait_for_service},
    },
    status_exit_code,
};
use crate::{
    args::{self, Migration, MigrationShow, OverrideArgs, Resolve, Retry, WaitFor},
    failure::Failure,
    render::Done,
};

pub(super) async fn run(context: &mut Context, args: Migration) -> Result<u8, Failure> {
    match args {
        Migration::Show(args) => show(context, args).await,
        Migration::Resolve(args) => resolve(context, args).await,
        Migration::Retry(args) => retry(context, args).await,
    }
}

async fn show(context: &mut Context, args: MigrationShow) -> Result<u8, Failure> {
    let mut status = context.client.status(args.service.as_ref()).await?;
    let mut empty_message = "no migrations".to_owned();
    if let Some(input) = &args.of {
        let in_application = argument::narrow(status.clone(), input);
        if status.services.iter().any(|service| service.service == *input) {
            status.services.retain(|service| service.service == *input);
        } else if !in_application.services.is_empty() {
            status = in_application;
        } else {
            let input = &context.release_id(args.service.as_ref(), input).await?;
            for service in &mut status.services {
                service
                    .migrations
                    .retain(|migration| lookup::matches_prefix(&migration.release, input));
                let has_contract =
                    service.contract().is_some_and(|it| lookup::matches_prefix(&it.release, input));
                service.database.take_if(|_| !has_contract && service.migrations.is_empty());
            }
            empty_message = no_match_message(input, args.service.as_ref(), &status);
        }
    }
    context.printer.migrations(&status, &empty_message);
    Ok(status_exit_code(&status))
}

/// The message for a filter that matches nothing. It differs from "no migrations", so that a typo
/// is noticed.
fn no_match_message(
    input: &str,
    service_filter: Option<&ServiceName>,
    status: &StatusResponse,
) -> String {
    if let Some(service) = service_filter {
        return format!("{service} has no release {input:?} with a migration");
    }
    let services: Vec<&str> = status.services.iter().map(|service| &*service.service).collect();
    let services = if services.is_empty() { "none".to_owned() } else { services.join(", ") };
    format!("{input:?} is neither a service nor a release with a migration; services: {services}")
}

/// Whether the release was pushed to this service, and not only to another one on the same
/// database.
fn has_release(service: &ServiceStatus, input: &str) -> bool {
    let releases =
        service.active.iter().flat_map(|active| &active.target).chain(&service.completed);
    let quarantined = service.quarantine.iter().map(|entry| &entry.release);
    releases
        .map(|release| &release.id)
        .chain(quarantined)
        .any(|id| lookup::matches_prefix(id, input))
}

const RETRY_RISK: &str = "the migration runs again; if it is still running, or is not safe to repeat, it may damage data";

async fn retry(context: &mut Context, args: Retry) -> Result<u8, Failure> {
    let Retry { release, service, wait, confirmation } = args;
    let release = context.release_id(service.as_ref(), &release).await?;
    let service =
        context.database_service(service, |service| has_release(service, &release)).await?;
    let status = context.client.status(Some(&service)).await?;
    fleet_level::check_at_least(since::MIGRATION_RETRIES, &status, "this command")?;
    let migrations =
        || status.services.iter().flat_map(|service_status| &service_status.migrations);
    let hint = format!("list the migrations: `deployinator migration show --service {service}`");
    let release = lookup::release(
        migrations().map(|migration| &migration.release),
        &release,
        "retry a migration",
        &hint,
    )?;
    Override {
        action: format!("retry the migration of {release}, and then deploy that release"),
        current_state: migrations()
            .filter(|migration| migration.release == release)
            .map(crate::render::migration_line)
            .collect(),
        assumption: "the cause of the failure is fixed".into(),
        risk: RETRY_RISK.into(),
    }
    .confirm(confirmation.yes)?;
    let request = RetryMigrationRequest {
        service: service.to_string(),
        by: Some(confirmation.operator().into()),
        release: release.clone(),
    };
    let revision = context.client.operate(Operation::RetryMigration(request)).await?;
    // The request has either resumed the active rollout, or started one.
    let resumed = status
        .services
        .iter()
        .flat_map(|service_status| &service_status.active)
        .filter(|it| it.target.as_ref().is_some_and(|to| to.id == release))
        .map(|it| it.id)
        .next();
    let history = context.client.history(&service, 0).await?;
    let Some(rollout) =
        history.rollouts.into_iter().find(|it| it.id == revision.0 || Some(it.id) == resumed)
    else {
        let done = Done::for_service("migration retry", service.clone(), revision)
            .line("the migration runs again on the hosts that wait for it");
        context.printer.done(&Done { release: Some(release), ..done });
        let wait = WaitFor { wait: wait.until().is_some(), timeout: wait.timeout };
        return wait_for_service(context, service, &wait, Goal::In).await;
    };
    let joint: Vec<ServiceName> =
        rollout.joint.iter().filter_map(|name| name.parse().ok()).collect();
    let after = Some(Cursor::end_of(Revision(revision.0.saturating_sub(1))));
    let started = PushResponse {
        rollout: rollout.id,
        release: rollout.target,
        after,
        ..PushResponse::default()
    };
    report_and_follow(
        context,
        &if joint.is_empty() { vec![service] } else { joint },
        started,
        &wait,
        IfDown::Fail,
    )
    .await
}

async fn resolve(context: &mut Context, args: Resolve) -> Result<u8, Failure> {
    let Resolve { release, verdict, service, confirmation } = args;
    let release = context.release_id(service.as_ref(), &release).await?;
    let service =
        context.database_service(service, |service| has_release(service, &release)).await?;
    let statuses = context.client.status(Some(&service)).await?.services;
    let migrations = || statuses.iter().flat_map(|service_status| &service_status.migrations);
    let hint = format!("list the migrations: `deployinator migration show --service {service}`");
    let action = format!("resolve a migration of {service}");
    let contract = statuses.iter().find_map(|service_status| service_status.contract());
    let releases =
        migrations().map(|migration| &migration.release).chain(contract.map(|it| &it.release));
    let release = lookup::release(releases, &release, &action, &hint)?;
    let matching = migrations().filter(|matching| matching.release == release);
    // If both the migration and the contract need a verdict, the migration comes first, as it does
    // on the leader.
    let is_open = matching
        .clone()
        .filter_map(|migration| migration.state.as_ref())
        .any(MigrationState::needs_verdict);
    if let Some(contract) =
        contract.filter(|it| it.release == release && it.needs_verdict() && !is_open)
    {
        return resolve_contract(context, contract, verdict, &confirmation).await;
    }
    let (verdict, risk) = match verdict {
        args::Verdict::Succeeded => (
            Verdict::Succeeded,
            "hosts start the release; if the migration was incomplete, the release may damage data",
        ),
        args::Verdict::Failed => (
            Verdict::Failed,
            "the release is quarantined and its rollout fails; no host is changed",
        ),
        args::Verdict::Retry => (Verdict::Retry, RETRY_RISK),
    };
    let resolution = Resolution {
        noun: "migration",
        program: "the migration",
        current_state: matching.map(crate::render::migration_line).collect(),
        next: next_step(&statuses, &service, &release, verdict),
        service,
        release,
        verdict,
        risk,
    };
    resolution.record(context, &confirmation).await
}

fn next_step(
    statuses: &[ServiceStatus],
    service: &ServiceName,
    release: &str,
    verdict: Verdict,
) -> String {
    let is_quarantined = statuses
        .iter()
        .flat_map(|service_status| &service_status.quarantine)
        .any(|entry| entry.release == release);
    let is_active = statuses
        .iter()
        .filter_map(|service_status| service_status.active.as_ref()?.target.as_ref())
        .any(|to| to.id == release);
    let migrations = statuses.iter().flat_map(|service_status| &service_status.migrations);
    let has_failed = migrations
        .filter(|migration| migration.release == release)
        .filter_map(|migration| migration.state.as_ref())
        .any(|state| state.word() == MigrationWord::Failed);

    match verdict {
        // Only the quarantine of a failed migration is lifted.
        Verdict::Succeeded if is_quarantined && !has_failed => {
            format!("the release stays quarantined; see why: `deployinator status {service}`")
        }
        Verdict::Retry if is_quarantined => format!(
            "it is still quarantined: run `deployinator quarantine lift {release} --service {service} --reason WHY`, then {}",
            if is_active { "resume the rollout" } else { "push it again" }
        ),
        Verdict::Succeeded if is_quarantined && !is_active => {
            "its quarantine is lifted: push it again".into()
        }
        _ => format!("follow the rollout: `deployinator watch --service {service}`"),
    }
}

async fn resolve_contract(
    context: &mut Context,
    contract: &PendingContract,
    verdict: args::Verdict,
    confirmation: &OverrideArgs,
) -> Result<u8, Failure> {
    // The contract may belong to another service that shares the named service's database.
    let service: ServiceName =
        contract.service.parse().map_err(|error| lookup::invalid_id(&error))?;
    let (verdict, risk) = match verdict {
        args::Verdict::Succeeded => (
            Verdict::Succeeded,
            "the next schema version may migrate; if the contract was incomplete, that may damage data",
        ),
        args::Verdict::Failed => (
            Verdict::Failed,
            "the release keeps running, and the next schema version keeps waiting",
        ),
        args::Verdict::Retry => (
            Verdict::Retry,
            "bin/contract runs again; if it is still running, or is not safe to repeat, it may damage data",
        ),
    };
    let resolution = Resolution {
        noun: "contract",
        program: "bin/contract",
        current_state: vec![crate::render::contract_line(contract)],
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
    current_state: Vec<String>,
    risk: &'static str,
    next: String,
}

impl Resolution {
    async fn record(
        self,
        context: &mut Context,
        confirmation: &OverrideArgs,
    ) -> Result<u8, Failure> {
        let Self { service, release, verdict, noun, program, current_state, risk, next } = self;
        let result = if verdict == Verdict::Retry {
            "to be retried".to_owned()
        } else {
            verdict.to_string()
        };
        let subject = format!("the {noun} of {release} of {service} as {result}");
        let assumption = format!("you have checked what {program} did");
        Override {
            action: format!("mark {subject}"),
            current_state,
            assumption,
            risk: risk.into(),
        }
        .confirm(confirmation.yes)?;
        let request = ResolveMigrationRequest {
            service: service.to_string(),
            by: Some(confirmation.operator().into()),
            release: release.clone(),
            verdict: verdict.into(),
        };
        let revision = context.client.operate(Operation::ResolveMigration(request)).await?;
        let done = Done::for_service("migration resolve", service, revision)
            .line(format!("marked {subject}"))
            .next(next);
        context.printer.done(&Done { release: Some(release), ..done });
        Ok(0)
    }
}
