//! `rollback`: prints the rollback plan, then executes it.
//!
//! The CLI plans from a status. The leader accepts the request only if no rollout has started or ended since then.

mod database;
mod held;
mod joint;
mod migrations;
mod plan;
mod quarantine;
mod target;

use api::{
    ClientError, Exit,
    v1::{Basis, HistoryResponse, PushRequest, PushResponse, Release, RolloutKind, StatusResponse},
};
use model::{RolloutId, ServiceName, fleet::Operator};

use self::{
    plan::{Plan, ServiceView},
    target::{Target, is_rollback},
};
use super::{
    Context, basis, check_quorum, operator,
    shared::{follow::report_and_follow, source::resolve_if_path, witness},
};
use crate::{args::Rollback, failure::Failure, render::RollbackPlan};

pub(super) async fn run(context: &mut Context, args: Rollback) -> Result<u8, Failure> {
    let services = context.services(args.services.names()).await?;
    if args.quarantine {
        quarantine::check(context, &args).await?;
    }
    if !args.dry_run {
        witness::check(context, &services[0], args.wait.witness).await?;
    }
    match &services[..] {
        [only] => roll_back_one(context, only.clone(), args).await,
        several => joint::rollback(context, several, args).await,
    }
}

async fn roll_back_one(context: &mut Context, service: ServiceName, args: Rollback) -> Result<u8, Failure> {
    let Rollback { to, from, dry_run, quarantine, wait, by, .. } = args;
    let by = operator(by);
    let (to, mut from) = (to.map(resolve_if_path), from.map(resolve_if_path));
    let is_plain = to.is_none() && from.is_none();
    let (mut status, mut history) = read(context, &service).await?;
    loop {
        let view =
            ServiceView { service: &service, now: status.service(service.as_str()), history: &history };
        if let Some(notice) =
            view.already_rolled_back_notice().filter(|_| to.is_none() && from.is_none() && !quarantine)
        {
            context.printer.notice(&notice);
        }
        let plan = view.plan(to.as_deref(), from.as_deref())?;
        let asks_leader = !dry_run && matches!(plan, Plan::Abort(_) | Plan::Start(_));
        if !asks_leader {
            check_quorum(&status, &format!("roll back {service}"))?;
        }
        if !status.stale {
            database::check(view, &plan)?;
        }
        let mut report = build_report(view, &plan);
        if quarantine {
            quarantine::choose(view, &plan, from.as_deref(), &mut report)?;
        }
        if dry_run || matches!(plan, Plan::AlreadyLeft(_)) {
            if matches!(plan, Plan::Start(Target { to: None, .. })) {
                return Err(no_earlier_release(&service));
            }
            context.printer.rollback_plan(&report, dry_run);
            if !dry_run {
                quarantine::add(context, &[report], &by).await?;
            }
            return Ok(0);
        }
        report.text.iter().for_each(|line| context.printer.progress(line));
        report.warnings.iter().for_each(|line| context.printer.notice(line));
        let decided_from = basis(&status, &service);
        let is_atomic = quarantine::is_atomic(view, &plan, &report);
        let result = if is_atomic {
            context
                .client
                .rollback_and_quarantine(&service, by.clone(), decided_from)
                .await
                .map_err(Failure::from)
        } else {
            execute(context, &service, plan, by.clone(), decided_from).await
        };
        let failure = match result {
            Ok(pushed) if quarantine && !is_atomic => {
                return quarantine::after_rollback(context, &[service], pushed, wait, &[report], &by).await;
            }
            Ok(pushed) => return report_and_follow(context, &[service], pushed, &wait).await,
            Err(failure) => failure,
        };
        let Some(decided_from) = decided_from.filter(|_| failure.exit == Exit::Rejected) else {
            return Err(failure);
        };
        let replaced = view.current_release().map(|release| release.id.clone());
        (status, history) = read(context, &service).await?;
        let is_same_rollout = basis(&status, &service).is_none_or(|now| now.active == decided_from.active);
        if is_same_rollout && history.rollouts.iter().all(|it| it.id <= decided_from.revision) {
            return Err(failure);
        }
        if is_plain {
            check_no_push_since(&service, &history, decided_from.revision)?;
        }
        // Another caller won the race. Pin `from`, so that the retry does not roll back one release too far.
        from = from.or(replaced.filter(|_| is_plain || quarantine));
        context.printer.progress(&format!("{service} changed in the meantime"));
    }
}

