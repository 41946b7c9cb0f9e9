//! Builds the fleet's status and the results of rollouts. The API, metrics and notifications share
//! them, so they agree.

mod adoption;
mod advice;
mod balancer_refusals;
pub(crate) mod certificates;
pub(crate) mod channels;
mod database;
mod dead_sites;
pub(crate) mod dropped_folders;
pub(crate) mod jobs;
mod last_push;
mod members;
pub(crate) mod offline;
mod old_settings;
pub(crate) mod outcome;
mod output_advice;
mod records;
mod removals;
pub(crate) mod response;
pub(crate) mod silent_balancers;
pub(crate) mod sites;
pub(crate) mod split_data;
pub(crate) mod system;
mod wrong_releases;

use std::time::Duration;

use api::{Stale, v1};
use model::{
    ServiceName,
    fleet::{Fleet, Refusal, Service},
};
use tonic::Status;

use self::response::{Scope, status};
use crate::{
    cluster::{leadership::LeaderView, link::Link},
    context::Context,
};

/// Short enough that a scrape of a leader without a majority still returns the agent's own metrics.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// The data that a local response is built from.
pub(crate) enum Source {
    /// This agent is the leader, confirmed by a majority.
    Leader(LeaderView),
    /// A replica that may be stale, because no leader responds.
    Stale(Stale),
    /// This agent's own state, which is sufficient for this call.
    Local,
}

impl Source {
    /// The leader's view, and the reason that the response may be stale.
    pub(crate) fn into_parts(self) -> (Option<LeaderView>, Option<Stale>) {
        match self {
            Self::Leader(view) => (Some(view), None),
            Self::Stale(stale) => (None, Some(stale)),
            Self::Local => (None, None),
        }
    }
}

/// The status of all services. `None` unless a majority confirms that this agent is the leader: a
/// leader that is cut off would report every other host as silent.
pub(crate) async fn fleet_status(context: &Context, link: &Link) -> Option<v1::StatusResponse> {
    let view = context.leadership.view()?;
    if !link.node().confirm_leader(CONFIRM_TIMEOUT).await {
        return None;
    }
    status(context, link, Scope::default(), Source::Leader(view)).ok()
}

pub(crate) fn find_service<'a>(
    fleet: &'a Fleet,
    name: &ServiceName,
) -> Result<&'a Service, Status> {
    fleet.services.get(name).ok_or_else(|| {
        let declared = fleet
            .listed_services()
            .map(|(name, _)| name)
            .filter(|name| !name.is_system())
            .cloned()
            .collect();
        api::refusal::refused(&Refusal::UnknownService { service: name.clone(), declared })
    })
}
