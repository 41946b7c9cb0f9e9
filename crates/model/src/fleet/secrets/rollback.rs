//! Rolls back a release together with the secrets that came with it (fleet level 5).
//!
//! Hosts delete old values, so an operator stages them again, and the rollback applies them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    Fence, Release, RolloutId, ServiceName,
    fleet::{
        Outcome, Refusal, Rejection, Reply, Rollout, RolloutKind, Service, Warning,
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
        later
            .filter(|it| it.kind == RolloutKind::Restart)
            .flat_map(|it| it.changed_secrets())
            .collect()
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
        if self.level >= since::ORDERED_SECRETS
            && !changed.is_empty()
            && let Some(rollout) = self.service.rollouts.get_mut(id)
        {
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
