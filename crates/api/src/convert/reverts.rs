//! Converts rollback requests, and describes their plans.

use model::{
    Release, RolloutId,
    advice::Rollback,
    fleet::{
        MigrationState, Mutation, Operator, Request, Revert, RevertAction, RevertInput, RevertPlan,
        Rollout, Service,
    },
    secrets,
};

use super::{Invalid, parse_id, parse_operator, requests::additional_services};
use crate::{format::short, v1};

impl TryFrom<&v1::RevertRequest> for Revert {
    type Error = Invalid;

    fn try_from(wire: &v1::RevertRequest) -> Result<Self, Invalid> {
        Ok(Self {
            also: additional_services(&wire.also)?,
            from: wire.from.as_ref().map(|id| parse_id("from", id)).transpose()?,
            to: wire.to.as_ref().map(|id| parse_id("to", id)).transpose()?,
            quarantine: wire.quarantine,
            with_staged_secrets: wire.with_staged_secrets,
            urgent: wire.urgent,
        })
    }
}

impl TryFrom<v1::RevertRequest> for Mutation {
    type Error = Invalid;

    fn try_from(wire: v1::RevertRequest) -> Result<Self, Invalid> {
        Ok(Self::Request {
            service: parse_id("service", &wire.service)?,
            request: Request::Revert((&wire).try_into()?),
            by: Operator { basis: wire.basis.map(Into::into), ..parse_operator(wire.by)? },
        })
    }
}

impl v1::RevertPlan {
    /// Begins the warning that a plain rollback does more than cancel a blocked rollout.
    pub const ALSO_ROLLS_BACK: &str = "this also rolls back the release that is running";

    /// Describes the plan that the fleet has made for `request`.
    #[must_use]
    pub fn from_plan(request: &Revert, plan: &RevertPlan<'_>) -> Self {
        let (action, rollout) = match plan.action {
            RevertAction::Nothing => (v1::RevertAction::Nothing, None),
            RevertAction::Join(rollout) => (v1::RevertAction::Join, Some(rollout.id.0)),
            RevertAction::Abort(rollout) => (v1::RevertAction::Abort, Some(rollout.id.0)),
            RevertAction::RollBack(_) => (v1::RevertAction::RollBack, None),
            RevertAction::Deploy(_) => (v1::RevertAction::Deploy, None),
        };
        let joins_push =
            matches!(plan.action, RevertAction::Join(rollout) if !rollout.is_rollback());
        let crossed = plan
            .action
            .target()
            .filter(|_| !joins_push)
            .map(|to| crossed_migrations(plan.input.service, to));
        let quarantine = plan.quarantine.iter().map(|bad| {
            let is_current =
                plan.input.service.last_completed().is_some_and(|current| current.id == *bad);
            format!(
                "{bad} will be quarantined{}",
                if is_current { " once the rollback has completed" } else { "" }
            )
        });
        let kept_secrets = kept_secrets(request, plan);
        Self {
            service: plan.input.name.to_string(),
            action: action.into(),
            from: plan.from.clone().map(Into::into),
            to: plan.action.target().cloned().map(Into::into),
            rollout,
            quarantine: plan.quarantine.clone().map(Into::into),
            migrations: crossed.unwrap_or_default(),
            text: summary(plan)
                .into_iter()
                .chain(quarantine)
                .chain(staged_secrets(request, plan))
                .chain(newer_secrets(request, plan))
                .collect(),
            warnings: already_undone(plan.input)
                .filter(|_| request.is_plain())
                .into_iter()
                .chain(skipped_warnings(request, plan))
                .chain(dropped_warnings(plan))
                .chain(abort_advice(plan).filter(|_| request.is_plain()))
                .chain(database_effects(plan))
                .chain(downtime_warning(plan))
                .chain(secrets_warning(plan, &kept_secrets))
                .collect(),
            kept_secrets,
            follows_undo: request.is_plain() && plan.input.failed_push().is_some(),
        }
    }
}

