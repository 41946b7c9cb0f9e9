//! Watches the members' copies of the log: records those that went back, and finds those that stay
//! behind.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use model::{Revision, fleet::Mutation};
use raft::NodeId;
use tracing::warn;

use super::PROPOSAL_TIMEOUT;
use crate::{
    cluster::{leadership::Leadership, link::Link},
    host_of,
    tasks::Periodic,
};

/// How long a reachable member may lack an entry. That is enough to install a large snapshot.
const MAX_LAG: Duration = Duration::from_secs(15);
/// A member is reachable if it has answered the leader, or reported to it, within this time.
const MAX_CONTACT_AGE: Duration = Duration::from_secs(5);

pub(super) struct Replicas {
    link: Link,
    leadership: Leadership,
    /// The entry that each reachable member has to copy next, and since when.
    goals: BTreeMap<NodeId, (Option<Revision>, Instant)>,
}

impl Replicas {
    pub(super) fn new(link: Link, leadership: Leadership) -> Self {
        Self { link, leadership, goals: BTreeMap::new() }
    }

    fn find_lagging(&mut self) {
        let status = self.link.node().status().borrow().clone();
        let reporting = self.leadership.reported_within(MAX_CONTACT_AGE);
        let mut earlier = std::mem::take(&mut self.goals);
        let mut lagging = BTreeSet::new();
        for (node, peer) in status.peers {
            let Some(host) = host_of(node.as_str()) else { continue };
            let answers = peer.last_contact.is_some_and(|at| at.elapsed() < MAX_CONTACT_AGE);
            if !answers && !reporting.contains(&host) {
                continue;
            }

            let open = earlier.remove(&node).filter(|(goal, _)| peer.matched < *goal);
            let (goal, since) = open.unwrap_or((status.last_log, Instant::now()));
            self.goals.insert(node, (goal, since));
            if since.elapsed() > MAX_LAG {
                lagging.insert(host);
            }
        }
        self.leadership.update(|state| state.lagging = lagging);
    }
}

impl Periodic for Replicas {
    const NAME: &'static str = "replicas";
    const INTERVAL: Duration = Duration::from_secs(1);

    async fn run_once(&mut self) -> Result<(), String> {
        self.find_lagging();

        let link = &self.link;
        for node in link.node().take_reverted() {
            let Some(host) = host_of(node.as_str()) else { continue };
            warn!(%host, "a member's log went back, as after a restore of its disk; sending it again");
            let mutation = Mutation::LogReverted { host };
            if link.node().state().borrow().check_readable(&mutation).is_ok() {
                let command = link.command(mutation);
                link.propose_locally(&command, PROPOSAL_TIMEOUT).await.map_err(|it| it.why)?;
            }
        }
        Ok(())
    }
}
