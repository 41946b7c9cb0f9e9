//! What a push would do. The leader plays it ahead, as it alone knows who is silent; any other agent passes the question on.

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
    dispatch::{Asked, Dispatcher},
    forwarded::Forwarded,
    routing::{Client, Source},
};
use crate::{context::Membership, leader::View};

pub(crate) async fn push(
    door: &Dispatcher,
    asked: Asked<v1::PreviewPushRequest>,
) -> Result<v1::PreviewPushResponse, Status> {
    asked.check_unaltered(|signed| {
        signed.is_for(&v1::PreviewPushRequest { release: None, ..asked.message.clone() })
    })?;

    let push = Push::try_from(asked.message.clone())?;
    let is_first = asked.passed == Forwarded::Not;
    let release = match asked.message.release.clone().filter(|_| !is_first) {
        Some(resolved) => Release::try_from(resolved)?,
        None => door.named(&asked, &push).await?,
    };
    let own = if is_first { own_obstacle(door, &push, &release).await } else { None };
    let message = v1::PreviewPushRequest { release: Some(release.clone().into()), ..asked.message };
    let asked = Asked { message, ..asked };
    let pass = async |mut agent: Client, request| Ok(agent.preview_push(request).await?.into_inner());
    let here = async |membership: Arc<Membership>, source: Source| {
        let Some(view) = source.into_parts().0 else { return Err(no_longer()) };
        play(door, &membership, push, release, &view).await
    };
    Ok(held_by(door.answer(&asked, pass, here).await?, own))
}

fn no_longer() -> Status {
    refusal::no_quorum(&Stale { reason: "this agent leads no more".into(), missing: Vec::new() })
}

/// Plays it, aside: a large fleet takes a while.
async fn play(
    door: &Dispatcher,
    membership: &Membership,
    push: Push,
    release: Release,
    view: &View,
) -> Result<v1::PreviewPushResponse, Status> {
    let (sightings, now) = door.context().leadership.sightings().ok_or_else(no_longer)?;
    let fleet = membership.link.node().state().borrow().clone();
    let (revision, service) = (fleet.revision, push.service.clone());
    let beside = push.policy.as_ref().is_none_or(|policy| policy.beside);
    let played_on = fleet.clone();
    let played = tokio::task::spawn_blocking(move || {
        preview(&played_on, &sightings, now, &push.service, &release, push.policy.as_ref())
    });
    let played = match played.await {
        Ok(Ok(played)) => played,
        Ok(Err(refused)) => return Err(refusal::refused(&refused)),
        Err(broken) => return Err(Status::internal(format!("play the push ahead: {broken}"))),
    };
    let preview = v1::PreviewPushResponse {
        answered_by: membership.link.host().to_string(),
        revision: revision.0,
        holds: played.holds.into_iter().map(hold).collect(),
        troubles: reasons(troubles(view, &service)),
        ..played.ahead.into()
    };
    let takes_part = |host: &HostId| {
        let here = fleet.hosts.get(host).and_then(|known| known.services.get(&service));
        here.is_some_and(|here| here.excluded.is_none() && here.parked.is_none())
    };
    let obstacles = view.hosts.iter().filter(|(host, _)| takes_part(host));
    let obstacles = obstacles.filter_map(|(host, (_, seen))| {
        let seen = seen.get(&service)?;
        Some((host.clone(), seen.obstacle.clone().or(seen.obstacle_beside.clone().filter(|_| beside))?))
    });
    Ok(held_by(preview, obstacles))
}

/// What this host finds in the way of the release now: its last sighting may be some seconds old, and did not know the release.
async fn own_obstacle(door: &Dispatcher, push: &Push, release: &Release) -> Option<(HostId, String)> {
    let settings = door.context().settings.clone();
    let (service, root, migrates) = (push.service.clone(), PathBuf::from(&release.source), release.migrates);
    let host = settings.agent.host.clone();
    let look = move || host::checks::service::obstacle(&settings, &service, &root, migrates);
    Some((host, tokio::task::spawn_blocking(look).await.ok()??))
}

/// The push would wait for each host that could not start it, unless there is nothing to do.
fn held_by(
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

/// What hosts say of themselves: a balancer that does not answer, a probe that does not pass.
fn troubles(view: &View, service: &ServiceName) -> Vec<(HostId, String)> {
    let said = view.hosts.iter().filter_map(|(host, (_, seen))| {
        let trouble = seen.get(service)?.trouble.clone()?;
        Some((host.clone(), trouble))
    });
    said.collect()
}
