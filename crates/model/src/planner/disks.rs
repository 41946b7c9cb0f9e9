//! Asks an operator to choose between the log and a disk that is ahead of it.

use super::{HoldReason, ServicePlanner};

impl ServicePlanner<'_> {
    /// Records one hold, for the newest disk. After a recovery, hundreds of hosts can be ahead.
    pub(super) fn hold_for_claim(&mut self) {
        let claims = self.members().filter_map(|(host, host_service)| {
            Some((host, host_service.excluded.is_none(), host_service.claim()?))
        });
        let newest = claims
            .max_by_key(|(_, is_included, claim)| (*is_included, claim.checkpoint.position()));
        let Some((host, _, claim)) = newest else { return };

        let summary = &claim.checkpoint.summary;
        let changed_at =
            summary.safeguards.milestone.map(|milestone| milestone.at).unwrap_or_default();
        let on_disk = summary.completed.last().map(|release| release.id.clone());
        let has_log_moved_on =
            self.service.rollouts().values().any(|rollout| rollout.began > changed_at)
                || on_disk
                    .as_ref()
                    .is_some_and(|release| self.service.quarantine().contains_key(release));

        let why = HoldReason::DiskAhead {
            host: host.clone(),
            on_disk,
            in_log: self.service.last_completed().map(|release| release.id.clone()),
            differences: self.fleet.differences(self.service, claim).join(", "),
            changed_at,
            has_log_moved_on,
        };
        self.hold(None, why);
    }
}