/// The secrets that were changed with a release later than the rollback's target. The rollback does
/// not restore them.
fn kept_secrets(request: &Revert, plan: &RevertPlan<'_>) -> Vec<String> {
    let RevertAction::RollBack(target) = plan.action else { return Vec::new() };
    let service = plan.input.service;
    let is_replaced =
        |name: &str| request.with_staged_secrets && service.secrets.staged().contains_key(name);
    service
        .secrets_changed_since(target)
        .into_iter()
        .filter(|name| !is_replaced(name))
        .map(Into::into)
        .collect()
}

/// A user may take a rollback for the way to undo `secrets set`.
fn newer_secrets(request: &Revert, plan: &RevertPlan<'_>) -> Option<String> {
    let RevertAction::RollBack(target) = plan.action else { return None };
    let service = plan.input.service;
    let mut kept = service.secrets_set_since(target);
    kept.retain(|name| {
        !(request.with_staged_secrets && service.secrets.staged().contains_key(*name))
    });
    let first = kept.first()?;
    Some(format!(
        "{0} keeps its newer secrets: {1}. If one is wrong, set it again: `deployinator secrets set {first} --service {0}`",
        plan.input.name,
        secrets::list(&kept)
    ))
}

fn secrets_warning(plan: &RevertPlan<'_>, kept: &[String]) -> Option<String> {
    let first = kept.first()?;
    let service = plan.input.name;
    let target = name(plan.action.target());
    Some(format!(
        "these secrets of {service} changed with a later release, and keep their current values: {}. If {target} needs the old \
         ones, stage each with `deployinator secrets set {first} --stage --service {service}` (`unset` if it had none), and roll back with \
         `--to {target} --with-staged-secrets`",
        secrets::list(kept)
    ))
}

fn staged_secrets(request: &Revert, plan: &RevertPlan<'_>) -> Option<String> {
    let staged = plan.input.service.secrets.staged();
    (request.with_staged_secrets && !staged.is_empty() && plan.action != RevertAction::Nothing)
        .then(|| {
            format!(
                "{} gets the staged changes of these secrets: {}",
                plan.input.name,
                secrets::list(staged.keys())
            )
        })
}

fn name(release: Option<&Release>) -> String {
    release.map_or_else(|| "no release".to_owned(), |release| short(release.id.as_str()))
}

fn services_of(rollout: &Rollout) -> String {
    let names: Vec<&str> = rollout.joint.iter().map(|name| name.as_str()).collect();
    if names.is_empty() { rollout.service.to_string() } else { names.join(", ") }
}

