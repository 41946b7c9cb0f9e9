//! An operator's change of secrets: it is rolled out, staged, or only stored.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::Edits;
use crate::{
    Fence, HostId, Release, ServiceName,
    fleet::{
        EventKind, Operator, Refusal, Rejection, Reply, Rollout, RolloutKind, RolloutPhase,
        context::ServiceContext,
    },
    secrets::{BatchId, Entry, MAX_SECRETS, list},
};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SecretsChange {
    /// Further services that get the change after the first, in this order.
    pub also: Vec<ServiceName>,
    /// The secrets to set: the id of the batch of values that hosts have already stored, and the
    /// secrets' names.
    pub set: Option<(BatchId, BTreeSet<String>)>,
    pub unset: BTreeSet<String>,
    /// Keep the change for the next push.
    pub stage: bool,
    /// Apply the staged changes now.
    pub apply_staged: bool,
    /// Drop the staged changes.
    pub discard_staged: bool,
}

impl SecretsChange {
    fn describe(&self) -> String {
        let set = self.set.as_ref().map(|(_, names)| format!("set {}", list(names)));
        let unset = (!self.unset.is_empty()).then(|| format!("unset {}", list(&self.unset)));
        let apply = self.apply_staged.then(|| "apply the staged changes".to_owned());
        let discard = self.discard_staged.then(|| "discard the staged changes".to_owned());
        let parts: Vec<String> = [set, unset, apply, discard].into_iter().flatten().collect();
        format!(
            "secrets: {}{}",
            parts.join("; "),
            if self.stage { ", with the next push" } else { "" }
        )
    }
}

impl Rollout {
    /// Whether the rollout still accepts staged changes of secrets: it has not started, or has
    /// halted and may need them.
    fn awaits_secrets(&self) -> bool {
        self.is_halted() || matches!(self.phase, RolloutPhase::Queued | RolloutPhase::Staging)
    }
}

