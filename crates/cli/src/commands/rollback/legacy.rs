//! `rollback` for fleets below level 4, which lack the call `Revert`.
//!
//! The CLI rebuilds each service's state from its status and history, and runs the fleet's planning code on it. It then
//! sends the plan as `Rollback` or as a marked push, and the quarantine as a second request.

use std::sync::Arc;

use api::{
    ClientError, Exit, refusal,
    v1::{
        self, GatePoint, GateState, MigrationWord, PushRequest, PushResponse, RevertAction, RevertPlan,
        RevertRequest, RevertResponse, RolloutWord,
    },
};
use model::{
    Release, Role, RolloutId, ServiceName,
    fleet::{
        Downtime, Gating, Halt, Halting, MigrationState, Migrations, Operator, Outcome, Provenance,
        Quarantine, Revert, RevertInput, Rollout, RolloutKind, RolloutPhase, Service,
    },
    policy::MigratePer,
    system::Reboot,
    time::WallTime,
};

use super::Snapshot;
use crate::{
    commands::{
        Context, basis, quarantine,
        shared::{fleet_level, lookup},
    },
    failure::Failure,
    render,
};

pub(super) fn plan(snapshot: &Snapshot, request: &RevertRequest) -> Result<Vec<RevertPlan>, Failure> {
    if request.quarantine {
        fleet_level::check(&snapshot.status, "--quarantine")?;
    }
    if !request.also.is_empty() {
        fleet_level::check(&snapshot.status, "a rollback of several services")?;
    }
    let (first, absent) = (&snapshot.services[0].0, v1::ServiceStatus::default());
    let status = |name: &ServiceName| snapshot.status.service(name.as_str()).unwrap_or(&absent);
    let services: Vec<_> =
        snapshot.services.iter().map(|(name, history)| (name, service(status(name), history))).collect();
    let inputs: Vec<_> = services.iter().map(|(name, service)| input(name, service, status(name))).collect();
    let request =
        Revert::try_from(request).map_err(|error| Failure::new(Exit::Rejected, error.to_string(), None))?;
    let plans = request.plan(&inputs).map_err(|why| Failure {
        exit: Exit::Rejected,
        text: format!("roll back {first}: {why}"),
        next: refusal::next_of(&refusal::refused_for_service(first, &why)),
    })?;
    Ok(plans.iter().map(|plan| RevertPlan::of(&request, plan)).collect())
}

pub(super) async fn send(
    context: &mut Context,
    snapshot: &Snapshot,
    request: &RevertRequest,
    plans: &[RevertPlan],
) -> Result<RevertResponse, Failure> {
    if request.quarantine {
        check_may_quarantine(context).await?;
    }
    let mut moving: Vec<_> = plans.iter().filter(|plan| plan.action() != RevertAction::Nothing).collect();
    // Only a service whose hosts have changed gets a rollback that can be followed.
    moving.sort_by_key(|plan| {
        plan.action() == RevertAction::Abort && active(snapshot, plan).is_some_and(|active| active.waves == 0)
    });
    let services: Vec<String> = moving.iter().map(|plan| plan.service.clone()).collect();
    let Some(first) = moving.first() else {
        return add_quarantines(context, request, plans).await.map(|()| RevertResponse::default());
    };
    let service = first.service.parse().map_err(|error| lookup::invalid_id(&error))?;
    let (by, basis, is_atomic) =
        (operator(request.by.as_ref()), basis(&snapshot.status, &service), is_atomic(snapshot, plans));
    let started = match (first.action(), &first.to) {
        _ if is_atomic => context.client.rollback_and_quarantine(&service, by, basis).await?,
        (RevertAction::Join, to) => PushResponse {
            rollout: first.rollout(),
            joined: true,
            release: to.clone(),
            ..PushResponse::default()
        },
        (RevertAction::RollBack | RevertAction::Deploy, Some(to))
            if 1 < moving.len() || !is_default(snapshot, first) =>
        {
            let why = if by.reason.is_empty() { String::new() } else { format!(": {}", by.reason) };
            let by = Operator { reason: format!("{}{}{why}", Operator::LEGACY_ROLLBACK_PREFIX, to.id), ..by };
            let request = PushRequest {
                service: first.service.clone(),
                also: services[1..].to_vec(),
                source: to.id.clone(),
                by: Some(by.into()),
                basis,
                ..PushRequest::default()
            };
            push(context, request, to).await?
        }
        _ => context.client.rollback(&service, by, basis).await?,
    };
    if !is_atomic && !quarantines_afterwards(snapshot, plans) {
        finish_quarantine(context, request, plans, Ok(0)).await?;
    }
    Ok(RevertResponse { started: Some(started), services })
}

