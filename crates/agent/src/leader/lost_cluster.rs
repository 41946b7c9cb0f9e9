//! Asks the cloud whether this cluster has replaced a lost one, and records the answer as the
//! fleet's [`Origin`].

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use host::clock;
use model::fleet::{Fleet, Mutation, Origin};
use ports::{Fault, FaultKind, Inventory, Lifecycle, fault::Chain};
use tokio::time::sleep;
use tracing::{info, warn};

use super::PROPOSAL_TIMEOUT;
use crate::{
    cluster::{leadership::Leadership, link::Link},
    tasks::Periodic,
};

const QUICK_RETRIES: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_secs(10);
const REFUSAL_PAUSE: Duration = Duration::from_secs(300);

/// The leader's task. It asks about each group once in a term, and only while a first push is
/// missing.
pub(super) struct LostCluster {
    pub(super) link: Link,
    pub(super) leadership: Leadership,
    pub(super) inventory: Arc<dyn Inventory>,
    pub(super) cloud: Arc<dyn Lifecycle>,
    /// When each group was created, in seconds since 1970.
    pub(super) created: BTreeMap<String, u64>,
    pub(super) retries: u32,
}

impl LostCluster {
    /// Whether a group of the listed hosts is much older than the cluster. `None` if the inventory
    /// does not list the oldest host yet.
    async fn has_older_group(&mut self, fleet: &Fleet) -> Result<Option<bool>, Fault> {
        let listed = self.inventory.list().await?;
        let oldest = fleet.oldest_host().and_then(|host| listed.iter().find(|it| it.host == *host));
        let Some(oldest) = oldest else { return Ok(None) };

        let groups: BTreeSet<_> = listed.iter().filter_map(|entry| entry.group.as_ref()).collect();
        let mut result = Ok(Some(false));
        for group in groups {
            match self.group_created(group).await {
                Ok(created) if fleet.is_older_group(created, oldest.launched) => {
                    return Ok(Some(true));
                }
                Ok(_) => (),
                // Another group may still show the loss.
                Err(fault) => result = Err(fault),
            }
        }
        result
    }

    async fn group_created(&mut self, group: &str) -> Result<u64, Fault> {
        if let Some(created) = self.created.get(group) {
            return Ok(*created);
        }
        let created = self.cloud.group_created(group).await?;
        info!(group, created, "read the age of a group");
        self.created.insert(group.to_owned(), created);
        Ok(created)
    }

    /// Like [`Self::has_older_group`], and passes the answer on to `status`.
    async fn ask_cloud(&mut self, fleet: &Fleet) -> Result<Option<bool>, String> {
        let result = self.has_older_group(fleet).await;
        match &result {
            Ok(Some(is_replacement)) => {
                self.leadership.update(|state| state.replaces_cluster = Some(*is_replacement));
            }
            // The permission is optional, so its absence is no failure of this task.
            Err(fault) if fault.kind == FaultKind::Permanent => {
                warn!(error = %Chain(fault), "cannot tell whether a cluster was lost");
                self.pause(REFUSAL_PAUSE).await;
                return Ok(None);
            }
            _ if self.retries < QUICK_RETRIES => self.retries += 1,
            _ => self.pause(RETRY_PAUSE).await,
        }
        result.map_err(|fault| Chain(&fault).to_string())
    }

    async fn pause(&self, length: Duration) {
        // Each status would otherwise wait for a cloud that keeps failing.
        self.leadership.update(|state| *state.replaces_cluster.get_or_insert(false));
        sleep(length).await;
    }

    async fn record(&self, fleet: &Fleet, origin: Origin) -> Result<(), String> {
        let mutation = Mutation::SetOrigin { origin };
        if fleet.check_readable(&mutation).is_ok() {
            let command = self.link.command(mutation);
            self.link.propose_locally(&command, PROPOSAL_TIMEOUT).await.map_err(|it| it.why)?;
            info!(?origin, "recorded the cluster's origin");
        }
        Ok(())
    }
}

impl Periodic for LostCluster {
    const NAME: &'static str = "age of the group";
    const INTERVAL: Duration = Duration::from_millis(500);

    async fn run_once(&mut self) -> Result<(), String> {
        let fleet = self.link.node().state().borrow().clone();
        let now = clock::wall();
        if fleet.may_establish(now) {
            return self.record(&fleet, Origin::Established).await;
        }
        if !fleet.needs_origin(now) {
            return Ok(());
        }
        let answer = self.ask_cloud(&fleet).await?;
        match answer.and_then(|has_older_group| fleet.origin_for(has_older_group, now)) {
            Some(origin) => self.record(&fleet, origin).await,
            None => Ok(()),
        }
    }
}
