//! `rollback --quarantine`.
//!
//! If the leader chooses the target, one request both rolls back and quarantines. Any other rollback is sent as a push.
//! The last completed release cannot be quarantined, so the CLI then waits for the rollback before it quarantines.

use api::{Exit, v1::PushResponse};
use model::{Role, ServiceName, fleet::Operator};

use super::{
    plan::{Plan, ServiceView},
    target::is_rollback,
};
use crate::{
    args::{Rollback, Wait},
    commands::{
        Context, quarantine,
        shared::{fleet_level, follow::report_and_follow},
    },
    failure::Failure,
    render::{self, RollbackPlan},
};

pub(super) async fn check(context: &Context, args: &Rollback) -> Result<(), Failure> {
    if !args.dry_run && args.by.reason.trim().is_empty() {
        return Err(Failure::new(Exit::Usage, "--quarantine needs a reason", Some("add --reason WHY")));
    }
    fleet_level::require(context, Some("--quarantine")).await?;
    if args.dry_run {
        return Ok(());
    }
    // A deployer may roll back, so the fleet would refuse only the second of two requests.
    let caller = context.client.who_am_i().await?;
    if [Role::Operator, Role::Admin].iter().any(|role| role.as_str() == caller.role) {
        return Ok(());
    }
    let text = format!(
        "roll back with --quarantine: {} is known here as {}, and this needs operator; nothing was changed",
        caller.name, caller.role
    );
    Err(Failure::new(
        Exit::Rejected,
        text,
        Some("roll back without --quarantine, and ask an operator to add the quarantine"),
    ))
}

/// Chooses the release to quarantine, and adds it to the printed plan.
pub(super) fn choose(
    view: ServiceView,
    plan: &Plan,
    from: Option<&str>,
    report: &mut RollbackPlan,
) -> Result<(), Failure> {
    let service = view.service;
    let refused = |why: &str| {
        let next = format!(
            "name the bad release: `deployinator rollback {service} --from RELEASE --quarantine --reason WHY`"
        );
        Failure::new(Exit::Rejected, format!("roll back {service} with --quarantine: {why}"), Some(&next))
    };
    let bad = match (from, view.running()) {
        (Some(typed), _) => Some(view.resolve_from(typed)?),
        (None, Some(active)) if is_rollback(active) => return Err(refused("it is already rolling back")),
        (None, Some(active)) if active.waves == 0 => {
            return Err(refused(
                "a rollout has not reached any host yet, so its release or the running one could be meant",
            ));
        }
        (None, None)
            if view.already_rolled_back_notice().is_some() || view.now.is_some_and(|now| now.mixed) =>
        {
            return Err(refused(
                "the last push did not complete, so this would quarantine the release before it",
            ));
        }
        (None, _) => view.current_release(),
    };
    let bad = bad.filter(|bad| plan.target().is_none_or(|target| target.id != bad.id));
    let bad = bad.ok_or_else(|| refused("this rollback leaves no release"))?;
    if matches!(plan, Plan::AlreadyLeft(_)) {
        report.text = vec![format!("{service} has already left {}", bad.id)];
    }
    let when =
        if matches!(plan, Plan::Start(_) | Plan::Join(_)) { " once the rollback has completed" } else { "" };
    report.text.push(format!("{} will be quarantined{when}", bad.id));
    report.quarantine = Some(bad.id.clone());
    Ok(())
}

/// Whether a single `RollbackAndQuarantine` request executes the plan and quarantines the chosen release.
pub(super) fn is_atomic(view: ServiceView, plan: &Plan, report: &RollbackPlan) -> bool {
    let quarantines_current =
        view.current_release().is_some_and(|current| report.quarantine.as_ref() == Some(&current.id));
    let leader_chooses_target = matches!(plan, Plan::Abort(active) if 0 < active.waves)
        || matches!(plan, Plan::Start(chosen) if chosen.is_default);
    quarantines_current && leader_chooses_target
}

/// Quarantines the chosen releases. Call it only after their services have been rolled back.
pub(super) async fn add(context: &mut Context, plans: &[RollbackPlan], by: &Operator) -> Result<(), Failure> {
    for plan in plans {
        if let Some(release) = &plan.quarantine {
            quarantine::request(context, &plan.service, release, by.clone()).await?;
            context.printer.progress(&format!("quarantined {release} of {}", plan.service));
        }
    }
    Ok(())
}

/// Quarantines immediately after an abort, and otherwise when the rollback has ended. Returns 0 only if both the
/// rollback and the quarantine succeed.
pub(super) async fn after_rollback(
    context: &mut Context,
    services: &[ServiceName],
    pushed: PushResponse,
    wait: Wait,
    plans: &[RollbackPlan],
    by: &Operator,
) -> Result<u8, Failure> {
    let command = |plan: &RollbackPlan| {
        let (service, release) = (&plan.service, plan.quarantine.as_ref()?);
        Some(format!("`deployinator quarantine add {release} --service {service} --reason WHY`"))
    };
    let commands = plans.iter().filter_map(command).collect::<Vec<_>>().join(" and ");
    let next = format!("the quarantine is still missing; add it after the rollback: {commands}");
    if plans.iter().all(|plan| plan.action == "abort") {
        add(context, plans, by)
            .await
            .map_err(|failure| Failure::new(Exit::Failed, failure.text, Some(&next)))?;
        return report_and_follow(context, services, pushed, &wait).await;
    }
    let ended = report_and_follow(context, services, pushed, &Wait { wait: true, ..wait }).await;
    let code = ended.inspect_err(|_| render::warn(&next))?;
    // `Rejected` would claim that nothing was changed.
    let exit = Exit::from_code(code).filter(|exit| *exit != Exit::Done).unwrap_or(Exit::Failed);
    add(context, plans, by).await.map_err(|failure| Failure::new(exit, failure.text, Some(&next)))?;
    Ok(code)
}