fn summary(RevertPlan { input, action, from, quarantine }: &RevertPlan<'_>) -> Option<String> {
    let service = input.name;
    let to = name(action.target());
    Some(match action {
        RevertAction::Nothing if let Some(bad) = quarantine => {
            format!("{service} has already left {bad}")
        }
        RevertAction::Nothing => {
            format!(
                "{service} has already left {} and is on {}: nothing to do",
                short(from.as_ref()?.as_str()),
                name(input.current())
            )
        }
        RevertAction::Join(rollout) if rollout.outcome().is_some() => format!(
            "the fleet has already rolled {service} back to {to}, because {}. To leave that release too, roll back again",
            rollout.by.reason
        ),
        RevertAction::Join(rollout) => {
            let back = if rollout.is_rollback() { " back" } else { "" };
            let mut text = format!("{} is already moving {service}{back} to {to}", rollout.id);
            if rollout.is_halted() || rollout.paused.is_some() {
                text +=
                    &format!(", but is paused or halted; see why: `deployinator status {service}`");
            }
            if let Some(next) = input.service.next().filter(|next| {
                next.id != rollout.id && next.target.as_ref().map(|to| &to.id) != from.as_ref()
            }) {
                text += &format!("; then {} moves it to {}", next.id, name(next.target.as_ref()));
                if rollout.target.is_some() {
                    let command = Rollback::of(next.services()).to(&to);
                    text += &format!("; to prevent that: `{command}`");
                }
            }
            text
        }
        RevertAction::Abort(rollout) if rollout.reboot.is_some() => {
            format!("this aborts the reboot {}; the hosts keep their system", rollout.id)
        }
        RevertAction::Abort(rollout) if input.is_held => format!(
            "this aborts {}, which waits at a gate: {service} stays on {to}. To leave that release too, roll back again",
            rollout.id
        ),
        RevertAction::Abort(rollout) => {
            let services_suffix = if rollout.joint.is_empty() {
                String::new()
            } else {
                format!(" for {}", services_of(rollout))
            };
            let target = action.target().map(|release| &release.id);
            let has_changed_host = input.running.iter().any(|release| Some(release) != target);
            let effect = if has_changed_host { "rolls back to" } else { "stays on" };
            format!(
                "this aborts {}, which is in progress{services_suffix}: {service} {effect} {to}",
                rollout.id
            )
        }
        RevertAction::RollBack(to) if input.service.is_irreversible() => format!(
            "{service} goes back to {}, which a migration with downtime may have broken; that is not undone",
            to.id
        ),
        RevertAction::RollBack(to) | RevertAction::Deploy(to) if from.as_ref() == Some(&to.id) => {
            return None;
        }
        RevertAction::RollBack(to) => {
            let from = from
                .as_ref()
                .filter(|from| input.service.active_id().is_none() || input.running.contains(from))
                .map(|from| format!(" from {from}"))
                .unwrap_or_default();
            format!("{service} rolls back{from} to {}", to.id)
        }
        RevertAction::Deploy(to) => {
            format!("{service} goes forward to {}: this is a push, not a rollback", to.id)
        }
    })
}

fn skipped_warnings(request: &Revert, plan: &RevertPlan<'_>) -> Vec<String> {
    let service = plan.input.name;
    // Do not warn about a skipped release that an operator has already rolled back from.
    let is_candidate =
        |release: &&Release| request.to.is_none() && !plan.input.service.is_rejected(&release.id);
    let describe = |Release { id, .. }: &Release| {
        format!(
            "skipping {id}, which is quarantined ({}). If it is good: `deployinator quarantine lift {id} --service {service} \
             --reason WHY`, and roll back with `--to {id}`",
            plan.input.service.quarantine()[id].reason
        )
    };
    plan.skipped().into_iter().filter(is_candidate).map(describe).collect()
}

/// Names the open rollouts that a new rollback replaces.
fn dropped_warnings(RevertPlan { input, action, .. }: &RevertPlan<'_>) -> Vec<String> {
    let active = input
        .service
        .active()
        .filter(|active| matches!(action, RevertAction::RollBack(_)) && !active.is_undo());
    let queued = input
        .service
        .next()
        .filter(|_| matches!(action, RevertAction::RollBack(_) | RevertAction::Abort(_)));
    let state =
        if input.is_held { "is blocked and has changed no host" } else { "has not completed" };
    let rollouts = active
        .map(|active| (active, state))
        .into_iter()
        .chain(queued.map(|next| (next, "is queued")));
    rollouts
        .filter(|(rollout, _)| {
            rollout.target.as_ref().map(|it| &it.id) != action.target().map(|it| &it.id)
        })
        .map(|(rollout, state)| {
            format!(
                "dropping {} ({}) of {}, which {state}",
                rollout.id,
                name(rollout.target.as_ref()),
                services_of(rollout)
            )
        })
        .collect()
}

/// Offers to cancel only a blocked rollout, unless that would keep an unusable release.
fn abort_advice(RevertPlan { input, action, .. }: &RevertPlan<'_>) -> Option<String> {
    let blocked = input.dropped().filter(|_| matches!(action, RevertAction::RollBack(_)))?;
    let service = input.service;
    let kept = &blocked.before.as_ref()?.id;
    if service.is_rejected(kept)
        || service.quarantine().contains_key(kept)
        || service.ahead().contains(kept)
    {
        return None;
    }
    Some(format!(
        "{}. To cancel only {}: `deployinator abort {}`",
        v1::RevertPlan::ALSO_ROLLS_BACK,
        blocked.id,
        blocked.joint.first().unwrap_or(input.name)
    ))
}

