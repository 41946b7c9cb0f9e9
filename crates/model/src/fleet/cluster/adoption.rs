//! Lets a new cluster adopt what its hosts have from a cluster whose log is lost (fleet level 5).
//!
//! Guarantees: no host is told to change or stop a release that it runs, new fences are above all old ones, and a
//! migration counts as succeeded only with proof (P2). Hosts may arrive in any order, until the service's first rollout.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::checkpoint::{Checkpoint, Holdings};
use crate::{
    Fence, HostId, Incarnation, Policy, Release, ReleaseId, Revision, ServiceName,
    fleet::{
        Edits, EventKind, Fleet, MigrationState, Migrations, Operator, Service,
        context::{EventWriter, ServiceContext},
    },
    policy::MigratePer,
    secrets::BatchId,
};

/// The reason of a migration whose result was lost with the log.
pub const UNPROVEN_MIGRATION: &str = "the cluster's log was lost, and no host has a record of this result";

/// The state of a service between its adoption and its first rollout.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Adoption {
    /// The newest checkpoint of any host.
    pub checkpoint: Checkpoint,
    /// The service, which is otherwise named only by its rollouts.
    pub(in crate::fleet) service: Option<ServiceName>,
    /// The releases that have completed, or that a host has started.
    proven: BTreeSet<ReleaseId>,
    /// The staged changes of secrets that came from hosts, and not from an operator.
    staged: Edits,
    /// The hosts that were granted the secrets because they have these batches.
    holders: BTreeMap<HostId, BTreeSet<BatchId>>,
}

impl Fleet {
    /// Adopts the holdings of a host that has just enrolled. `obeyed` is the newest incarnation in its ledgers.
    pub(in crate::fleet) fn adopt(
        &mut self,
        host: &HostId,
        holdings: &BTreeMap<ServiceName, Holdings>,
        obeyed: Option<Incarnation>,
        writer: &mut EventWriter,
    ) {
        let saved = holdings.values().map(|held| held.checkpoint.summary.incarnation);
        // Revisions have begun again, so an equal incarnation is not enough.
        if let Some(newest) = saved.chain(obeyed).max().filter(|newest| *newest >= self.incarnation) {
            self.incarnation = newest.next(self.incarnation.nonce());
            writer.incarnation = self.incarnation;
        }
        // In a cluster with its own history, a host must not choose releases or claim secrets.
        self.has_adopted |= !self.has_history();
        if !self.has_adopted {
            return;
        }
        for (name, held) in holdings {
            let Ok(mut context) = self.context(name, writer) else { continue };
            if context.service.rollouts.is_empty() {
                context.adopt_holdings(host, held);
            }
            context.ask_for_running_jobs(host);
        }
    }

    /// Whether this cluster has had a rollout, or was recovered from a log or a backup.
    #[must_use]
    pub fn has_history(&self) -> bool {
        self.services.values().any(|service| !service.rollouts.is_empty())
            || self.predecessors.iter().any(|predecessor| predecessor.last != Revision::default())
    }
}

