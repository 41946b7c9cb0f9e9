//! Rebuilds a cluster from one replica's state after the loss of its quorum.
//!
//! The replica may have missed committed entries, so recovery assumes the worst. Hosts count as
//! unavailable until they report (P1), granted changes count as started (P5), and migrations that
//! may have started become unknown (P2). New fences are higher than any that the old cluster can
//! have issued.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use crate::{
    ClusterId, Fence, HostId, Incarnation, Release, ReleaseId, Revision, ServiceName,
    fleet::{
        Availability, EventKind, Evidence, Fleet, MigrationState, Migrations, Operator, PartState,
        PhaseKind, RolloutPhase, Task,
        context::{EventWriter, ServiceContext},
    },
    policy::MigratePer,
    time::WallTime,
};

/// A rebuilt cluster's first revision is a multiple of this.
const REVISION_ALIGNMENT: u64 = 1_000_000;
/// The minimum number of revisions to skip, because the lost majority may have used them.
const MIN_REVISION_GAP: u64 = 100_000;
const PREDECESSORS_KEPT: usize = 16;
/// Means that the host has sent no report since the recovery. The text is stored in the replicated
/// state.
const AWAITING_REPORT_REASON: &str = "the cluster was rebuilt, and the host has not told since";

/// A cluster that this one was rebuilt from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    pub cluster: ClusterId,
    /// The last recovered log entry.
    pub last: Revision,
    /// The host that performed the recovery.
    pub host: HostId,
    pub by: Operator,
}

/// The parameters of a recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RebuildParams {
    /// The cluster that lost its quorum.
    pub from: Predecessor,
    /// The highest incarnation seen on any host. The new one will be higher.
    pub newest: Incarnation,
    /// A random number that makes this recovery's fences unique.
    pub nonce: u32,
    /// Hosts whose disks the operator has declared lost. They are removed, so their names can be
    /// reused.
    pub lost_hosts: BTreeSet<HostId>,
    /// The time of the recovery, for display.
    pub at: WallTime,
}

impl Fleet {
    /// Turns this state into the initial state of a new cluster.
    pub fn rebuild(&mut self, params: RebuildParams) {
        let RebuildParams { from, newest, nonce, lost_hosts, at } = params;
        let from = Predecessor { by: self.stored_operator(&from.by), ..from };
        self.incarnation = self.incarnation.max(newest).next(nonce);
        self.revision = first_revision_after(self.revision.max(from.last));
        // This cluster continues, so cancel any pending replacement.
        self.replaced_by = None;
        let mut writer = EventWriter::new(self.revision, self.incarnation, at);
        writer.emit(
            None,
            None,
            Some(&from.host),
            EventKind::Rebuilt { from: from.cluster.clone(), last: from.last, by: from.by.clone() },
        );
        let names: Vec<ServiceName> = self.services.keys().cloned().collect();
        for name in names {
            if let Ok(mut context) = self.context(&name, &mut writer) {
                context.rebuild(&from);
            }
        }
        for host in &lost_hosts {
            // An unknown host needs no removal.
            let _ = self.depart(host, &Evidence::Removed(from.by.clone()), &mut writer);
        }
        self.append_events(writer);
        self.predecessors.push(from);
        let surplus = self.predecessors.len().saturating_sub(PREDECESSORS_KEPT);
        self.predecessors.drain(..surplus);
    }
}

/// The first revision of a cluster recovered at `last`. Revisions identify rollouts and order
/// events, so any that the old cluster may have used are skipped.
fn first_revision_after(last: Revision) -> Revision {
    let min = last.0.saturating_add(MIN_REVISION_GAP);
    Revision(min.div_ceil(REVISION_ALIGNMENT).saturating_mul(REVISION_ALIGNMENT))
}