impl ServiceContext<'_> {
    /// Applies the change to all its services. On a refusal, the caller must undo any partial
    /// changes.
    pub(in crate::fleet) fn change_secrets(
        &mut self,
        change: &SecretsChange,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        let names: Vec<ServiceName> =
            [self.name].into_iter().chain(&change.also).cloned().collect();
        self.check_change(change, &names)?;
        let mut restarts = Vec::new();
        for name in &names {
            let version = self.switch_to(name, |context| context.edit_secrets(change, by))??;
            restarts.extend(version.map(|version| (name.clone(), version)));
        }
        let joint: Vec<ServiceName> =
            restarts.iter().filter(|_| restarts.len() > 1).map(|(name, _)| name.clone()).collect();
        let mut reply = Reply::Done;
        for (name, version) in &restarts {
            reply =
                self.switch_to(name, |context| context.restart_with(*version, &joint, by))??;
        }
        Ok(reply)
    }

    fn check_change(&self, change: &SecretsChange, names: &[ServiceName]) -> Result<(), Rejection> {
        if let Some((_, name)) =
            names.iter().enumerate().find(|(at, name)| names[..*at].contains(name))
        {
            return Err(Rejection::DuplicateService { service: name.clone() });
        }
        let view = self.view();
        let all = || {
            names
                .iter()
                .filter_map(|name| view.find_service(name))
                .map(|(_, service)| &service.secrets)
        };
        if (change.apply_staged || change.discard_staged) && all().all(|it| it.staged.is_empty()) {
            return Err(Rejection::NoStagedSecrets);
        }
        let is_known = |name| {
            all()
                .any(|it| it.staged.contains_key(name) || it.entries(it.current).contains_key(name))
        };
        match change.unset.iter().find(|name| !is_known(*name)) {
            Some(name) => Err(Rejection::UnknownSecret { name: name.clone() }),
            None => Ok(()),
        }
    }

    /// Edits this service's secrets. Returns the version to roll out, if that is needed.
    fn edit_secrets(
        &mut self,
        change: &SecretsChange,
        by: &Operator,
    ) -> Result<Option<Fence>, Refusal> {
        let entry = |batch: &BatchId| Entry {
            batch: batch.clone(),
            by: by.attribution(),
            at: self.writer.at,
        };
        let set = change
            .set
            .iter()
            .flat_map(|(batch, names)| names.iter().map(|name| (name.clone(), Some(entry(batch)))));
        let mut edits: Edits =
            change.unset.iter().map(|name| (name.clone(), None)).chain(set).collect();
        self.emit(
            None,
            None,
            EventKind::OperatorAction { action: change.describe(), by: by.clone() },
        );

        let in_flight = self.in_flight_edits();
        if let Some(rollout) = self.service.active_id().filter(|_| !in_flight.is_empty())
            && (change.discard_staged
                || (!change.stage && edits.keys().any(|name| in_flight.contains_key(name))))
        {
            return Err(
                Rejection::SecretsDuringRollout { service: self.name.clone(), rollout }.into()
            );
        }
        let secrets = &mut self.service.secrets;
        let current = secrets.entries(secrets.current);
        let replaced: Vec<String> =
            edits.keys().filter(|name| secrets.staged.contains_key(*name)).cloned().collect();
        secrets.staged.retain(|name, _| !change.discard_staged && !edits.contains_key(name));
        edits.retain(|name, edit| {
            edit.is_some() || current.contains_key(name) || in_flight.contains_key(name)
        });
        if change.stage {
            secrets.staged.append(&mut edits);
        }
        let all: Edits = secrets.staged.clone().into_iter().chain(edits.clone()).collect();
        let entries = secrets.edited(if change.apply_staged { &all } else { &edits });
        if entries.len().max(secrets.edited(&all).len()) > MAX_SECRETS {
            return Err(Rejection::TooManySecrets {
                service: self.name.clone(),
                limit: MAX_SECRETS,
            }
            .into());
        }
        if entries == current {
            self.update_rollouts(Rollout::awaits_secrets);
            return Ok(None);
        }
        if secrets.is_outdated() && change.set.is_none() {
            return Err(Rejection::SecretsOutdated { service: self.name.clone() }.into());
        }
        let version = secrets.version_of(entries, self.writer.fence());
        if self.needs_no_restart() {
            self.adopt_secrets(Some(version));
            self.update_rollouts(|_| true);
            return Ok(None);
        }
        match replaced.into_iter().next() {
            // Refuse to overwrite a staged value, because it could not be restored if the restart
            // failed.
            Some(name) => {
                Err(Rejection::SecretIsStaged { service: self.name.clone(), name }.into())
            }
            None if self.service.is_mixed() => {
                Err(Rejection::SecretsWhileMixed { service: self.name.clone() }.into())
            }
            None => Ok(Some(version)),
        }
    }

    /// The changes that the active rollout is applying, if it is too late to alter them.
    fn in_flight_edits(&self) -> Edits {
        let active = self
            .service
            .active()
            .filter(|it| !it.awaits_secrets() || it.kind == RolloutKind::Restart);
        let target = active.and_then(|active| active.target.as_ref());
        target.map(|target| self.service.secrets.edits_of(target.secrets)).unwrap_or_default()
    }

    /// Whether a change takes effect without a rolling restart: nothing is running, or the secrets
    /// were lost, so that the service cannot finish a rollout until they are set again.
    fn needs_no_restart(&self) -> bool {
        let service = &*self.service;
        let is_lost = self.are_secrets_lost();
        match service.active() {
            Some(active) => {
                active.kind != RolloutKind::Restart && (service.stopped().is_some() || is_lost)
            }
            None if service.is_mixed() => is_lost,
            None => {
                service.stopped().is_some()
                    || service.is_irreversible()
                    || service.last_completed().is_none()
            }
        }
    }

    pub(super) fn update_rollouts(&mut self, applies: fn(&Rollout) -> bool) {
        let open = [self.service.active(), self.service.next()].into_iter().flatten();
        for id in open.filter(|it| applies(it)).map(|it| it.id).collect::<Vec<_>>() {
            self.update_secrets(id);
        }
        let running: Vec<_> = self
            .members()
            .map(|(host, host_service)| (host.clone(), host_service.current.clone()))
            .collect();
        running.iter().for_each(|(host, release)| self.reopen_for_secrets(host, release.as_ref()));
        self.prune_secrets();
    }

    /// Updates a host again if it has the active rollout's release with other secrets.
    pub(in crate::fleet) fn reopen_for_secrets(
        &mut self,
        host: &HostId,
        running: Option<&Release>,
    ) {
        let target = self.service.active().and_then(|active| active.target.as_ref());
        if target.zip(running).is_some_and(|(target, running)| target.secrets != running.secrets) {
            self.reopen_part(host, running);
        }
    }

    fn restart_with(
        &mut self,
        version: Fence,
        joint: &[ServiceName],
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        let replaced = match self.service.active() {
            Some(active) if self.view().is_stuck_restart(active) => Some(active.id),
            Some(active) => {
                return Err(Rejection::SecretsDuringRollout {
                    service: self.name.clone(),
                    rollout: active.id,
                }
                .into());
            }
            None => None,
        };
        let id = self.begin_restart(replaced, by, Some(version))?;
        self.rollout_mut(id)?.joint = joint.to_vec();
        // Below fleet level 7, the restart has ended the probation.
        if self.service.running_probation().is_some_and(|(push, _)| push.before.is_some())
            && !self.view().new_secrets_allow_rollback(version)
        {
            let warning = crate::fleet::Warning::SecretsOnProbation { service: self.name.clone() };
            self.rollout_mut(id)?.warnings.push(warning);
        }
        Ok(Reply::Accepted(id))
    }
}
