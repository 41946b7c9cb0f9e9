//! The rules for a service in a checkpoint, an adoption, a restore and a removal.
//!
//! Each part decides for itself, in its methods `checkpoint`, `adopt`, `merge` and `remove`. These
//! destructure the part without `..`, so a new field does not compile until all four have decided.

use crate::{
    Incarnation, Policy, Revision,
    fleet::{Operator, Service, Summary},
};

/// How the state that was adopted from hosts relates to the restored log that it is merged into.
#[derive(Clone, Copy)]
pub(in crate::fleet) struct Merge {
    /// A host had the service. Otherwise only its removal can be recorded.
    pub(in crate::fleet) is_adopted: bool,
    /// The hosts' checkpoint is newer than the log.
    pub(in crate::fleet) is_newer: bool,
    /// That checkpoint was reconstructed from a ledger.
    pub(in crate::fleet) is_partial: bool,
    pub(in crate::fleet) revision: Revision,
}

impl Service {
    pub(in crate::fleet) fn summary(&self, incarnation: Incarnation) -> Summary {
        let Self {
            // A revision means nothing in another log.
            changed: _,
            policy,
            rollouts,
            releases,
            database,
            jobs,
            secrets,
            presence,
            overlaps,
            data_host,
            data_receipt,
            // The parts below already have what was adopted.
            adoption: _,
            // A new cluster takes its level from the hosts.
            allowed_level: _,
            trail,
        } = self;
        let mut summary = Summary { incarnation, policy: policy.clone(), ..Summary::default() };

        rollouts.checkpoint(&mut summary);
        releases.checkpoint(self, &mut summary);
        database.checkpoint(&mut summary);
        if self.is_down() {
            summary.safeguards.broken.extend(self.endangered_releases());
        }
        jobs.checkpoint(&mut summary);
        secrets.checkpoint(&mut summary);
        presence.checkpoint(&mut summary);
        overlaps.checkpoint();
        trail.checkpoint(&mut summary);
        summary.safeguards.data_host.clone_from(data_host);
        summary.safeguards.data_receipt = *data_receipt;
        summary
    }

    /// Adopts a checkpoint that is newer than any adopted before. What an operator has set since the
    /// adoption began stays.
    pub(in crate::fleet) fn adopt(&mut self, summary: &Summary, by: &Operator, revision: Revision) {
        let Self {
            changed: _,
            policy,
            rollouts,
            releases,
            database,
            jobs,
            secrets,
            presence,
            overlaps,
            data_host,
            data_receipt,
            adoption,
            allowed_level: _,
            trail,
        } = self;
        let before = adoption.as_ref().map(|adoption| &adoption.checkpoint.summary);

        let adopts_policy =
            before.map_or(summary.policy != Policy::default(), |before| before.policy == *policy);
        if adopts_policy && summary.policy.problems().is_empty() {
            policy.clone_from(&summary.policy);
        }
        rollouts.adopt();
        releases.adopt(summary, before.or(presence.kept_before(summary)), revision);
        database.adopt(summary);
        jobs.adopt(summary, before);
        secrets.adopt(summary, before);
        presence.adopt(summary, before, by);
        overlaps.adopt();
        trail.adopt(summary);
        if before.is_none_or(|before| before.safeguards.data_host == *data_host) {
            data_host.clone_from(&summary.safeguards.data_host);
            *data_receipt = summary.safeguards.data_receipt;
        }
    }

    /// Merges the state that was adopted from hosts into that of a restored log.
    pub(in crate::fleet) fn merge(&mut self, adopted: &Self, merge: Merge) {
        let is_deployed = !self.completed().is_empty() || !self.rollouts().is_empty();
        let Self {
            changed: _,
            policy,
            rollouts,
            releases,
            database,
            jobs,
            secrets,
            presence,
            overlaps,
            data_host,
            data_receipt,
            adoption: _,
            allowed_level: _,
            trail: _,
        } = self;

        if merge.is_newer && !merge.is_partial {
            policy.clone_from(&adopted.policy);
        }
        rollouts.merge(&adopted.rollouts, merge);
        releases.merge(&adopted.releases, merge);
        database.merge(&adopted.database, merge);
        jobs.merge(&adopted.jobs, merge);
        secrets.merge(&adopted.secrets, merge);
        presence.merge(&adopted.presence, merge, is_deployed);
        overlaps.merge();
        // The data is where it was last moved, whichever state wins.
        let is_freed = merge.is_newer && !merge.is_partial && adopted.data_host.is_none();
        if is_freed || adopted.data_host > *data_host {
            data_host.clone_from(&adopted.data_host);
            *data_receipt = adopted.data_receipt;
        }
    }

    /// Marks the service as removed. Keeps the policy, the history, and everything that protects the
    /// database (P2, P6, P14).
    pub(in crate::fleet) fn remove(&mut self, by: &Operator) {
        let owner = self.owner().cloned();
        let Self {
            changed: _,
            policy: _,
            rollouts,
            releases,
            database,
            jobs,
            secrets,
            presence,
            overlaps,
            data_host,
            data_receipt,
            adoption,
            allowed_level: _,
            trail: _,
        } = self;

        rollouts.remove();
        releases.remove();
        database.remove();
        jobs.remove();
        secrets.remove();
        presence.remove(owner, by);
        overlaps.remove();
        *data_host = None;
        *data_receipt = None;
        *adoption = None;
    }
}