impl ServiceContext<'_> {
    fn rebuild(&mut self, from: &Predecessor) {
        self.touch();
        // Cancel unfinished removals: the lost part of the log may have added the service again,
        // with new data. Keep finished removals, which delete nothing more and record which
        // data is left.
        self.service.removals.retain(|_, removal| removal.is_done());
        self.mark_hosts_unknown();
        let granted = self
            .service
            .active()
            .filter(|active| active.parts.values().any(|part| part.state == PartState::Changing));
        self.on_host_begun(granted.map(|active| active.id));
        self.assume_lock_used();
        self.reset_jobs_after_recovery();
        for release in self.migrating_releases() {
            self.mark_release_migrations_unknown(&release, from);
        }
        let next = self.service.next().and_then(|next| next.target.as_ref());
        let in_use: Vec<Release> =
            self.service.wanted_releases().into_iter().chain(next).cloned().collect();
        for release in in_use {
            self.presume_applied(&release);
        }
        self.pause_after_recovery(from);
    }

    /// Marks all hosts as unknown. Their grants may have started, so they can no longer be revoked
    /// automatically.
    fn mark_hosts_unknown(&mut self) {
        let hosts: Vec<HostId> = self.members().map(|(host, _)| host.clone()).collect();
        for host in &hosts {
            let Ok(host_service) = self.host_mut(host) else { continue };
            if let Some(change) = &mut host_service.change
                && change.phase == PhaseKind::Granted
            {
                change.phase = PhaseKind::Draining;
            }
            host_service.availability = Availability::Unknown;
            host_service.out_reason = Some(AWAITING_REPORT_REASON.into());
            let kind = EventKind::Availability {
                availability: Availability::Unknown,
                reason: AWAITING_REPORT_REASON.into(),
                tail: "".into(),
            };
            self.emit(None, Some(host), kind);
        }
    }

    /// P2: marks the lock's task as started. In the lost log, the lock may have been used or given
    /// to another host.
    fn assume_lock_used(&mut self) {
        let Some(lock) = self.service.migration_lock.clone() else { return };
        let state = MigrationState::Running { host: lock.host.clone(), started: true };
        if lock.task == Task::Contract {
            self.set_contract_state(state);
        } else if let Some(migrations) =
            self.service.migrations.get_mut(&lock.release.id).filter(|_| lock.task == Task::Migrate)
        {
            Arc::make_mut(migrations).set(&lock.host, state);
        }
    }

    /// All known releases with a migration. Includes those of ended rollouts, which may have been
    /// pushed again.
    fn migrating_releases(&self) -> Vec<Release> {
        let targets = self.service.rollouts.values().filter_map(|rollout| rollout.target.as_ref());
        let releases = targets.chain(&self.service.completed).filter(|release| release.migrates);
        let releases: BTreeMap<&ReleaseId, &Release> =
            releases.map(|release| (&release.id, release)).collect();
        releases.into_values().cloned().collect()
    }

    /// P2: marks the release's unstarted migrations as unknown, because they may have started in
    /// the lost log.
    fn mark_release_migrations_unknown(&mut self, release: &Release, from: &Predecessor) {
        let reason = format!(
            "the cluster was rebuilt from what {} knew; it may have been started since",
            from.host
        );
        let hosts: Vec<HostId> = self.members().map(|(host, _)| host.clone()).collect();
        for host in &hosts {
            self.mark_migration_unknown(release, host, &reason);
        }
    }

    /// P2: marks a migration as unknown if a host reports a grant from another incarnation that is
    /// not recorded here.
    pub(in crate::fleet) fn reconcile_migration_grant(
        &mut self,
        host: &HostId,
        fence: Fence,
        release: &Release,
    ) {
        let migrations = self.service.migrations.get(&release.id);
        let is_recorded = migrations.is_some_and(|migrations| {
            migrations.per == MigratePer::Fleet || migrations.hosts.contains_key(host)
        });
        if is_recorded || fence.incarnation == self.writer.fence().incarnation {
            return;
        }
        let reason =
            format!("{host} was granted it under fence {fence}, before this cluster was rebuilt");
        if self.service.migration(release, host) == MigrationState::Never {
            self.presume_applied(release);
        }
        self.mark_migration_unknown(release, host, &reason);
    }

    fn mark_migration_unknown(&mut self, release: &Release, host: &HostId, reason: &str) {
        if self.service.migration(release, host) != MigrationState::Never {
            return;
        }
        let per = self.service.policy.migrate;
        self.service
            .migrations
            .entry(release.id.clone())
            .or_insert_with(|| Migrations::for_release(release, per).into());
        let host_id = host.clone();
        let reason = reason.to_owned();
        let state = MigrationState::Unknown { host: host_id, reason, tail: "".into() };
        self.set_migration_state(release, host, state);
    }

    /// Pauses the active rollout, so that an operator can inspect the fleet before resuming or
    /// aborting.
    fn pause_after_recovery(&mut self, from: &Predecessor) {
        let Some(active) = self.service.active() else { return };
        if active.paused.is_some() || matches!(active.phase, RolloutPhase::Halted { .. }) {
            return;
        }
        let id = active.id;
        let reason = format!("the cluster was rebuilt: {}", from.by.reason);
        let by = Operator { reason, ..from.by.clone() };
        if let Ok(rollout) = self.rollout_mut(id) {
            rollout.paused = Some(by.clone());
        }
        self.emit(Some(id), None, EventKind::Paused { by });
    }
}
