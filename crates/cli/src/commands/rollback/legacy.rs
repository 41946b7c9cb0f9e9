//! `rollback` for fleets below level 4, which lack the `Revert` API call.
//!
//! The CLI rebuilds each service's state from its status and history, and runs the fleet's planning
//! code on it. It then sends the plan as a `Rollback` call, or as a push whose reason marks it as a
//! rollback. A quarantine may need a second request.

use std::sync::Arc;

use api::{
    ClientError, Exit, refusal,
    v1::{
        self, GatePoint, GateState, MigrationWord, PushRequest, PushResponse, RevertAction,
        RevertPlan, RevertRequest, RevertResponse, RolloutWord,
    },
};
use model::{
    Release, Role, RolloutId, ServiceName,
    fleet::{
        Downtime, Gating, Halt, HaltedPhase, MigrationState, Migrations, Operator, Outcome,
        Provenance, Quarantine, Revert, RevertInput, Rollout, RolloutKind, RolloutPhase, Service,
        StoredService, since,
    },
    policy::MigratePer,
    system::Reboot,
    time::WallTime,
};

use super::Snapshot;
use crate::{
    commands::{
        Context, precondition, quarantine,
        shared::{fleet_level, lookup},
    },
    failure::Failure,
    render,
};

pub(super) fn plan(
    snapshot: &Snapshot,
    request: &RevertRequest,
) -> Result<Vec<RevertPlan>, Failure> {
    if request.quarantine {
        fleet_level::check(&snapshot.status, "--quarantine")?;
    }
    if !request.also.is_empty() {
        fleet_level::check(&snapshot.status, "a rollback of several services")?;
    }
    let first = &snapshot.services[0].0;
    let absent = v1::ServiceStatus::default();
    let status = |name: &ServiceName| snapshot.status.service(name.as_str()).unwrap_or(&absent);
    let services: Vec<_> = snapshot
        .services
        .iter()
        .map(|(name, history)| (name, service(status(name), history)))
        .collect();
    let inputs: Vec<_> =
        services.iter().map(|(name, service)| input(name, service, status(name))).collect();
    let request = Revert::try_from(request)
        .map_err(|error| Failure::new(Exit::Rejected, error.to_string(), None))?;
    let plans = request.plan(&inputs).map_err(|why| {
        let next = refusal::hint_of(&refusal::refused_for_service(first, &why));
        Failure::new(Exit::Rejected, format!("roll back {first}: {why}"), next.as_deref())
    })?;
    Ok(plans.iter().map(|plan| RevertPlan::from_plan(&request, plan)).collect())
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
    let mut moving: Vec<_> =
        plans.iter().filter(|plan| plan.action() != RevertAction::Nothing).collect();
    // The first service is the one that is followed. Aborting a rollout that has changed no host
    // starts no rollback to follow, so sort such services last.
    moving.sort_by_key(|plan| {
        plan.action() == RevertAction::Abort
            && active(snapshot, plan).is_some_and(|active| active.waves == 0)
    });
    let services: Vec<String> = moving.iter().map(|plan| plan.service.clone()).collect();
    let Some(first) = moving.first() else {
        return add_quarantines(context, request, plans).await.map(|()| RevertResponse::default());
    };
    let service = first.service.parse().map_err(|error| lookup::invalid_id(&error))?;
    let by = operator(request.by.as_ref());
    let basis = precondition(&snapshot.status, &service);
    let is_atomic = is_atomic(snapshot, plans);
    let started = match (first.action(), &first.to) {
        _ if is_atomic => context.client.rollback_and_quarantine(&service, by, basis).await?,
        (RevertAction::Join, to) => PushResponse {
            rollout: first.rollout(),
            joined: true,
            release: to.clone(),
            ..PushResponse::default()
        },
        (RevertAction::RollBack | RevertAction::Deploy, Some(to))
            if moving.len() > 1 || !is_default(snapshot, first) =>
        {
            let why = if by.reason.is_empty() { String::new() } else { format!(": {}", by.reason) };
            let by = Operator {
                reason: format!("{}{}{why}", Operator::LEGACY_ROLLBACK_PREFIX, to.id),
                ..by
            };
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
    snapshot.status.service(&plan.service).zip(history).is_some_and(
        |(service_status, (_, history))| {
            service_status.active.is_none()
                && service(service_status, history)
                    .legacy_rollback_target()
                    .map(|to| to.id.as_str())
                    == plan.to.as_ref().map(|to| &*to.id)
        },
    )
}

/// Whether the call `RollbackAndQuarantine` does all that is planned.
fn is_atomic(snapshot: &Snapshot, plans: &[RevertPlan]) -> bool {
    let [plan @ RevertPlan { quarantine: Some(bad), .. }] = plans else { return false };
    let completed = snapshot
        .status
        .service(&plan.service)
        .and_then(|service_status| service_status.completed.as_ref());
    match plan.action() {
        RevertAction::Abort => active(snapshot, plan).is_some_and(|active| active.waves > 0),
        _ => is_default(snapshot, plan) && completed.is_some_and(|current| current.id == *bad),
    }
}

/// Whether the quarantine needs a second request once the rollback has completed.
pub(super) fn quarantines_afterwards(snapshot: &Snapshot, plans: &[RevertPlan]) -> bool {
    plans.iter().any(|plan| plan.quarantine.is_some() && plan.action() != RevertAction::Abort)
        && !is_atomic(snapshot, plans)
}

/// Checks the caller's role in advance. A deployer may roll back but not quarantine, so the fleet
/// would otherwise perform the rollback and then refuse the quarantine.
async fn check_may_quarantine(context: &Context) -> Result<(), Failure> {
    let caller = context.client.who_am_i().await?;
    if [Role::Operator, Role::Admin].iter().any(|role| role.as_str() == caller.role) {
        return Ok(());
    }
    let text = format!(
        "roll back with --quarantine: {} is known here as {}, and this needs operator; nothing was changed",
        caller.name, caller.role
    );
    Err(Failure::rejected(
        text,
        "roll back without --quarantine, and ask an operator to add the quarantine",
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
        let service = &plan.service;
        let release = plan.quarantine.as_ref()?;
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

/// Pushes a release by id. Agents of 0.1.0 do not accept ids, so this falls back to the release's
/// original source, provided that its content is unchanged.
async fn push(
    context: &Context,
    push: PushRequest,
    v1::Release { id, source, .. }: &v1::Release,
) -> Result<PushResponse, Failure> {
    match context.client.push(push.clone()).await {
        // Any other rejection is final.
        Err(ClientError::Refused { reason, .. }) if api::sentences::refuses_id(&reason, id) => (),
        result => return Ok(result?),
    }
    let push = PushRequest { source: source.clone(), ..push };
    let action =
        format!("roll back {} to {id}: the agent can only find it by its source", push.service);
    let found = context.client.preview_push(push.clone()).await.map_err(|error| {
        let failure = Failure::from(error);
        Failure { text: format!("{action}: {}", failure.text), ..failure }
    })?;
    let found = found.release.unwrap_or_default().id;
    if found != *id {
        let next = "push a directory with the same content, or upgrade the agents first";
        return Err(Failure::rejected(
            format!("{action}, and {source} now contains {found}"),
            next,
        ));
    }
    Ok(context.client.push(push).await?)
}

/// Whether the rollout is a push that is not marked as a rollback.
pub(super) fn is_push(wire: &v1::Rollout) -> bool {
    wire.kind() == v1::RolloutKind::Push
        && rollout(wire).is_none_or(|rollout| !rollout.is_rollback())
}

fn input<'a>(
    name: &'a ServiceName,
    service: &'a Service,
    service_status: &v1::ServiceStatus,
) -> RevertInput<'a> {
    let hosts = service_status.hosts.iter().filter(|host| host.is_included());
    let running = hosts.flat_map(|host| {
        host.current.iter().chain(host.change.iter().flat_map(|change| &change.to))
    });
    let (is_gated, is_held) = service_status.active.as_ref().map_or((false, false), |active| {
        let holds = || service_status.holds.iter().filter(|hold| hold.rollout == Some(active.id));
        let is_at_gate = holds().any(|hold| hold.gate.is_some() && hold.name != "alarm_watch");
        // A closed gate has no hold yet while hosts fetch the release, or just after a leader
        // change.
        let will_hold = |gate: &v1::GateStatus| {
            matches!(gate.at(), GatePoint::Start | GatePoint::Unspecified)
                && matches!(gate.state(), GateState::Closed | GateState::Firing)
        };
        // A staging rollout has the hold `other_service` only if that other service waits at a
        // gate.
        let is_before_gate = active.phase_kind() == RolloutWord::Staging
            && (active.gates.iter().any(will_hold)
                || holds().any(|hold| hold.name == "other_service"));
        let is_untouched =
            active.waves == 0 && !active.downtime.is_some_and(|downtime| downtime.stopped);
        (is_at_gate || !active.gates.is_empty(), is_untouched && (is_at_gate || is_before_gate))
    });
    RevertInput {
        name,
        service,
        running: running.filter_map(|release| release.id.parse().ok()).collect(),
        is_gated,
        is_held,
        level: since::REVERTS - 1,
    }
}

/// Rebuilds the parts of a service's state that a plan depends on.
fn service(service_status: &v1::ServiceStatus, history: &v1::HistoryResponse) -> Service {
    let id = |open: &Option<v1::Rollout>| open.as_ref().map(|rollout| RolloutId(rollout.id));
    let rollouts = history
        .rollouts
        .iter()
        .chain(&service_status.active)
        .chain(&service_status.next)
        .filter_map(rollout);
    let quarantined =
        service_status.quarantine.iter().filter_map(|entry| entry.release.parse().ok());
    let mut service = StoredService {
        rollouts: rollouts.map(|rollout| (rollout.id, Arc::new(rollout))).collect(),
        active: id(&service_status.active),
        next: id(&service_status.next),
        quarantine: quarantined
            .map(|release| (release, Quarantine { rollout: None, reason: String::new() }))
            .collect(),
        mixed: service_status.mixed,
        ..StoredService::default()
    };
    service.policy.downtime = service_status.effective_policy().downtime;
    if let Some(database) = &service_status.database {
        (service.database.floor.generation, service.database.floor.backup) =
            (database.floor, database.floor_backup.clone());
        service.database.partners =
            database.partners.iter().filter_map(|name| name.parse().ok()).collect();
    }
    service
        .completed
        .extend(service.rollouts.values().next().and_then(|oldest| oldest.before.clone()));
    for rollout in service.rollouts.values() {
        for release in rollout.target.iter().chain(&rollout.before) {
            service.migrations.extend(
                migration(service_status, release)
                    .map(|record| (release.id.clone(), Arc::new(record))),
            );
        }
    }
    let completions = service
        .rollouts
        .values()
        .filter(|rollout| rollout.outcome() == Some(&Outcome::Completed) && !rollout.is_undo());
    for target in completions
        .filter_map(|rollout| rollout.target.clone())
        .chain(release(service_status.completed.as_ref()))
    {
        service.completed.retain(|known| known.id != target.id);
        service.completed.push(target);
    }

    let mut service = Service::from(service);
    service.derive_lineage();
    service
}

fn migration(service_status: &v1::ServiceStatus, release: &Release) -> Option<Migrations> {
    // The plan shows only the kind of each state.
    let host = "unknown".parse().ok()?;
    let reason = String::new();
    let tail = "".into();
    let fleet = match service_status
        .migrations
        .iter()
        .find(|known| known.release == release.id.as_str())?
        .state_kind()
    {
        MigrationWord::Succeeded => MigrationState::Succeeded,
        MigrationWord::Failed => MigrationState::Failed { reason, tail },
        MigrationWord::Unknown => MigrationState::Unknown { host, reason, tail },
        MigrationWord::Running => MigrationState::Running { host, started: true },
        _ => return None,
    };
    Some(Migrations { fleet, ..Migrations::for_release(release, MigratePer::Fleet) })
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
        probation: None,
        id: RolloutId(wire.id),
        service: wire.service.parse().ok()?,
        target: release(wire.target.as_ref()),
        before: release(wire.before.as_ref()),
        kind: match wire.kind() {
            v1::RolloutKind::RollbackOf => {
                RolloutKind::RollbackOf { rollout: wire.watched_id(), aborted: wire.aborted }
            }
            v1::RolloutKind::Rollback => RolloutKind::Rollback,
            v1::RolloutKind::Restart => RolloutKind::Restart,
            _ => RolloutKind::Push,
        },
        by: operator(wire.by.as_ref()),
        phase: match (wire.exit_code(), wire.phase_kind()) {
            (Some(0), _) => ended(Outcome::Completed),
            (Some(1), _) => ended(Outcome::Failed),
            (Some(_), _) => ended(Outcome::RollbackFailed),
            (None, RolloutWord::Halted) => RolloutPhase::Halted {
                during: HaltedPhase::Staging,
                why: Halt::NotStaged { hosts: Vec::new() },
            },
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
