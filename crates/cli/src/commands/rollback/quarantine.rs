//! `rollback --quarantine`.
//!
//! If the leader chooses the target, one request both rolls back and quarantines. Any other rollback is sent as a push.
//! The last completed release cannot be quarantined, so the CLI then waits for the rollback before it quarantines.

use api::{Exit, v1::PushResponse};
use model::{ServiceName, fleet::Operator};

use super::{
    plan::{Plan, Seen},
    target::goes_back,
};
use crate::{
    args::{Rollback, Wait},
    commands::{
        Context, quarantine,
        shared::{fleet_level, follow::begun},
    },
    failure::Failure,
    render::{self, RollbackPlan},
};

pub(super) async fn check(context: &Context, args: &Rollback) -> Result<(), Failure> {
    if !args.dry_run && args.by.reason.trim().is_empty() {
        return Err(Failure::new(Exit::Usage, "--quarantine needs a reason", Some("add --reason WHY")));
    }
    fleet_level::require(context, Some("--quarantine")).await
}

/// Chooses the release to quarantine, and adds it to the printed plan.
pub(super) fn choose(
    seen: Seen,
    plan: &Plan,
    from: Option<&str>,
    shown: &mut RollbackPlan,
) -> Result<(), Failure> {
    let service = seen.service;
    let refused = |why: &str| {
        let next = format!(
            "name the bad release: `deployinator rollback {service} --from RELEASE --quarantine --reason WHY`"
        );
        Failure::new(Exit::Rejected, format!("roll back {service} with --quarantine: {why}"), Some(&next))
    };
    let bad = match (from, seen.running()) {
        (Some(typed), _) => Some(seen.named(typed)?),
        (None, Some(active)) if goes_back(active) => return Err(refused("it is already rolling back")),
        (None, Some(active)) if active.waves == 0 => {
            return Err(refused(
                "a rollout has not reached any host yet, so its release or the running one could be meant",
            ));
        }
        (None, None) if seen.already_back().is_some() || seen.now.is_some_and(|now| now.mixed) => {
            return Err(refused(
                "the last push did not complete, so this would quarantine the release before it",
            ));
        }
        (None, _) => seen.present(),
    };
    let bad = bad.filter(|bad| plan.target().is_none_or(|target| target.id != bad.id));
    let bad = bad.ok_or_else(|| refused("this rollback leaves no release"))?;
    if matches!(plan, Plan::Left(_)) {
        shown.text = vec![format!("{service} has already left {}", bad.id)];
    }
    let when =
        if matches!(plan, Plan::Go(_) | Plan::Join(_)) { " once the rollback has completed" } else { "" };
    shown.text.push(format!("{} will be quarantined{when}", bad.id));
    shown.quarantine = Some(bad.id.clone());
    Ok(())
}

/// Whether a single `RollbackAndQuarantine` request executes the plan and quarantines the chosen release.
pub(super) fn is_atomic(seen: Seen, plan: &Plan, shown: &RollbackPlan) -> bool {
    seen.present().is_some_and(|present| shown.quarantine.as_ref() == Some(&present.id))
        && (matches!(plan, Plan::GiveUp(active) if 0 < active.waves)
            || matches!(plan, Plan::Go(way) if way.plain))
}

/// Quarantines the chosen releases. Call it only after their services have been rolled back.
pub(super) async fn add(context: &mut Context, plans: &[RollbackPlan], by: &Operator) -> Result<(), Failure> {
    for plan in plans {
        if let Some(release) = &plan.quarantine {
            quarantine::request(context, &plan.service, release, by.clone()).await?;
            context.printer.going(&format!("quarantined {release} of {}", plan.service));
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
        return begun(context, services, pushed, &wait).await;
    }
    let ended = begun(context, services, pushed, &Wait { wait: true, ..wait }).await;
    let code = ended.inspect_err(|_| render::warn(&next))?;
    // `Rejected` would claim that nothing was changed.
    let exit = Exit::from_code(code).filter(|exit| *exit != Exit::Done).unwrap_or(Exit::Failed);
    add(context, plans, by).await.map_err(|failure| Failure::new(exit, failure.text, Some(&next)))?;
    Ok(code)
}
