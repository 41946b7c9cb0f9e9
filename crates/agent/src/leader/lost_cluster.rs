//! Asks the cloud whether this cluster has replaced a lost one, and records the answer as the
//! fleet's [`Origin`].

use std::{sync::Arc, time::Duration};

use host::clock;
use model::fleet::{Fleet, GROUP_START, Mutation, Origin};
use ports::{Fault, Inventory, Lifecycle, fault::Chain};
use tokio::time::sleep;
use tracing::info;

use super::PROPOSAL_TIMEOUT;
use crate::{
    cluster::{leadership::Leadership, link::Link},
    tasks::Periodic,
};

const QUICK_RETRIES: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// The leader's task. It needs one answer in a term, and only while a first push is missing.
pub(super) struct LostCluster {
    pub(super) link: Link,
    pub(super) leadership: Leadership,
    pub(super) inventory: Arc<dyn Inventory>,
    pub(super) cloud: Arc<dyn Lifecycle>,
    /// The cloud's answer in this term.
    pub(super) answer: Option<Origin>,
    pub(super) retries: u32,
}

impl LostCluster {
    /// `None` if the inventory does not list the oldest host yet.
    async fn compare_ages(&self, fleet: &Fleet) -> Result<Option<Origin>, Fault> {
        let listed = self.inventory.list().await?;
        let oldest = listed.iter().find(|entry| Some(&entry.host) == fleet.oldest_host());
        let Some(oldest) = oldest else { return Ok(None) };
        // This host is in no group, but a later leader may be in one.
        let Some(created) = self.cloud.group_created().await? else {
            return Ok(Some(Origin::Unknown));
        };
        // The group's first hosts may form their cluster late, or be replaced after they formed it.
        let formed = fleet.formed_at().map_or(u64::MAX, |at| at.0 / 1000);
        if oldest.launched.min(formed) > created + GROUP_START.as_secs() {
            Ok(Some(Origin::Replacement))
        } else {
            Ok(Some(Origin::Established))
        }
    }

    async fn ask_cloud(&mut self, fleet: &Fleet) -> Result<(), String> {
        let result = self.compare_ages(fleet).await;
        if let Ok(Some(origin)) = result {
            self.answer = Some(origin);
            let is_replacement = origin == Origin::Replacement;
            self.leadership.update(|state| state.replaces_cluster = Some(is_replacement));
        } else if self.retries < QUICK_RETRIES {
            self.retries += 1;
        } else {
            // Each status would otherwise wait for a cloud that keeps failing.
            self.leadership.update(|state| state.replaces_cluster = Some(false));
            sleep(RETRY_PAUSE).await;
        }
        result.map(drop).map_err(|fault| Chain(&fault).to_string())
    }

    async fn record(&self, fleet: &Fleet, origin: Origin) -> Result<(), String> {
        let mutation = Mutation::SetOrigin { origin };
        if origin != fleet.origin && fleet.check_readable(&mutation).is_ok() {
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
        if self.answer.is_none() && fleet.needs_origin(now) {
            self.ask_cloud(&fleet).await?;
        }
        match self.answer.filter(|answer| *answer != Origin::Unknown) {
            Some(answer) if fleet.origin == Origin::Unknown => self.record(&fleet, answer).await,
            _ if fleet.may_establish(now) => self.record(&fleet, Origin::Established).await,
            _ => Ok(()),
        }
    }
}