fn active<'a>(snapshot: &'a Snapshot, plan: &RevertPlan) -> Option<&'a v1::Rollout> {
    snapshot.status.service(&plan.service)?.active.as_ref()
}

/// Whether the call `Rollback` would choose the plan's target.
fn is_default(snapshot: &Snapshot, plan: &RevertPlan) -> bool {
    let history = snapshot.services.iter().find(|(name, _)| name.as_str() == plan.service);
    snapshot.status.service(&plan.service).zip(history).is_some_and(|(now, (_, history))| {
        now.active.is_none()
            && service(now, history).legacy_rollback_target().map(|to| to.id.as_str())
                == plan.to.as_ref().map(|to| &*to.id)
    })
}

/// Whether the call `RollbackAndQuarantine` does all that is planned.
fn is_atomic(snapshot: &Snapshot, plans: &[RevertPlan]) -> bool {
    let [plan @ RevertPlan { quarantine: Some(bad), .. }] = plans else { return false };
    let completed = snapshot.status.service(&plan.service).and_then(|now| now.completed.as_ref());
    match plan.action() {
        RevertAction::Abort => active(snapshot, plan).is_some_and(|active| 0 < active.waves),
        _ => is_default(snapshot, plan) && completed.is_some_and(|current| current.id == *bad),
    }
}

/// Whether the quarantine needs a second request once the rollback has completed.
pub(super) fn quarantines_afterwards(snapshot: &Snapshot, plans: &[RevertPlan]) -> bool {
    plans.iter().any(|plan| plan.quarantine.is_some() && plan.action() != RevertAction::Abort)
        && !is_atomic(snapshot, plans)
}

