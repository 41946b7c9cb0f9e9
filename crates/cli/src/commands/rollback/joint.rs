//! `rollback` of several services. Each is planned separately, and a single request must execute all plans.

use api::{Exit, v1::PushRequest};
use model::ServiceName;

use super::{
    build_report, database, execute, no_earlier_release,
    plan::{Plan, ServiceView},
    push_by_id, quarantine,
    target::Target,
};
use crate::{
    args::Rollback,
    commands::{
        Context, basis, check_quorum, operator,
        shared::{fleet_level, follow::report_and_follow, source::resolve_if_path},
    },
    failure::Failure,
    render::RollbackPlan,
};

type Planned<'a> = (ServiceView<'a>, Plan<'a>);

pub(super) async fn rollback(
    context: &mut Context,
    services: &[ServiceName],
    args: Rollback,
) -> Result<u8, Failure> {
    let (to, from) = (args.to.map(resolve_if_path), args.from.map(resolve_if_path));
    let by = operator(args.by);
    let status = context.client.status(None).await?;
    check_quorum(&status, "roll back")?;
    fleet_level::check(&status, "a rollback of several services")?;
    let mut histories = Vec::new();
    for service in services {
        histories.push(context.client.history(service, 0).await?);
    }
    // After a failed joint push, some services are rolling back, and the unchanged ones already run the target.
    let returning = services.iter().filter_map(|it| status.service(it.as_str())?.active.as_ref());
    let mut returning = returning.filter(|it| it.is_undo() && to.is_none() && from.is_none());
    let destination = returning.find_map(|it| it.target.as_ref());
    let mut plans = Vec::new();
    for (service, history) in services.iter().zip(&histories) {
        let view = ServiceView { service, now: status.service(service.as_str()), history };
        let is_at_destination = destination.is_some()
            && view.now.is_some_and(|now| now.active.is_none() && now.completed.as_ref() == destination);
        if is_at_destination {
            continue;
        }
        if let Some(notice) = view.already_rolled_back_notice().filter(|_| to.is_none() && from.is_none()) {
            context.printer.notice(&notice);
        }
        let plan = view.plan(to.as_deref(), from.as_deref())?;
        if matches!(plan, Plan::Start(Target { to: None, .. })) {
            return Err(no_earlier_release(service));
        }
        database::check(view, &plan)?;
        plans.push((view, plan));
    }
    let mut report: Vec<_> = plans.iter().map(|(view, plan)| build_report(*view, plan)).collect();
    for ((view, plan), report) in plans.iter().zip(&mut report).filter(|_| args.quarantine) {
        quarantine::choose(*view, plan, from.as_deref(), report)?;
    }
    plans.retain(|(_, plan)| !matches!(plan, Plan::AlreadyLeft(_)));
    check_agree(&plans)?;
    check_same_database(&plans)?;
    if args.dry_run || plans.is_empty() {
        report.iter().for_each(|plan| context.printer.rollback_plan(plan, args.dry_run));
        if !args.dry_run {
            quarantine::add(context, &report, &by).await?;
        }
        return Ok(0);
    }
    announce(context, &report);
    // Only a service whose hosts have changed gets a rollback that can be followed.
    plans.sort_by_key(|(_, plan)| matches!(plan, Plan::Abort(active) if active.waves == 0));
    let services: Vec<_> = plans.iter().map(|(view, _)| view.service.clone()).collect();
    let (ServiceView { service: first, .. }, plan) = plans.remove(0);
    let basis = basis(&status, first);
    let pushed = match plan {
        Plan::Start(Target { to: Some(to), .. }) => {
            let also = services[1..].iter().map(ToString::to_string).collect();
            context.client.push(PushRequest { also, ..push_by_id(first, &to.id, by.clone(), basis) }).await?
        }
        plan => execute(context, first, plan, by.clone(), basis).await?,
    };
    if args.quarantine {
        return quarantine::after_rollback(context, &services, pushed, args.wait, &report, &by).await;
    }
    report_and_follow(context, &services, pushed, &args.wait).await
}

fn announce(context: &mut Context, report: &[RollbackPlan]) {
    report.iter().flat_map(|plan| &plan.text).for_each(|line| context.printer.progress(line));
    let mut warnings = std::collections::BTreeSet::new();
    for line in report.iter().flat_map(|plan| &plan.warnings).filter(|line| warnings.insert(*line)) {
        context.printer.notice(line);
    }
}

fn check_agree(plans: &[Planned]) -> Result<(), Failure> {
    let agree = |pair: &[Planned]| match (&pair[0].1, &pair[1].1) {
        (Plan::Join(one), Plan::Join(other)) => one.id == other.id && one.followed() == other.followed(),
        (Plan::Abort(one), Plan::Abort(other)) => {
            one.id == other.id && !one.joint.is_empty() && one.joint == other.joint
        }
        (Plan::Start(one), Plan::Start(other)) => {
            one.to.as_ref().map(|it| &it.id) == other.to.as_ref().map(|it| &it.id)
        }
        _ => false,
    };
    if plans.windows(2).all(agree) {
        return Ok(());
    }
    let describe = |(view, plan): &Planned| {
        let how = match plan {
            Plan::Join(_) => "is already moving",
            Plan::Abort(_) => "would abort its own rollout and go",
            _ => "would go",
        };
        format!("{} {how} to {}", view.service, plan.target().map_or("no release", |it| &it.id))
    };
    let each: Vec<_> = plans.iter().map(describe).collect();
    let text = format!("these services cannot roll back together: {}", each.join("; "));
    Err(Failure::new(
        Exit::Rejected,
        text,
        Some(&format!("name one release for all with --to RELEASE; or {}", separate_rollbacks_hint(plans))),
    ))
}

/// A joint push of a release with a migration or a schema makes the services partners. A rollback must not do that as a
/// side effect.
fn check_same_database(plans: &[Planned]) -> Result<(), Failure> {
    let [(first, Plan::Start(Target { to: Some(to), .. })), others @ ..] = plans else { return Ok(()) };
    let partners = first.now.and_then(|now| now.database.as_ref()).map_or(&[][..], |it| &it.partners);
    let non_partner = others.iter().find(|(view, _)| !partners.contains(&view.service.to_string()));
    let Some((other, _)) = non_partner.filter(|_| to.migrates || 0 < to.generation()) else { return Ok(()) };
    let text = format!(
        "{} and {} cannot roll back together: they are not known to share a database",
        first.service, other.service
    );
    Err(Failure::new(Exit::Rejected, text, Some(&separate_rollbacks_hint(plans))))
}

fn separate_rollbacks_hint(plans: &[Planned]) -> String {
    let commands: Vec<_> =
        plans.iter().map(|(view, _)| format!("`deployinator rollback {}`", view.service)).collect();
    format!("roll back each service: {}", commands.join(" and "))
}
