//! Lets a new cluster adopt the state that its hosts saved under an earlier cluster whose log is
//! lost (fleet level 5).
//!
//! Guarantees: no host is told to change or stop a release that it runs, new fences are above all
//! old ones, and a migration counts as succeeded only with proof (P2). Hosts may arrive in any
//! order, until the service's first rollout.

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
pub const UNPROVEN_MIGRATION: &str =
    "the cluster's log was lost, and no host has a record of this result";

/// The state of a service between its adoption and its first rollout.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Adoption {
    /// The newest checkpoint of any host.
    pub checkpoint: Checkpoint,
    /// The service's name. A [`Service`] otherwise has it only in its rollouts, and there are none
    /// yet.
    pub(in crate::fleet) service: Option<ServiceName>,
    /// The releases whose migrations must have succeeded, because they have completed or a host
    /// has started them.
    proven: BTreeSet<ReleaseId>,
    /// The staged changes of secrets that came from hosts, and not from an operator.
    staged: Edits,
    /// The hosts that were granted the secrets because they already store values, with the batches
    /// that each stores.
    holders: BTreeMap<HostId, BTreeSet<BatchId>>,
}

impl Fleet {
    /// Adopts the saved state of a host that has just enrolled. `ledger_incarnation` is the newest
    /// incarnation in the host's ledgers.
    pub(in crate::fleet) fn adopt(
        &mut self,
        host: &HostId,
        holdings: &BTreeMap<ServiceName, Holdings>,
        ledger_incarnation: Option<Incarnation>,
        writer: &mut EventWriter,
    ) {
        let saved = holdings
            .values()
            .map(|service_holdings| service_holdings.checkpoint.summary.incarnation);
        // The new cluster's revisions start over, so only a strictly higher incarnation makes its
        // fences the newest.
        if let Some(newest) =
            saved.chain(ledger_incarnation).max().filter(|newest| *newest >= self.incarnation)
        {
            self.incarnation = newest.next(self.incarnation.nonce());
            writer.incarnation = self.incarnation;
        }
        // In a cluster with its own history, a host must not choose releases or claim secrets.
        self.has_adopted |= !self.has_history();
        if !self.has_adopted {
            return;
        }
        for (name, service_holdings) in holdings {
            let Ok(mut context) = self.context(name, writer) else { continue };
            if context.service.rollouts.is_empty() {
                context.adopt_holdings(host, service_holdings);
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
    fn adopt_holdings(&mut self, host: &HostId, holdings: &Holdings) {
        let by = Operator::new(host.as_str(), "adopted after the loss of the cluster's log");
        let Ok(host_service) = self.host_mut(host) else { return };
        if host_service.current.is_none() && host_service.change.is_none() {
            host_service.current.clone_from(&holdings.running);
            host_service.counted |= holdings.running.is_some();
            if holdings.is_parked
                && (holdings.checkpoint.is_drained || !holdings.checkpoint.summary.is_stopped)
            {
                host_service.parked = Some(by.clone());
            }
        }
        let adopted_position =
            self.service.adoption.as_ref().map(|adoption| adoption.checkpoint.position());
        if adopted_position < Some(holdings.checkpoint.position()) {
            self.adopt_checkpoint(&holdings.checkpoint, &by);
        }
        self.service.secrets.add_versions(&holdings.checkpoint.versions);
        self.adopt_migrations(host, holdings);
        self.review_adoption();
        self.adopt_grant(host, holdings);
        self.adopt_database(holdings);
        let running = holdings.running.as_ref().map_or("no release", |release| release.id.as_str());
        self.emit(
            None,
            Some(host),
            EventKind::OperatorAction { action: format!("keep {running}"), by },
        );
    }

    fn adopt_checkpoint(&mut self, checkpoint: &Checkpoint, by: &Operator) {
        let service = &mut *self.service;
        let summary = &checkpoint.summary;
        // Never replace what an operator has set since the adoption began.
        let before = service.adoption.as_ref().map(|adoption| &adoption.checkpoint.summary);
        let adopts_policy =
            before.map_or(summary.policy != Policy::default(), |it| it.policy == service.policy);
        let was_stopped = before.is_some_and(|before| before.is_stopped);
        if before.is_none() {
            service.secrets.stage_current();
        }
        if adopts_policy && summary.policy.problems().is_empty() {
            service.policy = summary.policy.clone();
        }
        service.ahead.clone_from(&summary.ahead);
        service.git_revs.clone_from(&summary.git_revs);
        // A channel's old content must not be pushed again: it may have failed, or been rolled
        // back.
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

    /// P23: grants the secrets to a host that already stores their values. A host with only
    /// outdated values loses the grant, because the old cluster may have revoked it.
    fn adopt_grant(&mut self, host: &HostId, holdings: &Holdings) {
        let service = &mut *self.service;
        let Some(adoption) = service.adoption.as_mut().map(Arc::make_mut) else { return };
        let secrets = &mut service.secrets;
        let has_new_values = secrets.staged != adoption.staged
            || secrets
                .current
                .is_some_and(|version| version.incarnation == self.writer.incarnation);
        if holdings.batches.is_empty() || has_new_values {
            return;
        }
        adoption.holders.insert(host.clone(), holdings.batches.clone());
        secrets.granted.insert(host.clone());
        let entries = secrets.entries(secrets.current);
        let is_complete = |batches: &BTreeSet<BatchId>| {
            entries.values().all(|entry| batches.contains(&entry.batch))
        };
        // A host deletes its values when it loses its grant, so revoke grants only once some host
        // has all values.
        if adoption.holders.values().any(is_complete) {
            secrets.granted.retain(|host| adoption.holders.get(host).is_none_or(is_complete));
            adoption.holders.retain(|_, batches| is_complete(batches));
        }
    }

    fn adopt_migrations(&mut self, host: &HostId, holdings: &Holdings) {
        let service = &mut *self.service;
        let Some(adoption) = service.adoption.as_mut().map(Arc::make_mut) else { return };
        let summary = &holdings.checkpoint.summary;
        adoption.proven.extend(
            summary.completed.iter().map(|release| &release.id).chain(&holdings.started).cloned(),
        );
        let unknown = MigrationState::Unknown {
            host: host.clone(),
            reason: UNPROVEN_MIGRATION.into(),
            tail: "".into(),
        };
        let granted = holdings.migrations.iter().map(|(_, release)| release);
        let releases = summary
            .completed
            .iter()
            .chain(&summary.targets)
            .chain(&holdings.running)
            .chain(granted);
        for release in releases.filter(|release| release.migrates) {
            let migrations = service.migrations.entry(release.id.clone());
            let migrations = migrations
                .or_insert_with(|| Migrations::for_release(release, service.policy.migrate).into());
            if *migrations.state_for(host) == MigrationState::Never {
                Arc::make_mut(migrations).set(host, unknown.clone());
            }
        }
        for (release, migrations) in &mut service.migrations {
            let migrations = Arc::make_mut(migrations);
            let proven = if migrations.per == MigratePer::Host {
                &holdings.started
            } else {
                &adoption.proven
            };
            let was_undone = migrations.undone;
            migrations.undone |= adoption.checkpoint.summary.undone.contains(release);
            if migrations.undone && !was_undone {
                migrations.set(host, unknown.clone());
            } else if !migrations.undone
                && proven.contains(release)
                && matches!(migrations.state_for(host), MigrationState::Unknown { .. })
            {
                migrations.set(host, MigrationState::Succeeded);
            }
        }
    }

    /// P14: adopts the highest floor, and assumes that any migration or contract that may have run
    /// since the checkpoint did run.
    fn adopt_database(&mut self, holdings: &Holdings) {
        let summary = &holdings.checkpoint.summary;
        let name = self.name;
        for partner in summary.partners.iter().filter(|partner| *partner != name) {
            // This fails if no host has declared the partner yet. The two are then linked when its
            // first host enrols.
            let _ = self.share_with(partner);
        }
        if summary.floor.generation > self.service.database.floor.generation {
            self.set_floor(&summary.floor);
        }
        self.record_contracted(summary.contracted);
        let later =
            holdings.migrations.iter().filter(|(fence, _)| *fence > holdings.checkpoint.position());
        for release in later.map(|(_, release)| release) {
            self.raise_floor(release.tolerates(), release, None);
        }
        for release in
            holdings.running.iter().filter(|release| !summary.undone.contains(&release.id))
        {
            self.raise_floor(if release.migrates { release.tolerates() } else { 0 }, release, None);
        }
        // A contract runs only after its release has completed.
        if let Some(completed) =
            summary.completed.last().filter(|it| !self.service.is_migration_undone(it))
        {
            self.presume_applied(completed);
        }
    }

    /// Chooses the completed release and the current secrets from the newest checkpoint and from
    /// what the hosts run.
    pub(in crate::fleet) fn review_adoption(&mut self) {
        let Some(adoption) = self.service.adoption.clone() else { return };
        let summary = &adoption.checkpoint.summary;
        let serving = self.members().filter(|(_, host_service)| host_service.parked.is_none());
        let running: BTreeSet<Release> =
            serving.filter_map(|(_, host_service)| host_service.current.clone()).collect();
        let service = &mut *self.service;
        service.completed.clone_from(&summary.completed);
        // An interrupted rollout counts as completed if it has reached every host, and needs no
        // gate and no contract.
        let is_fully_deployed = |release: &&Release| {
            running.len() == 1
                && summary.targets.first() == Some(release)
                && !summary.is_stalled
                && !summary.policy.is_gated()
                && !release.has_contract()
        };
        if let Some(release) =
            running.first().filter(|it| summary.completed.is_empty() || is_fully_deployed(it))
        {
            // A release that was being rolled back must not become the rollback target.
            let position =
                service.completed.iter().position(|completed| completed.id == release.id);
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
        let versions = running
            .iter()
            .chain(&summary.targets)
            .filter_map(|release| release.secrets)
            .filter(is_known);
        let newer = versions.max().filter(|version| Some(*version) > wanted);
        secrets.current = current;
        // P23: if no host saved the names in the wanted version, nothing starts until an operator
        // sets the secrets.
        secrets.lost_version = wanted.filter(|_| current.is_none());
        // Stage an unfinished change of secrets again, so that the next rollout does not delete its
        // values.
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