/// A deployer may roll back, so the fleet would refuse only the second of two requests.
async fn check_may_quarantine(context: &Context) -> Result<(), Failure> {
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

async fn add_quarantines(
    context: &mut Context,
    request: &RevertRequest,
    plans: &[RevertPlan],
) -> Result<(), Failure> {
    for plan in plans {
        if let Some(release) = &plan.quarantine {
            let service = plan.service.parse().map_err(|error| lookup::invalid_id(&error))?;
            quarantine::request(context, &service, release, operator(request.by.as_ref())).await?;
            context.printer.progress(&format!("quarantined {release} of {service}"));
        }
    }
    Ok(())
}

/// Adds the quarantines after the rollback. Returns 0 only if both have succeeded.
pub(super) async fn finish_quarantine(
    context: &mut Context,
    request: &RevertRequest,
    plans: &[RevertPlan],
    rollback: Result<u8, Failure>,
) -> Result<u8, Failure> {
    let command = |plan: &RevertPlan| {
        let (service, release) = (&plan.service, plan.quarantine.as_ref()?);
        Some(format!("`deployinator quarantine add {release} --service {service} --reason WHY`"))
    };
    let commands = plans.iter().filter_map(command).collect::<Vec<_>>().join(" and ");
    let next = format!("the quarantine is still missing; add it after the rollback: {commands}");
    let code = rollback.inspect_err(|_| render::warn(&next))?;
    // `Rejected` would claim that nothing was changed.
    let exit = Exit::from_code(code).filter(|exit| *exit != Exit::Done).unwrap_or(Exit::Failed);
    add_quarantines(context, request, plans)
        .await
        .map_err(|failure| Failure::new(exit, failure.text, Some(&next)))?;
    Ok(code)
}

/// Pushes a release by id. Agents of 0.1.0 do not accept ids, so this falls back to the release's original source,
/// provided that its content is unchanged.
async fn push(
    context: &Context,
    push: PushRequest,
    v1::Release { id, source, .. }: &v1::Release,
) -> Result<PushResponse, Failure> {
    match context.client.push(push.clone()).await {
        // An old agent treats the id as a path, and prefixes its error with it. Any other rejection is final.
        Err(ClientError::Refused { reason, .. }) if reason.starts_with(&format!("{id}: ")) => (),
        result => return Ok(result?),
    }
    let push = PushRequest { source: source.clone(), ..push };
    let action = format!("roll back {} to {id}: the agent can only find it by its source", push.service);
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

/// Whether the rollout is a push that is not marked as a rollback.
pub(super) fn is_push(wire: &v1::Rollout) -> bool {
    wire.kind() == v1::RolloutKind::Push && rollout(wire).is_none_or(|rollout| !rollout.goes_back())
}

fn input<'a>(name: &'a ServiceName, service: &'a Service, now: &v1::ServiceStatus) -> RevertInput<'a> {
    let hosts = now.hosts.iter().filter(|host| host.parked.is_none() && host.excluded.is_none());
    let running =
        hosts.flat_map(|host| host.current.iter().chain(host.change.iter().flat_map(|change| &change.to)));
    let (is_gated, is_held) = now.active.as_ref().map_or((false, false), |active| {
        let holds = || now.holds.iter().filter(|hold| hold.rollout == Some(active.id));
        let is_at_gate = holds().any(|hold| hold.gate.is_some() && hold.name != "alarm_watch");
        // A closed gate has no hold yet while hosts fetch the release, or just after a leader change.
        let will_hold = |gate: &v1::GateStatus| {
            matches!(gate.at(), GatePoint::Start | GatePoint::Unspecified)
                && matches!(gate.state(), GateState::Closed | GateState::Firing)
        };
        // Only the gates of another service keep a staged rollout waiting for that service.
        let is_before_gate = active.phase_word() == RolloutWord::Staging
            && (active.gates.iter().any(will_hold) || holds().any(|hold| hold.name == "other_service"));
        let is_untouched = active.waves == 0 && !active.downtime.is_some_and(|downtime| downtime.stopped);
        (is_at_gate || !active.gates.is_empty(), is_untouched && (is_at_gate || is_before_gate))
    });
    RevertInput {
        name,
        service,
        running: running.filter_map(|release| release.id.parse().ok()).collect(),
        is_gated,
        is_held,
    }
}

/// Rebuilds the parts of a service's state that a plan depends on.
fn service(now: &v1::ServiceStatus, history: &v1::HistoryResponse) -> Service {
    let id = |open: &Option<v1::Rollout>| open.as_ref().map(|rollout| RolloutId(rollout.id));
    let rollouts = history.rollouts.iter().chain(&now.active).chain(&now.next).filter_map(rollout);
    let quarantined = now.quarantine.iter().filter_map(|entry| entry.release.parse().ok());
    let mut service = Service {
        rollouts: rollouts.map(|rollout| (rollout.id, Arc::new(rollout))).collect(),
        active: id(&now.active),
        next: id(&now.next),
        quarantine: quarantined
            .map(|release| (release, Quarantine { rollout: None, reason: String::new() }))
            .collect(),
        mixed: now.mixed,
        ..Service::default()
    };
    service.policy.downtime = now.effective_policy().downtime;
    if let Some(database) = &now.database {
        (service.database.floor.generation, service.database.floor.backup) =
            (database.floor, database.floor_backup.clone());
        service.database.partners = database.partners.iter().filter_map(|name| name.parse().ok()).collect();
    }
    service.completed.extend(service.rollouts.values().next().and_then(|oldest| oldest.before.clone()));
    for rollout in service.rollouts.values() {
        for release in rollout.target.iter().chain(&rollout.before) {
            service
                .migrations
                .extend(migration(now, release).map(|record| (release.id.clone(), Arc::new(record))));
        }
    }
    let completions = service
        .rollouts
        .values()
        .filter(|rollout| rollout.outcome() == Some(&Outcome::Completed) && !rollout.is_undo());
    for target in
        completions.filter_map(|rollout| rollout.target.clone()).chain(release(now.completed.as_ref()))
    {
        service.completed.retain(|known| known.id != target.id);
        service.completed.push(target);
    }
    service.derive_lineage();
    service
}

fn migration(now: &v1::ServiceStatus, release: &Release) -> Option<Migrations> {
    // The plan shows only the kind of each state.
    let (host, reason, tail) = ("unknown".parse().ok()?, String::new(), "".into());
    let fleet = match now.migrations.iter().find(|known| known.release == release.id.as_str())?.word() {
        MigrationWord::Succeeded => MigrationState::Succeeded,
        MigrationWord::Failed => MigrationState::Failed { reason, tail },
        MigrationWord::Unknown => MigrationState::Unknown { host, reason, tail },
        MigrationWord::Running => MigrationState::Running { host, started: true },
        _ => return None,
    };
    Some(Migrations { fleet, ..Migrations::of_release(release, MigratePer::Fleet) })
}

fn release(wire: Option<&v1::Release>) -> Option<Release> {
    wire?.clone().try_into().ok()
}

fn operator(wire: Option<&v1::Operator>) -> Operator {
    wire.map(|by| Operator::new(&by.name, &by.reason)).unwrap_or_default()
}

/// Keeps only those details of the phase that a plan depends on.
fn rollout(wire: &v1::Rollout) -> Option<Rollout> {
    let ended = |outcome| RolloutPhase::Ended { outcome };
    Some(Rollout {
        urgent: false,
        overlap_test: Default::default(),
        id: RolloutId(wire.id),
        service: wire.service.parse().ok()?,
        target: release(wire.target.as_ref()),
        before: release(wire.before.as_ref()),
        kind: match wire.kind() {
            v1::RolloutKind::RollbackOf => {
                RolloutKind::RollbackOf { rollout: wire.followed(), aborted: wire.aborted }
            }
            v1::RolloutKind::Rollback => RolloutKind::Rollback,
            v1::RolloutKind::Restart => RolloutKind::Restart,
            _ => RolloutKind::Push,
        },
        by: operator(wire.by.as_ref()),
        phase: match (wire.exit_code(), wire.phase_word()) {
            (Some(0), _) => ended(Outcome::Completed),
            (Some(1), _) => ended(Outcome::Failed),
            (Some(_), _) => ended(Outcome::RollbackFailed),
            (None, RolloutWord::Halted) => {
                RolloutPhase::Halted { during: Halting::Staging, why: Halt::NotStaged { hosts: Vec::new() } }
            }
            (None, _) => RolloutPhase::Rolling,
        },
        paused: wire.paused.as_ref().map(|by| operator(Some(by))),
        waves: wire.waves,
        wave_soaked: wire.wave_soaked,
        began: WallTime(wire.began_ms),
        joint: wire.joint.iter().filter_map(|name| name.parse().ok()).collect(),
        downtime: Downtime {
            stopped: wire.downtime.is_some_and(|downtime| downtime.stopped),
            ..Downtime::default()
        },
        reboot: wire.reboot.map(|_| Reboot::Always),
        provenance: Provenance::default(),
        gating: Gating::default(),
        parts: [].into(),
        failures: Vec::new(),
        elapsed: Vec::new(),
        warnings: Vec::new(),
        ended: None,
        quarantines: None,
        secrets: Default::default(),
        intent: None,
    })
}

#[cfg(test)]
mod tests;
