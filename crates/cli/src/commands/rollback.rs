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
    plan::{Plan, Seen},
    target::{Way, goes_back},
};
use super::{
    Context, basis, check_quorum, operator,
    shared::{follow::begun, source::as_pushed, witness},
};
use crate::{args::Rollback, failure::Failure, render::RollbackPlan};

pub(super) async fn rollback(context: &mut Context, args: Rollback) -> Result<u8, Failure> {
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
    let (to, mut from) = (to.map(as_pushed), from.map(as_pushed));
    let is_plain = to.is_none() && from.is_none();
    let (mut status, mut history) = read(context, &service).await?;
    loop {
        let seen = Seen { service: &service, now: status.service(service.as_str()), history: &history };
        if let Some(notice) = seen.already_back().filter(|_| to.is_none() && from.is_none() && !quarantine) {
            context.printer.notice(&notice);
        }
        let plan = seen.plan(to.as_deref(), from.as_deref())?;
        let asks_leader = !dry_run && matches!(plan, Plan::GiveUp(_) | Plan::Go(_));
        if !asks_leader {
            check_quorum(&status, &format!("roll back {service}"))?;
        }
        if !status.stale {
            database::check(seen, &plan)?;
        }
        let mut shown = show(seen, &plan);
        if quarantine {
            quarantine::choose(seen, &plan, from.as_deref(), &mut shown)?;
        }
        if dry_run || matches!(plan, Plan::Left(_)) {
            if matches!(plan, Plan::Go(Way { to: None, .. })) {
                return Err(nothing_before(&service));
            }
            context.printer.rollback_plan(&shown, dry_run);
            if !dry_run {
                quarantine::add(context, &[shown], &by).await?;
            }
            return Ok(0);
        }
        shown.text.iter().for_each(|line| context.printer.going(line));
        shown.warnings.iter().for_each(|line| context.printer.notice(line));
        let decided_from = basis(&status, &service);
        let is_atomic = quarantine::is_atomic(seen, &plan, &shown);
        let answer = if is_atomic {
            context
                .client
                .rollback_and_quarantine(&service, by.clone(), decided_from)
                .await
                .map_err(Failure::from)
        } else {
            carry_out(context, &service, plan, by.clone(), decided_from).await
        };
        let failure = match answer {
            Ok(pushed) if quarantine && !is_atomic => {
                return quarantine::after_rollback(context, &[service], pushed, wait, &[shown], &by).await;
            }
            Ok(pushed) => return begun(context, &[service], pushed, &wait).await,
            Err(failure) => failure,
        };
        let Some(decided_from) = decided_from.filter(|_| failure.exit == Exit::Rejected) else {
            return Err(failure);
        };
        let meant = seen.present().map(|release| release.id.clone());
        (status, history) = read(context, &service).await?;
        let is_same_rollout = basis(&status, &service).is_none_or(|now| now.active == decided_from.active);
        if is_same_rollout && history.rollouts.iter().all(|it| it.id <= decided_from.revision) {
            return Err(failure);
        }
        if is_plain {
            check_no_push_since(&service, &history, decided_from.revision)?;
        }
        // Another caller won the race. Pin `from`, so that the retry does not roll back one release too far.
        from = from.or(meant.filter(|_| is_plain || quarantine));
        context.printer.going(&format!("{service} changed in the meantime"));
    }
}

fn check_no_push_since(
    service: &ServiceName,
    history: &HistoryResponse,
    revision: u64,
) -> Result<(), Failure> {
    let mut newer = history.rollouts.iter().filter(|it| revision < it.id);
    let Some(pushed) = newer.find(|it| it.kind() == RolloutKind::Push && !goes_back(it)) else {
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

fn show(seen: Seen, plan: &Plan) -> RollbackPlan {
    let goes_forward = matches!(plan, Plan::Join(active) if !goes_back(active));
    let target = plan.target().filter(|_| !goes_forward);
    let crossed = target.map(|target| migrations::crossed(seen, target)).unwrap_or_default();
    RollbackPlan {
        service: seen.service.clone(),
        action: plan.word(),
        to: plan.target().map(|release| release.id.clone()),
        migrations: crossed.iter().map(|crossed| crossed.release.to_owned()).collect(),
        quarantine: None,
        text: seen.describe(plan),
        warnings: seen
            .dropped(plan)
            .into_iter()
            .chain(crossed.iter().map(migrations::Crossed::describe))
            .collect(),
    }
}

async fn carry_out(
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
        Plan::Go(Way { to: Some(to), plain: false, .. }) => push(context, service, &to, by, basis).await,
        // A plain `Rollback` request would abort the active rollout, which the plan does not call for.
        Plan::Go(Way { to: None, plain: false, .. }) => Err(nothing_before(service)),
        _ => Ok(context.client.rollback(service, by, basis).await?),
    }
}

fn nothing_before(service: &ServiceName) -> Failure {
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
        answer => return Ok(answer?),
    }
    let push = PushRequest { source: source.clone(), ..push };
    let what = format!("roll back {service} to {id}: the agent can only find it by its source");
    let found = context.client.preview_push(push.clone()).await.map_err(|error| {
        let Failure { exit, text, next } = error.into();
        Failure { exit, text: format!("{what}: {text}"), next }
    })?;
    let found = found.release.unwrap_or_default().id;
    if found != *id {
        let next = "push a directory with the same content, or upgrade the agents first";
        return Err(Failure::new(
            Exit::Rejected,
            format!("{what}, and {source} now contains {found}"),
            Some(next),
        ));
    }
    Ok(context.client.push(push).await?)
}