fn check_no_push_since(
    service: &ServiceName,
    history: &HistoryResponse,
    revision: u64,
) -> Result<(), Failure> {
    let mut newer = history.rollouts.iter().filter(|it| revision < it.id);
    let Some(pushed) = newer.find(|it| it.kind() == RolloutKind::Push && !is_rollback(it)) else {
        return Ok(());
    };
    let text = format!(
        "roll back {service}: {} was pushed at the same time; nothing was changed",
        RolloutId(pushed.id)
    );
    let next = format!("check the new state before you retry: `deployinator status {service}`");
    Err(Failure::new(Exit::Rejected, text, Some(&next)))
}

/// Reads the status before the history, so that a check of the status's revision covers both.
async fn read(
    context: &Context,
    service: &ServiceName,
) -> Result<(StatusResponse, HistoryResponse), Failure> {
    let status = context.client.status(Some(service)).await?;
    Ok((status, context.client.history(service, 0).await?))
}

fn build_report(view: ServiceView, plan: &Plan) -> RollbackPlan {
    let goes_forward = matches!(plan, Plan::Join(active) if !is_rollback(active));
    let target = plan.target().filter(|_| !goes_forward);
    let crossed = target.map(|target| migrations::crossed(view, target)).unwrap_or_default();
    RollbackPlan {
        service: view.service.clone(),
        action: plan.word(),
        to: plan.target().map(|release| release.id.clone()),
        migrations: crossed.iter().map(|crossed| crossed.release.to_owned()).collect(),
        quarantine: None,
        text: view.describe(plan),
        warnings: view
            .drop_warning(plan)
            .into_iter()
            .chain(crossed.iter().map(migrations::CrossedMigration::describe))
            .collect(),
    }
}

async fn execute(
    context: &Context,
    service: &ServiceName,
    plan: Plan<'_>,
    by: Operator,
    basis: Option<Basis>,
) -> Result<PushResponse, Failure> {
    match plan {
        Plan::Join(active) => {
            Ok(PushResponse { rollout: active.id, joined: true, release: active.target.clone(), after: None })
        }
        Plan::Start(Target { to: Some(to), is_default: false, .. }) => {
            push(context, service, &to, by, basis).await
        }
        // A plain `Rollback` request would abort the active rollout, which the plan does not call for.
        Plan::Start(Target { to: None, is_default: false, .. }) => Err(no_earlier_release(service)),
        _ => Ok(context.client.rollback(service, by, basis).await?),
    }
}

fn no_earlier_release(service: &ServiceName) -> Failure {
    let text = format!("roll back {service}: no earlier release has completed");
    Failure::new(Exit::Rejected, text, Some("push the release that you want"))
}

fn push_by_id(service: &ServiceName, id: &str, by: Operator, basis: Option<Basis>) -> PushRequest {
    let why = if by.reason.is_empty() { String::new() } else { format!(": {}", by.reason) };
    PushRequest {
        service: service.to_string(),
        source: id.to_owned(),
        by: Some(
            Operator { reason: format!("{}{id}{why}", model::fleet::Rollout::ROLLBACK_PREFIX), ..by }.into(),
        ),
        basis,
        ..PushRequest::default()
    }
}

/// Pushes a release by id. Agents of 0.1.0 do not accept ids, so this falls back to the release's original source,
/// provided that its content is unchanged.
async fn push(
    context: &Context,
    service: &ServiceName,
    to: &Release,
    by: Operator,
    basis: Option<Basis>,
) -> Result<PushResponse, Failure> {
    let Release { id, source, .. } = to;
    let push = push_by_id(service, id, by, basis);
    match context.client.push(push.clone()).await {
        // An old agent treats the id as a path, and prefixes its error with it. Any other rejection is final.
        Err(ClientError::Refused { reason, .. }) if reason.starts_with(&format!("{id}: ")) => (),
        result => return Ok(result?),
    }
    let push = PushRequest { source: source.clone(), ..push };
    let action = format!("roll back {service} to {id}: the agent can only find it by its source");
    let found = context.client.preview_push(push.clone()).await.map_err(|error| {
        let Failure { exit, text, next } = error.into();
        Failure { exit, text: format!("{action}: {text}"), next }
    })?;
    let found = found.release.unwrap_or_default().id;
    if found != *id {
        let next = "push a directory with the same content, or upgrade the agents first";
        return Err(Failure::new(
            Exit::Rejected,
            format!("{action}, and {source} now contains {found}"),
            Some(next),
        ));
    }
    Ok(context.client.push(push).await?)
}
