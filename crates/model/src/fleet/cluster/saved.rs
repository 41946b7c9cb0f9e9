//! The checkpoints on a host's disk. Every assignment passes them before the host obeys it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    ClusterId, ServiceName,
    fleet::{Assignment, Checkpoint, KeptData, Summary, since},
};

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Checkpoints {
    /// The last cluster that knew this host's services, if its id is known.
    pub cluster: Option<ClusterId>,
    pub services: BTreeMap<ServiceName, Checkpoint>,
    /// The removed services whose data is still on this host, or that have a database.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub kept_data: BTreeMap<ServiceName, KeptData>,
    /// The last fleet level with checkpoints that this host has seen, even if it has no services.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub level: u32,
}

impl Checkpoints {
    /// Takes the assignment's checkpoints, and removes from it each service for which this disk is
    /// ahead. The host then treats that service as it does while the cluster is down.
    ///
    /// Returns the services for which the fleet needs a `Report::Disk`.
    pub fn receive(
        &mut self,
        cluster: &ClusterId,
        assignment: &mut Assignment,
    ) -> BTreeSet<ServiceName> {
        if assignment.level >= since::ADOPTION {
            self.level = assignment.level;
        }
        self.kept_data.retain(|name, kept| {
            assignment.deployed_elsewhere.get(name).is_none_or(|at| !kept.ends_at(*at))
        });
        for (name, kept) in &assignment.kept_data {
            if self.kept_data.get(name).is_none_or(|saved| kept.replaces(saved)) {
                self.kept_data.insert(name.clone(), kept.clone());
            }
        }

        // An assignment without services may mean that the cluster has not adopted this host's
        // holdings yet. The exception is a removal by the cluster that they came from.
        let is_same_cluster = self.cluster.as_ref() == Some(cluster);
        if assignment.services.is_empty() && (assignment.removals.is_empty() || !is_same_cluster) {
            return BTreeSet::new();
        }

        let mut withheld = assignment.ahead.clone();
        for (name, saved) in &self.services {
            if assignment.trails.get(name).is_some_and(|trail| !trail.knows(&saved.summary)) {
                withheld.insert(name.clone());
            }
        }
        for name in &withheld {
            assignment.withhold(name, self.services.get(name).map(|saved| &saved.summary));
        }

        self.cluster = Some(cluster.clone());
        self.services.retain(|name, saved| {
            // A lagging replica of another cluster may not list the service yet.
            let awaits_comparison = saved.summary.safeguards.milestone.is_some()
                && !assignment.services.contains_key(name);
            (is_same_cluster || awaits_comparison) && !assignment.removals.contains_key(name)
        });
        for (name, checkpoint) in assignment.checkpoints() {
            if self.kept_data.get(name).is_some_and(|kept| kept.ends_with(&checkpoint.summary)) {
                self.kept_data.remove(name);
            }
            if self.services.get(name).is_none_or(|saved| checkpoint.replaces(saved)) {
                self.services.insert(name.clone(), checkpoint);
            }
        }
        &withheld - &assignment.ahead
    }

    /// Lists the folders of each removed service, and drops the records that protect nothing.
    pub fn list_kept_folders(&mut self, list: impl Fn(&ServiceName) -> Vec<String>) {
        self.kept_data.retain(|name, kept| {
            kept.folders = list(name);
            kept.protects_anything()
        });
    }
}

impl Assignment {
    fn withhold(&mut self, name: &ServiceName, saved: Option<&Summary>) {
        self.services.remove(name);
        self.summaries.remove(name);
        let Some(saved) = saved else { return };
        self.floors.insert(name.clone(), saved.floor.generation);

        // The other services collect the garbage of the same store.
        for other in self.services.values_mut() {
            other.keep.extend(
                saved.completed.iter().chain(&saved.targets).map(|release| release.id.clone()),
            );
        }
    }
}
