//! Notices that this cluster has taken the place of one that was lost with all its hosts.
//!
//! The new hosts have no trace of the old cluster, so their services look as if they had never been
//! deployed. Only the cloud can tell: their group is much older than this cluster and its hosts.

use std::{sync::Arc, time::Duration};

use model::{HostId, fleet::Fleet};
use ports::{Fault, Inventory, Lifecycle, fault::Chain};
use tokio::time::sleep;
use tracing::info;

use crate::{
    cluster::{leadership::Leadership, link::Link},
    tasks::Periodic,
};

/// A new group may replace instances that fail to boot, or wait for capacity.
const GROUP_START: Duration = Duration::from_secs(3600);
const QUICK_RETRIES: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// The leader's task that asks the cloud, once in a term, and only while a first push is missing.
pub(super) struct LostCluster {
    pub(super) link: Link,
    pub(super) leadership: Leadership,
    pub(super) inventory: Arc<dyn Inventory>,
    pub(super) cloud: Arc<dyn Lifecycle>,
    pub(super) has_answer: bool,
    pub(super) retries: u32,
}

impl LostCluster {
    /// `None` if the inventory does not list the host yet.
    async fn is_replacement(&self, fleet: &Fleet, host: &HostId) -> Result<Option<bool>, Fault> {
        let listed = self.inventory.list().await?;
        let Some(listed) = listed.iter().find(|entry| entry.host == *host) else { return Ok(None) };
        let Some(created) = self.cloud.group_created().await? else { return Ok(Some(false)) };
        // The group's first hosts may form their cluster late, or be replaced after they formed it.
        let formed = fleet.events.front().map_or(u64::MAX, |event| event.at.0 / 1000);
        Ok(Some(listed.launched.min(formed) > created + GROUP_START.as_secs()))
    }
}

impl Periodic for LostCluster {
    const NAME: &'static str = "age of the group";
    const INTERVAL: Duration = Duration::from_millis(500);

    async fn run_once(&mut self) -> Result<(), String> {
        if self.has_answer {
            return Ok(());
        }
        let fleet = self.link.node().state().borrow().clone();
        let Some((oldest, _)) = fleet.possibly_lost_services() else { return Ok(()) };
        let answer = self.is_replacement(&fleet, oldest).await;
        if let Ok(Some(is_replacement)) = answer {
            self.leadership.update(|state| state.replaces_cluster = Some(is_replacement));
            self.has_answer = true;
            info!(is_replacement, "compared the cluster's age with its group's");
        } else if self.retries < QUICK_RETRIES {
            self.retries += 1;
        } else {
            // Each status would otherwise wait for a cloud that keeps failing.
            self.leadership.update(|state| state.replaces_cluster = Some(false));
            sleep(RETRY_PAUSE).await;
        }
        answer.map(drop).map_err(|fault| Chain(&fault).to_string())
    }
}
