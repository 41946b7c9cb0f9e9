//! The probation of a service's last push, and the way back if the service fails soon after it.

use std::time::Duration;

use api::{
    format::{seconds, short},
    millis, v1,
};
use host::clock;
use model::{
    ServiceName,
    advice::Rollback,
    fleet::{Fleet, Outcome, RollbackObstacle, RolloutKind, Service, Timer},
    policy::OnFailure,
};

use crate::cluster::leadership::{LeaderView, Leadership};

/// How long a push is a likely cause of a failure.
const RECENT: Duration = Duration::from_secs(3600);

pub(super) fn probation(
    leadership: &Leadership,
    fleet: &Fleet,
    service: &Service,
    view: Option<&LeaderView>,
) -> Option<v1::Probation> {
    let (push, probation) = fleet.current_probation(service)?;
    let mut status = v1::Probation::of(push)?;
    if !probation.is_running() {
        let rollback = probation.rollback().and_then(|id| service.rollouts().get(&id));
        status.text += match rollback.and_then(|rollback| rollback.outcome()) {
            Some(Outcome::Completed) => ", which has completed",
            Some(_) => {
                ", which has failed too. The cause may be outside the release; read its logs"
            }
            None => "",
        };
        return Some(status);
    }

    let watched = leadership.update(|leader| {
        leader.sightings.elapsed(&push.service, push.id, Timer::Probation, clock::now())
    });
    let watched = watched.unwrap_or_default().max(probation.watched());
    let left_ms = millis(fleet.probation_length(push).saturating_sub(watched));
    status.left_ms = Some(left_ms);
    status.text = format!("is on probation for another {}", seconds(left_ms));
    if let Some(stopped) = fleet.stopped_on_probation(push) {
        status.text += &format!(", paused while {stopped} is stopped");
    } else if fleet.pauses_probation(push) {
        status.text += ", paused during another rollout";
    } else if service.policy.on_failure != OnFailure::Rollback {
        status.text += "; a failure would not be rolled back, because of on_failure";
    } else if let Err(obstacle) = fleet.safe_rollback(push)
        && push.before.is_some()
        && service.active().is_none()
    {
        status.text += &format!("; a failure would not be rolled back: {obstacle}");
    }

    let hosts = view.iter().flat_map(|view| view.hosts.values());
    let mut reports = hosts.filter_map(|(_, reports)| reports.get(&push.service));
    let target = push.target.as_ref().map(|release| &release.id);
    if service.policy.probation.is_zero() {
        status.text += "; only failures of the push's other services count";
    } else if reports.any(|it| it.release.as_ref() == target && it.health.misses_hangs) {
        status.text += "; a hang goes unnoticed without an HTTP, gRPC or command probe";
    }
    Some(status)
}

pub(super) fn rollback_advice(
    fleet: &Fleet,
    service: &Service,
    hosts: &[v1::HostStatus],
) -> Option<String> {
    let completed = service.last_completed()?;
    let push = service.last_push_of(completed)?;
    let release = completed.id.as_str();
    let age_ms = clock::wall().0.saturating_sub(push.ended?.0);

    // After a rollback, the push of its target is not what has changed.
    let mut later = service.rollouts().range(push.id..).map(|(_, rollout)| rollout);
    let is_rollback_target = later
        .any(|it| it.kind == RolloutKind::Rollback && it.outcome() == Some(&Outcome::Completed));
    let is_suspect = !is_rollback_target
        && service.active().is_none_or(|active| active.kind == RolloutKind::Restart)
        && (age_ms < millis(RECENT) || service.has_failed_probation(completed));
    let is_failing = hosts.iter().any(|host| {
        host.is_included()
            && host.is_failing()
            && host.current.as_ref().is_some_and(|current| current.id == release)
    });
    if !is_suspect || !is_failing || service.stopped().is_some() {
        return None;
    }

    let command = |services: &[ServiceName]| Rollback::of(services).leaving(short(release));
    let way_back = match fleet.safe_rollback(push) {
        Ok((first, request)) => {
            let services: Vec<_> = [first].into_iter().chain(request.also).collect();
            let further =
                request.to.filter(|to| service.rollback_target().is_some_and(|it| it.id != *to));
            let mut command = command(&services);
            if let Some(to) = further {
                command = command.to(short(to.as_str()));
            }
            format!("To go back: `{command}`")
        }
        Err(RollbackObstacle::Refused(refusal)) => {
            format!("Push a fix, because a rollback would be refused: {refusal}")
        }
        Err(risk) => {
            // A service that this push has added cannot go back.
            let mut services = push.services().to_vec();
            services.retain(|name| {
                fleet.services.get(name).and_then(Service::rollback_target).is_some()
            });
            format!(
                "Note that {risk}. Push a fix, or preview the rollback: `{}`",
                command(&services).with("--dry-run")
            )
        }
    };
    Some(format!("{} deployed this release {} ago. {way_back}", push.id, seconds(age_ms)))
}
