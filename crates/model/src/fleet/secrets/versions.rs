//! Chooses the version of the secrets for each rollout, and drops versions that are no longer in
//! use.

use std::sync::Arc;

use super::{Edits, Secrets};
use crate::{
    Fence, HostId, Release, RolloutId,
    fleet::{Refusal, Rollout, RolloutKind, context::ServiceContext, since},
    secrets::{Entries, StoredSecrets, Version},
};

/// The maximum stored length of an error that a host reports.
const MAX_ERROR_CHARS: usize = 2000;

impl Secrets {
    /// The current secrets with these changes.
    pub(super) fn edited(&self, edits: &Edits) -> Entries {
        let mut entries = self.entries(self.current);
        entries.retain(|name, _| !edits.contains_key(name));
        entries
            .extend(edits.iter().filter_map(|(name, entry)| Some((name.clone(), entry.clone()?))));
        entries
    }

    /// Adds the versions of another cluster.
    pub(in crate::fleet) fn add_versions(&mut self, versions: &[Arc<Version>]) {
        for version in versions {
            if self.versions.iter().all(|known| known.id != version.id) {
                self.versions.push(version.clone());
                self.latest = self.latest.max(Some(version.id));
            }
        }
    }

    /// The version with these entries, which is created as `id` unless it exists.
    pub(super) fn version_of(&mut self, entries: Entries, id: Fence) -> Fence {
        let is_same =
            |known: &&Arc<Version>| known.entries == entries && self.lost_version <= Some(known.id);
        if let Some(known) = self.versions.iter().find(is_same) {
            return known.id;
        }
        // A version created by this log entry has not reached any host yet, so it can be replaced.
        self.versions.retain(|known| known.id != id);
        self.versions.push(Arc::new(Version { id, entries }));
        self.latest = Some(id);
        id
    }
}