/// The plan's effects on migrations and contracts.
fn database_effects(RevertPlan { input, action, .. }: &RevertPlan<'_>) -> Vec<String> {
    let (RevertAction::RollBack(to) | RevertAction::Deploy(to)) = action else { return Vec::new() };
    let migration =
        input.service.will_migrate(to).then(|| format!("the migration of {} will run", to.id));
    // `Deploy` is a push, which records its own warning about the contract.
    let contract = input
        .service
        .contract_warning(input.name, to, false)
        .filter(|_| matches!(action, RevertAction::RollBack(_)));
    migration.into_iter().chain(contract.map(|warning| warning.to_string())).collect()
}

/// Without `[schema]`, only the operator can tell whether the target still fits the database.
fn downtime_warning(RevertPlan { input, action, .. }: &RevertPlan<'_>) -> Option<String> {
    let (RevertAction::RollBack(to) | RevertAction::Deploy(to)) = action else { return None };
    let had_downtime = |crossed: &v1::CrossedMigration| {
        let rollout = input.service.rollouts().get(&RolloutId(crossed.rollout));
        rollout.is_some_and(|rollout| rollout.downtime.irreversible)
    };
    crossed_migrations(input.service, to).iter().any(had_downtime).then(|| {
        format!(
            "a migration with downtime has run since {0}, so {0} may not work with the database",
            to.id
        )
    })
}

fn already_undone(input: &RevertInput<'_>) -> Option<String> {
    let push = input.failed_push()?;
    let service = input.name;
    let failed = name(push.target.as_ref());
    let current = name(input.current());
    Some(format!(
        "already rolled back: {} to {failed} did not complete, and {service} is on {current}. This command goes back \
         one more release. To avoid that in scripts, name the failed release: `{}`",
        push.id,
        Rollback::of(push.services()).leaving(&failed)
    ))
}

/// The migrations that ran after `target` was first pushed, oldest first.
fn crossed_migrations(service: &Service, target: &Release) -> Vec<v1::CrossedMigration> {
    let mut first_rollouts: Vec<(&Release, &Rollout)> = Vec::new();
    for rollout in service.rollouts().values() {
        let is_new =
            |release: &&Release| first_rollouts.iter().all(|(known, _)| known.id != release.id);
        first_rollouts
            .extend(rollout.target.as_ref().filter(is_new).map(|release| (release, &**rollout)));
    }
    // If the target predates the retained history, every migration in the history counts.
    let oldest = service.rollouts().values().next().and_then(|oldest| oldest.before.as_ref());
    let predates = oldest.is_some_and(|before| before.id == target.id);
    let pushed = first_rollouts
        .iter()
        .position(|(release, first)| release.id == target.id && !first.is_rollback() && !predates);
    let later = first_rollouts
        .into_iter()
        .skip(pushed.map_or(0, |at| at + 1))
        .filter(|(release, _)| release.id != target.id);
    later
        .filter_map(|(release, rollout)| {
            // An earlier push of the release may have been dropped before its migration.
            let mut attempts = service
                .rollouts()
                .values()
                .map(AsRef::as_ref)
                .filter(|other| other.target.as_ref().is_some_and(|it| it.id == release.id));
            let rollout = attempts
                .find(|attempt| attempt.gating.started || attempt.waves > 0)
                .unwrap_or(rollout);
            let mut states =
                service.migrations().get(&release.id)?.states().map(|(_, state)| state);
            let state = states.find(|state| {
                !matches!(state, MigrationState::Never | MigrationState::NotNeeded)
            })?;
            Some(v1::CrossedMigration {
                release: release.id.to_string(),
                state: v1::MigrationState::from(state.clone()).word,
                rollout: rollout.id.0,
                began_ms: rollout.began.0,
            })
        })
        .collect()
}
