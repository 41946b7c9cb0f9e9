//! The message about a channel's release that drops a persistent folder. Unlike a push, a channel
//! has no terminal for a warning.

use api::v1::StatusResponse;
use config::NotifyEvent;
use model::{
    RolloutId,
    fleet::{Message, OutboxChange, Problem},
};
use tracing::warn;

use super::{commit, messages::lines};
use crate::{cluster::link::Link, status::dropped_folders};

/// `before` is the fleet's status from before the rollout.
pub(crate) async fn notify(link: &Link, before: &StatusResponse, rollout: RolloutId) {
    let fleet = link.node().state().borrow().clone();
    for (name, service) in fleet.listed_services() {
        let target = service.rollouts().get(&rollout).and_then(|it| it.target.as_ref());
        let Some((release, status)) = target.zip(before.service(name.as_str())) else { continue };
        let warnings = dropped_folders::warnings_for(link, name, status.clone(), release).await;
        let overlap = status.overlap_warning(release, None, fleet.level);
        for warning in warnings.iter().chain(&overlap).chain(&status.standby_warning(release)) {
            warn!(service = %name, %rollout, warning, "the channel's release puts data at risk");
        }
        if warnings.is_empty() || fleet.outbox.targets.is_empty() {
            continue;
        }

        let message = Message {
            kind: NotifyEvent::NeedsPerson.label().into(),
            title: format!("rollout {rollout} of {name} drops a persistent folder that has data"),
            services: vec![name.clone()],
            rollout: Some(rollout),
            release: Some(release.id.clone()),
            details: lines(warnings),
            ..Message::default()
        };
        let targets = fleet.outbox.targets.iter().filter(|(_, it)| it.subscription.needs_person);
        let problem = Problem::Hold { name: "dropped_folder".into(), rollout: Some(rollout) };
        let change = OutboxChange::Open {
            to: targets.map(|(target, _)| target.clone()).collect(),
            service: name.clone(),
            problems: [problem].into(),
            message: message.into(),
        };
        if let Err(why) = commit(link, change).await {
            warn!(service = %name, why, "cannot queue the notification");
        }
    }
}