impl ServiceContext<'_> {
    /// The version for a rollout to `release`. Only a push of a new release applies the staged
    /// changes by default, because they may not fit the old code.
    pub(in crate::fleet) fn secrets_for(
        &mut self,
        release: &Release,
        kind: RolloutKind,
    ) -> Option<Fence> {
        if kind != RolloutKind::Push || !self.service.is_unapproved(release) {
            return self.service.secrets.current;
        }
        // The push may supersede an active change of secrets, so its version must already include
        // those values.
        let inherited = self.service.active().map(|active| self.inheritable_edits(active));
        self.version_with_staged(inherited.unwrap_or_default())
    }

    /// The changes of secrets that a push takes over if it supersedes `old`. From fleet level 5 on,
    /// there are none unless a host has run with the new values and no host has failed.
    fn inheritable_edits(&self, old: &Rollout) -> Edits {
        let is_proven =
            self.level < since::ORDERED_SECRETS || (old.is_proven() && old.failures.is_empty());
        let target = old.target.as_ref().filter(|_| old.changes_secrets() && is_proven);
        target.map(|target| self.service.secrets.edits_of(target.secrets)).unwrap_or_default()
    }

    fn version_with_staged(&mut self, mut edits: Edits) -> Option<Fence> {
        let secrets = &mut self.service.secrets;
        edits.extend(secrets.staged.clone());
        // A log entry can create only one version.
        let has_new_id = secrets.current != Some(self.writer.fence());
        if !has_new_id || edits.is_empty() || secrets.is_outdated() {
            return secrets.current;
        }
        Some(secrets.version_of(secrets.edited(&edits), self.writer.fence()))
    }

    /// Chooses an open rollout's versions again, because the secrets may have changed since it was
    /// accepted.
    pub(in crate::fleet) fn update_secrets(&mut self, id: RolloutId) {
        let rollout = self.rollout(id).ok().filter(|it| it.kind != RolloutKind::Restart);
        let takes_staged = rollout.is_some_and(|it| it.secrets.takes_staged);
        let Some((Some(target), kind)) = rollout.map(|it| (it.target.clone(), it.kind)) else {
            return;
        };
        let version = if takes_staged {
            self.version_with_staged(Edits::new())
        } else {
            self.secrets_for(&target, kind)
        };
        let current = self.service.secrets.current;
        if let Ok(rollout) = self.rollout_mut(id) {
            rollout.target = Some(target.with_secrets(version));
            rollout.before = rollout.before.as_ref().map(|before| before.with_secrets(current));
        }
    }

    /// Whether no host can get the current secrets, so that nothing can go back to them.
    pub(in crate::fleet) fn are_secrets_lost(&self) -> bool {
        let secrets = &self.service.secrets;
        let is_missing = |version| {
            self.members()
                .all(|(_, host_service)| !host_service.secrets.versions.contains(&version))
                && self
                    .members()
                    .any(|(_, host_service)| host_service.secrets.fetch_error.is_some())
        };
        secrets.is_outdated() || secrets.current.is_some_and(is_missing)
    }

    /// If the push `new` supersedes `old`, stages the changes of secrets that it inherits, so that
    /// they are not lost.
    pub(in crate::fleet) fn inherit_secrets(&mut self, old: RolloutId, new: RolloutId) {
        let is_push = self.rollout(new).is_ok_and(|new| new.kind == RolloutKind::Push);
        let edits =
            self.rollout(old).ok().filter(|_| is_push).map(|old| self.inheritable_edits(old));
        for (name, edit) in edits.unwrap_or_default() {
            self.service.secrets.staged.entry(name).or_insert(edit);
        }
    }

    /// Makes a version the current one.
    pub(in crate::fleet) fn adopt_secrets(&mut self, version: Option<Fence>) {
        let service = &mut *self.service;
        if service.secrets.current == version {
            return;
        }
        service.secrets.current = version;
        let entries = service.secrets.entries(version);
        service.secrets.staged.retain(|name, edit| entries.get(name) != edit.as_ref());
        service.releases.use_secrets(version);
        service.database.use_secrets(version);
        // Let hosts retry the completed release, which may have failed there because of the old
        // values.
        let completed = service.last_completed().map(|release| release.id.clone());
        let failed = self.members().filter(|(_, host_service)| {
            host_service.failed.as_ref().map(|(id, _)| id) == completed.as_ref()
        });
        for host in failed.map(|(host, _)| host.clone()).collect::<Vec<_>>() {
            if let Ok(host_service) = self.host_mut(&host) {
                host_service.failed = None;
            }
        }
    }

    pub(in crate::fleet) fn prune_secrets(&mut self) {
        let open = [self.service.active(), self.service.next()].into_iter().flatten();
        let mut used: Vec<Option<Fence>> = open.map(|it| it.target.as_ref()?.secrets).collect();
        let current = self.service.secrets.current;
        used.push(current);
        // During an adoption, each host that arrives or finishes may make another version current.
        let is_replaced = current.is_some_and(|it| it.incarnation == self.writer.incarnation);
        if let Some(adoption) = &self.service.adoption
            && !is_replaced
            && self.level >= since::ADOPTED_SECRET_CHANGES
        {
            let summary = &adoption.checkpoint.summary;
            used.extend(summary.targets.iter().map(|target| target.secrets));
            used.push(summary.secrets);
        }
        self.service.secrets.versions.retain(|version| used.contains(&Some(version.id)));
    }

    /// Notices that a host runs with a version which a recovery has lost.
    pub(in crate::fleet) fn detect_lost_secrets(&mut self, running: &Release) {
        let is_earlier = |version: &Fence| version.incarnation < self.writer.fence().incarnation;
        let secrets = &mut self.service.secrets;
        let lost = running
            .secrets
            .filter(|version| is_earlier(version) && secrets.latest < Some(*version));
        secrets.lost_version = secrets.lost_version.max(lost);
    }

    pub(in crate::fleet) fn on_secrets(
        &mut self,
        host: &HostId,
        reported: &StoredSecrets,
    ) -> Result<(), Refusal> {
        let assigned = self.service.secrets.assigned(host, self.host(host)?);
        let versions = assigned.versions.iter().map(|version| version.id);
        let staged = assigned.staged.values().map(|entry| entry.batch.clone());
        self.host_mut(host)?.secrets = StoredSecrets {
            versions: versions.filter(|id| reported.versions.contains(id)).collect(),
            staged: staged.filter(|batch| reported.staged.contains(batch)).collect(),
            fetch_error: reported
                .fetch_error
                .as_ref()
                .map(|text| text.chars().take(MAX_ERROR_CHARS).collect()),
        };
        self.touch();
        Ok(())
    }
}
