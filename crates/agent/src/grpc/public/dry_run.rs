//! Previews a push. The leader simulates it, because only the leader knows which hosts are silent.
//! Other agents forward the call.

mod system;

use std::{sync::Arc, time::Duration};

use api::{Push, Stale, reasons, refusal, v1};
use model::{
    HostId, Release, Revision, ServiceName,
    fleet::{Command, Fleet, Mutation, Refusal, Reply},
    planner::{
        Hold, HoldReason, TimedHold,
        preview::{self, End, Preview, preview_each},
    },
    time::WallTime,
};
use tonic::Status;

use super::{
    dispatch::{Dispatcher, Incoming},
    forwarded::Forwarded,
    host_checks::{Purpose, Warnings},
    routing::Client,
};
use crate::{
    cluster::leadership::LeaderView,
    grpc::auth::{principal::Principal, scope},
    leader::gates::read_window,
    membership::handle::Membership,
    status::{Source, jobs, system::without_previous_apply},
};

pub(crate) async fn push(
    dispatcher: &Dispatcher,
    incoming: Incoming<v1::PreviewPushRequest>,
) -> Result<v1::PreviewPushResponse, Status> {
    incoming.check_unaltered(|signed| {
        signed.is_for(&v1::PreviewPushRequest { release: None, ..incoming.message.clone() })
    })?;

    let push = Push::try_from(incoming.message.clone())?;
    incoming.check_scope(&scope::of_push(&push.options.also, push.policy.as_ref()))?;
    dispatcher.check_pushed_policy(&push).await?;
    let is_direct = incoming.forwarded == Forwarded::Direct;
    let release = match incoming.message.release.clone().filter(|_| !is_direct) {
        Some(resolved) => Release::try_from(resolved)?,
        None => dispatcher.resolve_release(&incoming, &push).await?,
    };
    // An older leader would drop the fields that it does not know, and simulate another push.
    dispatcher.check_readable(&push.clone().into_mutation(release.clone())).await?;
    let warnings = if is_direct {
        dispatcher.check_name(&incoming, &release).await?;
        dispatcher.check_on_hosts(&push, &release, Purpose::DryRun).await?
    } else {
        Warnings::default()
    };
    let is_system = push.service.is_system();
    let finding = if is_direct && is_system {
        system::check(dispatcher.context(), &release.id).await
    } else {
        None
    };
    let message =
        v1::PreviewPushRequest { release: Some(release.clone().into()), ..incoming.message };
    let incoming = Incoming { message, ..incoming };
    let forward =
        async |mut agent: Client, request| Ok(agent.preview_push(request).await?.into_inner());
    let local = async |membership: Arc<Membership>, source: Source| {
        let Some(view) = source.into_parts().0 else { return Err(lost_leadership()) };
        check_rights(&membership, &incoming.principal, &push, &release)?;
        simulate(dispatcher, &membership, push, release, &view).await
    };
    let mut first = dispatcher.route(&incoming, forward, local).await?;
    if let Some(finding) = finding {
        finding.add_to(&mut first, &dispatcher.context().settings.agent.host);
    }
    first.warnings.extend(warnings.all());
    first.data_warnings = warnings.data;
    let also = std::mem::take(&mut first.also);
    let mut previews = Vec::new();
    for preview in [first].into_iter().chain(also) {
        let obstacles: Vec<(HostId, String)> = warnings
            .staging_obstacles
            .iter()
            .filter(|obstacle| obstacle.service.as_str() == preview.service)
            .map(|obstacle| (obstacle.host.clone(), obstacle.why.clone()))
            .collect();
        previews.push(with_obstacles(preview, obstacles));
    }
    Ok(combine(previews))
}

/// Checks that the caller may make this push, by applying it to a copy of the fleet. The simulation
/// would not detect missing rights, because it always pushes as an operator.
fn check_rights(
    membership: &Membership,
    caller: &Principal,
    push: &Push,
    release: &Release,
) -> Result<(), Status> {
    let mutation = scope::with_rights(push.clone().into_mutation(release.clone()), |it| {
        caller.is_operator_of(it)
    });
    let fleet = membership.link.node().state().borrow().clone();
    try_mutation(&fleet, mutation.clone())
        .map_err(|refused| super::refusals::for_mutation(&fleet, &mutation, &refused))
}

/// Applies the mutation to a copy of the fleet.
pub(super) fn try_mutation(fleet: &Fleet, mutation: Mutation) -> Result<(), Refusal> {
    let mut fleet = fleet.clone();
    let command =
        Command { proposer: "preview".into(), sequence: 1, at: WallTime::default(), mutation };
    match fleet.apply(Revision(fleet.revision.0 + 1), &command) {
        Reply::Refused(refused) => Err(refused),
        _ => Ok(()),
    }
}

/// Merges the previews of a push's services. They complete together, so if one is blocked, all are
/// marked as blocked.
fn combine(mut previews: Vec<v1::PreviewPushResponse>) -> v1::PreviewPushResponse {
    if previews.iter().any(|preview| preview.end() == v1::PreviewEnd::Held) {
        previews.iter_mut().for_each(|preview| preview.fill_outcome(&End::Held));
    }
    let mut previews = previews.into_iter();
    let first = previews.next().unwrap_or_default();
    v1::PreviewPushResponse { also: previews.collect(), ..first }
}

