//! Stops a restarted sole voter from leading if a learner has entries that it has lost, as after a
//! restore from a disk snapshot.
//!
//! The learner may lie, so neither log wins until an operator runs `cluster recover`. A learner
//! that is silent or cannot be authenticated never stops the voter.

use std::{sync::Arc, time::Duration};

use api::Stale;
use model::Revision;
use raft::RaftStatus;
use tokio::time::sleep;
use tracing::{error, warn};

use super::survey;
use crate::{
    cluster::link::Link, context::Context, host_of,
    membership::forming::messages::authentication_error,
};

const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Compares each learner's log with this node's, as soon as the learner answers.
pub(crate) async fn watch(context: Arc<Context>, link: Link) {
    let mut status = link.node().status();
    let is_due = |status: &RaftStatus| {
        status.learners.keys().any(|node| link.node().awaits_comparison(node))
    };
    let mut has_warned = false;
    while !link.is_outdated() && status.wait_for(is_due).await.is_ok() {
        if let Some(why) = compare_logs(&context, &link).await
            && !has_warned
        {
            has_warned = true;
            warn!(%why, "this voter and its peer cannot authenticate each other, so it leads alone. If the fleet was recovered without this host, stop this agent");
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Asks the learners that have not been compared yet. Returns an authentication failure, if any.
pub(crate) async fn compare_logs(context: &Context, link: &Link) -> Option<String> {
    let mut learners = link.node().status().borrow().learners.clone();
    learners.retain(|node, _| link.node().awaits_comparison(node) && !link.is_outdated());

    let mut rejection = None;
    for (node, address) in learners {
        let Some(host) = host_of(node.as_str()) else { continue };
        let channel = context.connections.connect(address, Some(host.clone()), |endpoint| endpoint);
        match survey::ask(context, link.cluster(), channel).await {
            // A host that was reset is another node, and a former member reports no term.
            Ok(log) if log.node == node.as_str() => {
                let applied = Revision(if log.holds { log.acknowledged } else { 0 });
                if !link.node().compare_log(&node, log.term, applied) {
                    let stale = Stale::outdated_voter(link.host().as_str(), host.as_str());
                    error!("{}; {}", stale.reason, stale.hint());
                    link.set_behind(host);
                }
            }
            Ok(_) => (),
            Err(status) => rejection = authentication_error(&status).or(rejection),
        }
    }
    rejection
}
