//! The secrets and grants that outlast a lost log or a removal.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Fence, HostId, Release,
    fleet::{Edits, Secrets, Summary, context::ServiceContext, service::Merge, since},
    secrets::BatchId,
};

impl Secrets {
    /// The assignment already has the versions. A host cannot vouch for grants.
    pub(in crate::fleet) fn checkpoint(&self, summary: &mut Summary) {
        let Self {
            current,
            // The checkpoint has the versions beside the summary.
            versions: _,
            latest: _,
            staged,
            // Only the values on a host prove its grant.
            granted: _,
            all_hosts: _,
            // A new cluster detects this from the releases that hosts run.
            lost_version: _,
            revoked,
        } = self;
        summary.secrets = *current;
        summary.staged_secrets.clone_from(staged);
        summary.safeguards.revoked.clone_from(revoked);
    }

    /// Turns secrets that were set before the first host arrived into staged changes. The rest
    /// depends on the hosts: see [`Self::adopt_version`] and [`Self::grant_to_holder`].
    pub(in crate::fleet) fn adopt(&mut self, summary: &Summary, before: Option<&Summary>) {
        let entries = self.entries(self.current);
        let Self {
            current,
            versions,
            latest: _,
            staged,
            granted,
            all_hosts: _,
            lost_version: _,
            revoked: _,
        } = self;
        if before.is_none() {
            for (name, entry) in entries {
                staged.entry(name).or_insert(Some(entry));
            }
            *current = None;
            versions.clear();
        }

        // A saved revocation may be outdated, so it ends a grant, but deletes no values.
        granted.retain(|host| !summary.safeguards.revoked.contains(host));
    }

    /// The versions concern the rollouts too: see `merge_secrets`.
    pub(in crate::fleet) fn merge(&mut self, adopted: &Self, merge: Merge) {
        let Self {
            current: _,
            versions: _,
            latest: _,
            staged: _,
            granted,
            all_hosts: _,
            lost_version: _,
            revoked,
        } = self;
        if merge.is_adopted {
            // Either may be newer, so a revoked holder keeps its values, but needs a new grant.
            granted.extend(adopted.granted.difference(revoked).cloned());
            revoked.retain(|host| !adopted.granted.contains(host));
        }
    }

    pub(in crate::fleet) fn remove(&mut self) {
        let Self {
            current: _,
            versions: _,
            latest: _,
            staged: _,
            granted: _,
            all_hosts: _,
            lost_version: _,
            revoked: _,
        } = self;
        *self = Self::default();
    }

    /// Makes `wanted` the current version. `adopted_edits` are the staged changes that came from hosts.
    pub(in crate::fleet) fn adopt_version(
        &mut self,
        wanted: Option<Fence>,
        summary: &Summary,
        running: &BTreeSet<Release>,
        adopted_edits: &mut Edits,
    ) {
        let is_known = |id: &Fence| self.versions.iter().any(|version| version.id == *id);
        let current = wanted.filter(is_known);
        let versions = running
            .iter()
            .chain(&summary.targets)
            .filter_map(|release| release.secrets)
            .filter(is_known);
        let newer = versions.max().filter(|version| Some(*version) > wanted);
        self.current = current;
        // P23: if no host saved the names in the wanted version, nothing starts until an operator
        // sets the secrets.
        self.lost_version = wanted.filter(|_| current.is_none());
        // Stage an unfinished change of secrets again, so that the next rollout does not delete its
        // values.
        let mut staged = newer.map(|version| self.edits_of(Some(version))).unwrap_or_default();
        staged.extend(summary.staged_secrets.clone());
        let entries = self.entries(current);
        staged.retain(|name, edit| entries.get(name) != edit.as_ref());
        if staged == *adopted_edits {
            return;
        }
        self.staged.retain(|name, edit| adopted_edits.get(name) != Some(edit));
        for (name, edit) in &staged {
            self.staged.entry(name.clone()).or_insert_with(|| edit.clone());
        }
        *adopted_edits = staged;
    }

    /// Grants the secrets to a new one of the `holders`, and withdraws them from outdated holders.
    pub(in crate::fleet) fn grant_to_holder(
        &mut self,
        host: &HostId,
        holders: &mut BTreeMap<HostId, BTreeSet<BatchId>>,
    ) {
        self.granted.insert(host.clone());

        let entries = self.entries(self.current);
        let is_complete = |batches: &BTreeSet<BatchId>| {
            entries.values().all(|entry| batches.contains(&entry.batch))
        };
        // A host without a grant passes no values on, so wait until some host has them all.
        if holders.values().any(is_complete) {
            self.granted.retain(|host| holders.get(host).is_none_or(is_complete));
            holders.retain(|_, batches| is_complete(batches));
        }
    }

    /// Ends a host's grant without a revocation, so the host keeps the values that it has.
    pub(in crate::fleet) fn remove_host(&mut self, host: &HostId) {
        self.granted.remove(host);
    }
}

impl ServiceContext<'_> {
    /// Ends a host's grant, even if the log grants the secrets to all hosts.
    pub(in crate::fleet) fn end_grant(&mut self, host: &HostId) {
        if std::mem::take(&mut self.service.secrets.all_hosts) {
            let members: Vec<HostId> = self.members().map(|(member, _)| member.clone()).collect();
            self.service.secrets.granted.extend(members);
        }
        self.service.secrets.remove_host(host);
    }

    pub(in crate::fleet) fn merge_secrets(&mut self, adopted: &Secrets) {
        let secrets = &mut self.service.secrets;
        secrets.add_versions(&adopted.versions);
        secrets.staged.clone_from(&adopted.staged);
        secrets.lost_version = adopted.lost_version;
        self.adopt_secrets(adopted.current);
        if self.level >= since::STRAGGLERS {
            return self.update_rollouts(|_| true);
        }
        for rollout in [self.service.active_id(), self.service.next_id()].into_iter().flatten() {
            self.update_secrets(rollout);
        }
        self.prune_secrets();
    }
}