fn lost_leadership() -> Status {
    refusal::no_quorum(&Stale {
        reason: "this agent has lost leadership".into(),
        missing: Vec::new(),
    })
}

/// Simulates the push on a blocking thread, because a large fleet takes a while.
async fn simulate(
    dispatcher: &Dispatcher,
    membership: &Membership,
    push: Push,
    release: Release,
    view: &LeaderView,
) -> Result<v1::PreviewPushResponse, Status> {
    let (mut sightings, now) =
        dispatcher.context().leadership.sightings().ok_or_else(lost_leadership)?;
    let fleet = membership.link.node().state().borrow().clone();
    let service = push.service.clone();
    let beside = push.policy.as_ref().is_none_or(|policy| policy.beside);
    let snapshot = fleet.clone();
    let simulated = tokio::task::spawn_blocking(move || {
        let Push { service, policy, options, .. } = &push;
        // The leader has readings only for the windows of stored policies, so add those of the
        // pushed policy.
        for window in policy.iter().flat_map(|it| &it.gates).filter_map(|gate| gate.window.as_ref())
        {
            sightings.record_window(window, read_window(window), now);
        }
        let push = preview::Push { service, release: &release, policy: policy.as_ref(), options };
        preview_each(&snapshot, &sightings, now, push)
    });
    let simulated = match simulated.await {
        Ok(Ok(simulated)) => simulated,
        Ok(Err(refused)) => return Err(refusal::refused_in_fleet(&fleet, &service, &refused)),
        Err(error) => return Err(Status::internal(format!("cannot simulate the push: {error}"))),
    };
    let previews =
        simulated.into_iter().map(|it| describe(it, membership.link.host(), &fleet, view, beside));
    Ok(combine(previews.collect()))
}

/// Adds the hosts' status reports to the preview of one service.
fn describe(
    simulated: Preview,
    leader: &HostId,
    fleet: &Fleet,
    view: &LeaderView,
    beside: bool,
) -> v1::PreviewPushResponse {
    let service = simulated.forecast.service.clone();
    let completed = fleet.services.get(&service).and_then(|known| known.last_completed());
    let release = &simulated.forecast.release;
    let before = completed.cloned().map(v1::Release::from);
    let job_changes =
        v1::Release::from(release.clone()).job_changes(before.as_ref(), service.as_str());
    let preview = v1::PreviewPushResponse {
        definition_changes: [release.definition_changes(&service, completed), job_changes].concat(),
        jobs: jobs::preview(fleet, &service, release),
        answered_by: leader.to_string(),
        revision: fleet.revision.0,
        holds: simulated.holds.into_iter().map(to_api_hold).collect(),
        gates: simulated.gates.into_iter().map(Into::into).collect(),
        warnings: simulated.warnings.iter().map(ToString::to_string).collect(),
        troubles: reasons(host_problems(view, &service)),
        no_previous_apply: without_previous_apply(fleet, &service),
        ..simulated.forecast.into()
    };
    let takes_part = |host: &HostId| {
        let host_service = fleet.hosts.get(host).and_then(|known| known.services.get(&service));
        host_service.is_some_and(|host_service| host_service.is_included())
    };
    let obstacles = view.hosts.iter().filter(|(host, _)| takes_part(host));
    let obstacles = obstacles.filter_map(|(host, (_, reports))| {
        let report = reports.get(&service)?;
        let must_overlap = beside && !fleet.falls_back(host, &service);
        Some((
            host.clone(),
            report.obstacle.clone().or(report.obstacle_beside.clone().filter(|_| must_overlap))?,
        ))
    });
    with_obstacles(preview, obstacles)
}

/// Adds a hold for each host that could not start the release, unless the push has nothing to do.
fn with_obstacles(
    mut preview: v1::PreviewPushResponse,
    obstacles: impl IntoIterator<Item = (HostId, String)>,
) -> v1::PreviewPushResponse {
    let Ok(service) = preview.service.parse::<ServiceName>() else { return preview };
    if preview.waves.is_empty() && preview.end() == v1::PreviewEnd::Over {
        return preview;
    }
    for (host, why) in obstacles {
        if preview.left_out.iter().any(|left_out| left_out.host == host.as_str()) {
            continue;
        }
        let why = HoldReason::Staging { host, error: Some(why) };
        let api_hold = to_api_hold((
            Hold {
                service: service.clone(),
                rollout: None,
                abortable: false,
                restartable: false,
                needs_person: true,
                why,
            },
            None,
        ));
        if !preview.holds.contains(&api_hold) {
            preview.holds.insert(0, api_hold);
        }
        preview.fill_outcome(&End::Held);
    }
    preview
}

fn to_api_hold((hold, ends_in): (Hold, Option<Duration>)) -> v1::Hold {
    v1::Hold::from(&TimedHold { hold, lasted: Duration::ZERO, ends_in })
}

/// Problems that hosts report, such as an unreachable balancer or a failing probe.
fn host_problems(view: &LeaderView, service: &ServiceName) -> Vec<(HostId, String)> {
    let reported = view.hosts.iter().filter_map(|(host, (_, reports))| {
        let problem = reports.get(service)?.problem.clone()?;
        Some((host.clone(), problem))
    });
    reported.collect()
}