impl ServiceContext<'_> {
    fn adopt_holdings(&mut self, host: &HostId, held: &Holdings) {
        let by = Operator::new(host.as_str(), "adopted after the loss of the cluster's log");
        let Ok(here) = self.host_mut(host) else { return };
        if here.current.is_none() && here.change.is_none() {
            here.current.clone_from(&held.running);
            here.counted |= held.running.is_some();
            if held.is_parked && (held.checkpoint.is_drained || !held.checkpoint.summary.is_stopped) {
                here.parked = Some(by.clone());
            }
        }
        let known = self.service.adoption.as_ref().map(|adoption| adoption.checkpoint.position());
        if known < Some(held.checkpoint.position()) {
            self.adopt_checkpoint(&held.checkpoint, &by);
        }
        self.service.secrets.add_versions(&held.checkpoint.versions);
        self.adopt_migrations(host, held);
        self.review_adoption();
        self.adopt_grant(host, held);
        self.adopt_database(held);
        let running = held.running.as_ref().map_or("no release", |release| release.id.as_str());
        self.emit(None, Some(host), EventKind::Asked { what: format!("keep {running}"), by });
    }

    fn adopt_checkpoint(&mut self, checkpoint: &Checkpoint, by: &Operator) {
        let service = &mut *self.service;
        let summary = &checkpoint.summary;
        // Never replace what an operator has set since the adoption began.
        let before = service.adoption.as_ref().map(|adoption| &adoption.checkpoint.summary);
        let takes_policy =
            before.map_or(summary.policy != Policy::default(), |it| it.policy == service.policy);
        let was_stopped = before.is_some_and(|before| before.is_stopped);
        if before.is_none() {
            service.secrets.stage_current();
        }
        if takes_policy && summary.policy.problems().is_empty() {
            service.policy = summary.policy.clone();
        }
        service.ahead.clone_from(&summary.ahead);
        service.git_revs.clone_from(&summary.git_revs);
        // A channel's old content must not be pushed again: it may have failed, or been rolled back.
        service.channels.clone_from(&summary.channels);
        service.channels.values_mut().for_each(|channel| channel.at = self.writer.revision);
        let adoption = Arc::make_mut(service.adoption.get_or_insert_default());
        adoption.checkpoint = checkpoint.clone();
        adoption.service = Some(self.name.clone());
        match (was_stopped, summary.is_stopped) {
            (false, true) => service.stopped = Some(by.clone()),
            (true, false) => self.start(by),
            _ => (),
        }
    }

    /// P23: grants the secrets to hosts that have them. One with only older values may have lost its grant since.
    fn adopt_grant(&mut self, host: &HostId, held: &Holdings) {
        let service = &mut *self.service;
        let Some(adoption) = service.adoption.as_mut().map(Arc::make_mut) else { return };
        let secrets = &mut service.secrets;
        let has_new_values = secrets.staged != adoption.staged
            || secrets.current.is_some_and(|version| version.incarnation == self.writer.incarnation);
        if held.batches.is_empty() || has_new_values {
            return;
        }
        adoption.holders.insert(host.clone(), held.batches.clone());
        secrets.granted.insert(host.clone());
        let entries = secrets.entries(secrets.current);
        let is_complete =
            |batches: &BTreeSet<BatchId>| entries.values().all(|entry| batches.contains(&entry.batch));
        // A host deletes its values when it loses its grant, so another must have them all.
        if adoption.holders.values().any(is_complete) {
            secrets.granted.retain(|host| adoption.holders.get(host).is_none_or(is_complete));
            adoption.holders.retain(|_, batches| is_complete(batches));
        }
    }

    fn adopt_migrations(&mut self, host: &HostId, held: &Holdings) {
        let service = &mut *self.service;
        let Some(adoption) = service.adoption.as_mut().map(Arc::make_mut) else { return };
        let summary = &held.checkpoint.summary;
        adoption
            .proven
            .extend(summary.completed.iter().map(|release| &release.id).chain(&held.started).cloned());
        let unknown = MigrationState::Unknown {
            host: host.clone(),
            reason: UNPROVEN_MIGRATION.into(),
            tail: "".into(),
        };
        let granted = held.migrations.iter().map(|(_, release)| release);
        let releases = summary.completed.iter().chain(&summary.targets).chain(&held.running).chain(granted);
        for release in releases.filter(|release| release.migrates) {
            let known = service.migrations.entry(release.id.clone());
            let known =
                known.or_insert_with(|| Migrations::of_release(release, service.policy.migrate).into());
            if *known.of(host) == MigrationState::Never {
                Arc::make_mut(known).set(host, unknown.clone());
            }
        }
        for (release, known) in &mut service.migrations {
            let known = Arc::make_mut(known);
            let proven = if known.per == MigratePer::Host { &held.started } else { &adoption.proven };
            let was_undone = known.undone;
            known.undone |= adoption.checkpoint.summary.undone.contains(release);
            if known.undone && !was_undone {
                known.set(host, unknown.clone());
            } else if !known.undone
                && proven.contains(release)
                && matches!(known.of(host), MigrationState::Unknown { .. })
            {
                known.set(host, MigrationState::Succeeded);
            }
        }
    }

    /// P14: takes the highest floor, and assumes the worst of programs that may have run since the checkpoint.
    fn adopt_database(&mut self, held: &Holdings) {
        let summary = &held.checkpoint.summary;
        let name = self.name;
        for partner in summary.partners.iter().filter(|partner| *partner != name) {
            // A partner that no host has declared yet makes the link when its first host arrives.
            let _ = self.share_with(partner);
        }
        if summary.floor.generation > self.service.database.floor.generation {
            self.set_floor(&summary.floor);
        }
        self.record_contracted(summary.contracted);
        let later = held.migrations.iter().filter(|(fence, _)| *fence > held.checkpoint.position());
        for release in later.map(|(_, release)| release) {
            self.raise_floor(release.tolerates(), release, None);
        }
        for release in held.running.iter().filter(|release| !summary.undone.contains(&release.id)) {
            self.raise_floor(if release.migrates { release.tolerates() } else { 0 }, release, None);
        }
        // A contract runs only after its release has completed.
        if let Some(completed) = summary.completed.last().filter(|it| !self.service.is_migration_undone(it)) {
            self.presume_applied(completed);
        }
    }

    /// Chooses the completed release and the current secrets from the newest checkpoint and from what the hosts run.
    pub(in crate::fleet) fn review_adoption(&mut self) {
        let Some(adoption) = self.service.adoption.clone() else { return };
        let summary = &adoption.checkpoint.summary;
        let serving = self.members().filter(|(_, here)| here.parked.is_none());
        let running: BTreeSet<Release> = serving.filter_map(|(_, here)| here.current.clone()).collect();
        let service = &mut *self.service;
        service.completed.clone_from(&summary.completed);
        // An interrupted rollout counts as completed if it has reached every host, and needs no gate and no contract.
        let has_arrived = |release: &&Release| {
            running.len() == 1
                && summary.targets.first() == Some(release)
                && !summary.is_stalled
                && !summary.policy.is_gated()
                && !release.has_contract()
        };
        if let Some(release) = running.first().filter(|it| summary.completed.is_empty() || has_arrived(it)) {
            // A release that was being rolled back must not become the rollback target.
            let position = service.completed.iter().position(|known| known.id == release.id);
            service.completed.truncate(position.unwrap_or(usize::MAX));
            service.completed.push(release.clone());
        }
        service.mixed = running.iter().any(|release| Some(release) != service.last_completed());
        let incarnation = self.writer.fence().incarnation;
        match service.secrets.current.filter(|version| version.incarnation == incarnation) {
            // An operator has set this version.
            Some(version) => {
                service.completed.last_mut().into_iter().for_each(|it| it.secrets = Some(version));
            }
            None => service.review_adopted_secrets(&running),
        }
        self.touch();
    }
}

