//! Metrics and notifications. Both read the status that clients get, so they agree with the command line.

pub(crate) mod metrics;
pub(crate) mod notifications;

use std::time::Duration;

use api::v1;

use crate::{
    cluster::link::Link,
    context::Context,
    grpc::public::{answers::status::status, routing::Source},
};

/// Short enough that a scrape of a leader without a majority still returns the agent's own metrics.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// The status of all services. `None` unless a majority confirms that this agent is the leader: a leader that is cut off
/// would report every other host as silent.
pub(crate) async fn fleet_status(context: &Context, link: &Link) -> Option<v1::StatusResponse> {
    let view = context.leadership.view()?;
    if !link.node().confirm_leader(CONFIRM_TIMEOUT).await {
        return None;
    }
    status(context, link, None, Source::Leader(view)).ok()
}
