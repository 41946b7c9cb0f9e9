//! Rolls back a release together with the secrets that came with it (fleet level 5).
//!
//! Hosts delete old values, so an operator stages them again, and the rollback applies them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    Fence, Release, RolloutId, ServiceName,
    fleet::{
        Edits, Outcome, Refusal, Rejection, Reply, Rollout, RolloutKind, Service, View, Warning,
        context::ServiceContext, since,
    },
};

/// A rollout's effect on the secrets.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RolloutSecrets {
    /// An operator has asked this rollback to apply the staged changes.
    pub takes_staged: bool,
    /// The names of the secrets that changed when the rollout completed.
    pub changed: BTreeSet<String>,
    /// Those of `changed` that did not exist before. Recorded from fleet level 8 on.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub added: BTreeSet<String>,
}

impl Rollout {
    /// The names of the secrets that this rollout changed. Below fleet level 5 they were recorded
    /// only in a warning, so they are parsed from its text.
    fn changed_secrets(&self) -> Vec<&str> {
        let versions = self.target.as_ref().zip(self.before.as_ref());
        if !self.secrets.changed.is_empty()
            || versions.is_none_or(|(new, old)| new.secrets == old.secrets)
        {
            return self.secrets.changed.iter().map(String::as_str).collect();
        }
        let lists = self.warnings.iter().filter_map(|warning| match warning {
            Warning::StagedSecrets { names, .. } => Some(names),
            _ => None,
        });
        lists
            .flat_map(|names| names.split(", "))
            .filter_map(|name| name.split(' ').next())
            .collect()
    }
}

impl Service {
    /// The secrets that have changed on their own since `release` last ran.
    #[must_use]
    pub fn secrets_set_since(&self, release: &Release) -> BTreeSet<&str> {
        let completed =
            self.rollouts().values().rev().filter(|it| it.outcome() == Some(&Outcome::Completed));
        let later = completed
            .take_while(|it| it.target.as_ref().is_none_or(|target| target.id != release.id));
        let restarts = later.clone().filter(|it| it.kind == RolloutKind::Restart);
        let mut names: BTreeSet<&str> = restarts.flat_map(|it| it.changed_secrets()).collect();

        // Later restarts evict a change from the history, but each value keeps its own time.
        let Some(successor) = later.last() else { return names };
        let with_code = self.secrets_changed_since(release);
        let mut versions = self.secrets.versions().iter();
        let current = versions.find(|version| Some(version.id) == self.secrets.current());
        for (name, entry) in current.into_iter().flat_map(|version| &version.entries) {
            if entry.at > successor.began && !with_code.contains(name.as_str()) {
                names.insert(name);
            }
        }
        names
    }

    /// The secrets that have changed together with the code since `release` last completed.
    #[must_use]
    pub fn secrets_changed_since(&self, release: &Release) -> BTreeSet<&str> {
        let deployments = self.rollouts().values().rev().filter(|rollout| {
            rollout.outcome() == Some(&Outcome::Completed)
                && matches!(rollout.kind, RolloutKind::Push | RolloutKind::Rollback)
        });
        deployments
            .take_while(|rollout| {
                rollout.target.as_ref().is_none_or(|target| target.id != release.id)
            })
            .flat_map(|rollout| rollout.changed_secrets())
            .collect()
    }

    /// The secrets that were added since `release` last ran. `None` if one that it had has changed
    /// or is gone, or if the history does not explain every change.
    fn secrets_added_since(&self, release: &Release) -> Option<BTreeSet<&String>> {
        let mut version = self.secrets.current();
        let mut added = BTreeSet::new();
        if self.last_completed()?.id == release.id {
            return Some(added);
        }

        // Going back in time, a changed name stays in `replaced` until the rollout that added it.
        let mut replaced = BTreeSet::new();
        for rollout in self.rollouts().values().rev() {
            if rollout.outcome() != Some(&Outcome::Completed) || rollout.is_undo() {
                continue;
            }
            let target = rollout.target.as_ref()?;
            let before = rollout.before.as_ref()?;
            let is_unexplained =
                target.secrets != before.secrets && rollout.secrets.changed.is_empty();
            if target.secrets != version || is_unexplained {
                return None;
            }
            replaced.extend(&rollout.secrets.changed);
            replaced.retain(|name| !rollout.secrets.added.contains(*name));
            added.extend(&rollout.secrets.added);
            version = before.secrets;
            if before.id == release.id {
                return replaced.is_empty().then_some(added);
            }
        }
        None
    }
}

impl View<'_> {
    /// Whether `release` would still get every secret that it last ran with, after the `pending`
    /// changes too. Other secrets do not harm it. Always false below fleet level 8.
    pub(in crate::fleet) fn keeps_secrets_of(
        &self,
        service: &Service,
        release: &Release,
        pending: &Edits,
    ) -> bool {
        if self.level < since::ADDED_SECRETS {
            return false;
        }
        let Some(added) = service.secrets_added_since(release) else { return false };
        let current = service.secrets.entries(service.secrets.current());
        pending.keys().all(|name| added.contains(name) || !current.contains_key(name))
    }
}

impl ServiceContext<'_> {
    /// Records in rollout `id` which secrets `version` changes. Call this before `version` becomes
    /// the current version.
    pub(in crate::fleet) fn record_changed_secrets(
        &mut self,
        id: RolloutId,
        version: Option<Fence>,
    ) {
        let changed: BTreeSet<String> =
            self.service.secrets.edits_of(version).into_keys().collect();
        let existing = self.service.secrets.entries(self.service.secrets.current());
        if self.level >= since::ORDERED_SECRETS
            && !changed.is_empty()
            && let Some(rollout) = self.service.rollouts.get_mut(id)
        {
            if self.level >= since::ADDED_SECRETS {
                let added = changed.iter().filter(|name| !existing.contains_key(*name));
                rollout.secrets.added = added.cloned().collect();
            }
            rollout.secrets.changed = changed;
        }
    }

    /// Makes the rollback that `reply` names apply the staged changes of `services`.
    pub(in crate::fleet) fn apply_staged_secrets(
        &mut self,
        services: &[ServiceName],
        reply: &Reply,
    ) -> Result<(), Refusal> {
        let (Reply::Accepted(id) | Reply::Joined(id)) = *reply else {
            // No rollback was started. Values that are still staged were meant for the old release,
            // but the next push would apply them, so the request is refused.
            let is_applied = self.service.secrets.staged.is_empty();
            return if is_applied { Ok(()) } else { Err(Rejection::NoRollbackForSecrets.into()) };
        };
        let view = self.view();
        let named_services = || services.iter().filter_map(|name| Some(view.find_service(name)?.1));
        let rollouts = || named_services().filter_map(|service| service.rollouts().get(&id));
        if rollouts().any(|rollout| rollout.secrets.takes_staged && rollout.outcome().is_none()) {
            return Ok(());
        }
        if named_services().all(|service| service.secrets.staged.is_empty()) {
            return Err(Rejection::NoStagedSecrets.into());
        }
        if id != self.new_rollout_id() || rollouts().any(|rollout| rollout.is_undo()) {
            return Err(Rejection::NoRollbackForSecrets.into());
        }
        services.iter().try_for_each(|name| {
            self.switch_to(name, |context| {
                if context.service.secrets.is_outdated() {
                    return Err(Rejection::SecretsOutdated { service: name.clone() }.into());
                }
                context.rollout_mut(id)?.secrets.takes_staged = true;
                context.update_rollouts(|rollout| rollout.secrets.takes_staged);
                Ok(())
            })?
        })
    }
}