impl Service {
    /// Whether the adopted hosts run different releases, so that an operator must choose one.
    pub(in crate::fleet) fn awaits_choice(&self) -> bool {
        self.adoption.is_some() && self.mixed
    }

    fn review_adopted_secrets(&mut self, running: &BTreeSet<Release>) {
        let Some(adoption) = self.adoption.as_mut().map(Arc::make_mut) else { return };
        let summary = &adoption.checkpoint.summary;
        let secrets = &mut self.secrets;
        let wanted = self.completed.last().map_or(summary.secrets, |release| release.secrets);
        let is_known = |id: &Fence| secrets.versions.iter().any(|version| version.id == *id);
        let current = wanted.filter(is_known);
        let versions =
            running.iter().chain(&summary.targets).filter_map(|release| release.secrets).filter(is_known);
        let newer = versions.max().filter(|version| Some(*version) > wanted);
        secrets.current = current;
        // P23: without the names of its secrets, nothing starts until an operator sets them again.
        secrets.forgotten = wanted.filter(|_| current.is_none());
        // An unfinished change is staged, so that its values outlive the next rollout.
        let mut staged = newer.map(|version| secrets.edits_of(Some(version))).unwrap_or_default();
        staged.extend(summary.staged_secrets.clone());
        let entries = secrets.entries(current);
        staged.retain(|name, edit| entries.get(name) != edit.as_ref());
        if staged == adoption.staged {
            return;
        }
        secrets.staged.retain(|name, edit| adoption.staged.get(name) != Some(edit));
        for (name, edit) in &staged {
            secrets.staged.entry(name.clone()).or_insert_with(|| edit.clone());
        }
        adoption.staged = staged;
    }
}
