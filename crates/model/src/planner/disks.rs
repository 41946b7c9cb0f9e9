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
        let why = HoldReason::DiskAhead {
            host: host.clone(),
            on_disk: summary.completed.last().map(|release| release.id.clone()),
            in_log: self.service.last_completed().map(|release| release.id.clone()),
            differences: self.fleet.differences(self.service, claim).join(", "),
            changed_at: summary
                .safeguards
                .milestone
                .map(|milestone| milestone.at)
                .unwrap_or_default(),
        };
        self.hold(None, why);
    }
}
