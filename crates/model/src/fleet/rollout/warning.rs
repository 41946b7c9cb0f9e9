//! Warnings that the fleet records when it accepts a rollout.

use serde::{Deserialize, Serialize};

use crate::{Release, ReleaseId, RolloutId, ServiceName, fleet::context::ServiceContext};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Warning {
    #[error(
        "{service} was rolled back from {release} in {rollback}{}; this deploys it again",
        details(by, reason)
    )]
    RolledBack { service: ServiceName, release: ReleaseId, rollback: RolloutId, by: String, reason: String },
}

fn details(by: &str, reason: &str) -> String {
    match (by, reason) {
        ("", _) => String::new(),
        (_, "") => format!(" by {by}"),
        _ => format!(" by {by} ({reason})"),
    }
}

impl ServiceContext<'_> {
    pub(super) fn push_warnings(&self, release: &Release) -> Vec<Warning> {
        let Some(retreat) = self.service.retreats.get(&release.id) else { return Vec::new() };
        let by = self
            .service
            .rollouts
            .get(&retreat.rollout)
            .map(|rollback| rollback.by.clone())
            .unwrap_or_default();
        vec![Warning::RolledBack {
            service: self.name.clone(),
            release: release.id.clone(),
            rollback: retreat.rollout,
            by: by.attribution(),
            reason: by.reason,
        }]
    }
}
