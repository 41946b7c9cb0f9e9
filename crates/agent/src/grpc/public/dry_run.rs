//! Previews a push. The leader simulates it, because only the leader knows which hosts are silent. Other agents forward
//! the call.

use std::{path::PathBuf, sync::Arc, time::Duration};

use api::{Push, Stale, reasons, refusal, v1};
use model::{
    HostId, Release, ServiceName,
    planner::{
        Hold, TimedHold, Why,
        preview::{End, preview},
    },
};
use tonic::Status;

use super::{
    dispatch::{Dispatcher, Incoming},
    forwarded::Forwarded,
    routing::{Client, Source},
};
use crate::{context::Membership, leader::View};

pub(crate) async fn push(
    dispatcher: &Dispatcher,
    incoming: Incoming<v1::PreviewPushRequest>,
) -> Result<v1::PreviewPushResponse, Status> {
    incoming.check_unaltered(|signed| {
        signed.is_for(&v1::PreviewPushRequest { release: None, ..incoming.message.clone() })
    })?;

    let push = Push::try_from(incoming.message.clone())?;
    let is_direct = incoming.forwarded == Forwarded::Not;
    let release = match incoming.message.release.clone().filter(|_| !is_direct) {
        Some(resolved) => Release::try_from(resolved)?,
        None => dispatcher.resolve_release(&incoming, &push).await?,
    };
    let obstacle = if is_direct { local_obstacle(dispatcher, &push, &release).await } else { None };
    let message = v1::PreviewPushRequest { release: Some(release.clone().into()), ..incoming.message };
    let incoming = Incoming { message, ..incoming };
    let forward = async |mut agent: Client, request| Ok(agent.preview_push(request).await?.into_inner());
    let local = async |membership: Arc<Membership>, source: Source| {
        let Some(view) = source.into_parts().0 else { return Err(lost_leadership()) };
        simulate(dispatcher, &membership, push, release, &view).await
    };
    Ok(with_obstacles(dispatcher.route(&incoming, forward, local).await?, obstacle))
}

fn lost_leadership() -> Status {
    refusal::no_quorum(&Stale { reason: "this agent has lost leadership".into(), missing: Vec::new() })
}

/// Simulates the push on a blocking thread, because a large fleet takes a while.
async fn simulate(
    dispatcher: &Dispatcher,
    membership: &Membership,
    push: Push,
    release: Release,
    view: &View,
) -> Result<v1::PreviewPushResponse, Status> {
    let (sightings, now) = dispatcher.context().leadership.sightings().ok_or_else(lost_leadership)?;
    let fleet = membership.link.node().state().borrow().clone();
    let (revision, service) = (fleet.revision, push.service.clone());
    let beside = push.policy.as_ref().is_none_or(|policy| policy.beside);
    let snapshot = fleet.clone();
    let simulated = tokio::task::spawn_blocking(move || {
        preview(&snapshot, &sightings, now, &push.service, &release, push.policy.as_ref())
    });
    let simulated = match simulated.await {
        Ok(Ok(simulated)) => simulated,
        Ok(Err(refused)) => return Err(refusal::refused(&refused)),
        Err(error) => return Err(Status::internal(format!("cannot simulate the push: {error}"))),
    };
    let preview = v1::PreviewPushResponse {
        answered_by: membership.link.host().to_string(),
        revision: revision.0,
        holds: simulated.holds.into_iter().map(hold).collect(),
        troubles: reasons(troubles(view, &service)),
        ..simulated.ahead.into()
    };
    let takes_part = |host: &HostId| {
        let on_host = fleet.hosts.get(host).and_then(|known| known.services.get(&service));
        on_host.is_some_and(|on_host| on_host.excluded.is_none() && on_host.parked.is_none())
    };
    let obstacles = view.hosts.iter().filter(|(host, _)| takes_part(host));
    let obstacles = obstacles.filter_map(|(host, (_, seen))| {
        let seen = seen.get(&service)?;
        Some((host.clone(), seen.obstacle.clone().or(seen.obstacle_beside.clone().filter(|_| beside))?))
    });
    Ok(with_obstacles(preview, obstacles))
}

/// Checks whether anything on this host blocks the release now. Its last status report may be seconds old, and did not
/// consider this release.
async fn local_obstacle(dispatcher: &Dispatcher, push: &Push, release: &Release) -> Option<(HostId, String)> {
    let settings = dispatcher.context().settings.clone();
    let (service, root, migrates) = (push.service.clone(), PathBuf::from(&release.source), release.migrates);
    let host = settings.agent.host.clone();
    let check = move || host::checks::service::obstacle(&settings, &service, &root, migrates);
    Some((host, tokio::task::spawn_blocking(check).await.ok()??))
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
        let why = Why::Staging { host, trouble: Some(why) };
        let hold = hold((Hold { service: service.clone(), rollout: None, abortable: false, why }, None));
        if !preview.holds.contains(&hold) {
            preview.holds.insert(0, hold);
        }
        preview.ends(&End::Held);
    }
    preview
}

fn hold((hold, ends_in): (Hold, Option<Duration>)) -> v1::Hold {
    v1::Hold::from(&TimedHold { hold, lasted: Duration::ZERO, ends_in })
}

/// Problems that hosts report, such as an unreachable balancer or a failing probe.
fn troubles(view: &View, service: &ServiceName) -> Vec<(HostId, String)> {
    let reported = view.hosts.iter().filter_map(|(host, (_, seen))| {
        let trouble = seen.get(service)?.trouble.clone()?;
        Some((host.clone(), trouble))
    });
    reported.collect()
}
