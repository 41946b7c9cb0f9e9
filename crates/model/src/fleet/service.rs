//! The replicated state of a service, and changes to its policy.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use crate::{
    ApplicationName, HostId, JobName, Policy, Release, ReleaseId, Revision, RolloutId,
    fleet::{
        Adoption, ChannelState, Contract, Database, EventKind, HostService, Job, MigrationLock,
        MigrationState, Migrations, Operator, Quarantine, Refusal, Removal, Reply, Retreat,
        Rollout, RolloutKind, RolloutPhase, Secrets, Submission, context::ServiceContext,
    },
    policy::MigratePer,
};

/// The number of rollouts to retain for `history`.
pub const ROLLOUTS_KEPT: usize = 50;
/// The number of completed releases to retain independently of the history.
pub const COMPLETED_KEPT: usize = 10;

/// The replicated state of one service.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Service {
    /// The revision of the last change to this service.
    pub changed: Revision,
    pub policy: Policy,
    /// Recent rollouts, including open ones.
    pub rollouts: BTreeMap<RolloutId, Arc<Rollout>>,
    /// The rollout in progress.
    pub active: Option<RolloutId>,
    /// The newest push that is waiting or staging behind the active rollout.
    pub next: Option<RolloutId>,
    /// Completed releases, oldest first, without duplicates.
    pub completed: Vec<Release>,
    pub quarantine: BTreeMap<ReleaseId, Quarantine>,
    /// Migration records by release. Kept permanently, so that no migration starts twice.
    pub migrations: BTreeMap<ReleaseId, Arc<Migrations>>,
    pub migration_lock: Option<MigrationLock>,
    /// An abort or a lost log left hosts on different releases, so they do not converge to the
    /// last completed one.
    pub mixed: bool,
    /// The state of each channel, by address.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub channels: BTreeMap<String, ChannelState>,
    /// Signatures of the releases that are in use or have completed, oldest first.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub signatures: BTreeMap<ReleaseId, Arc<Vec<Submission>>>,
    /// The git revisions of releases, which outlast the history of their pushes. Recorded from
    /// fleet level 5 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub git_revs: BTreeMap<ReleaseId, String>,
    /// The second ports on which an overlap has succeeded.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub overlapped: BTreeSet<u16>,
    /// The rollout whose release failed beside the old one, but worked alone. While this is set,
    /// hosts with `beside_fallback` stop the old release first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stops_first: Option<RolloutId>,
    /// The operator who stopped the service. No host runs it while this is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped: Option<Operator>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub database: Database,
    /// The pending `bin/contract`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contract: Option<Contract>,
    /// For `@system`: the fleet level that an operator has allowed, even though the systems that
    /// hosts would roll back to contain agents that are too old for it.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub allowed_level: u32,
    /// The releases that the service has gone back from. Recorded from fleet level 4 on.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub retreats: BTreeMap<ReleaseId, Retreat>,
    /// The releases that need a migration which a restore has undone. Recorded from fleet level 4
    /// on.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub ahead: BTreeSet<ReleaseId>,
    /// A restore was recorded during the current stop, and outside a rollout. A rollback may then
    /// end the stop.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub is_restored: bool,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub secrets: Secrets,
    /// Set from the service's adoption until its first rollout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adoption: Option<Arc<Adoption>>,
    /// An admin has removed the service, and no host has declared it since.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub is_removed: bool,
    /// The application whose data stayed on the hosts when the service was removed. Relevant until
    /// a release completes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_owner: Option<ApplicationName>,
    /// After the service's removal: the hosts that must still delete its files, or that have kept
    /// some of them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub removals: BTreeMap<HostId, Removal>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub jobs: BTreeMap<JobName, Arc<Job>>,
    /// The hosts that may still be running jobs whose grants were lost when the cluster was
    /// recovered.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unreported_job_hosts: BTreeSet<HostId>,
}

impl Service {
    /// The rollout in progress.
    #[must_use]
    pub fn active(&self) -> Option<&Rollout> {
        self.rollouts.get(&self.active?).map(|rollout| &**rollout)
    }

    /// The rollout that is waiting or staging behind the active one.
    #[must_use]
    pub fn next(&self) -> Option<&Rollout> {
        self.rollouts.get(&self.next?).map(|rollout| &**rollout)
    }

    /// The release that new hosts get (P7), and that a failed rollout rolls back to.
    #[must_use]
    pub fn last_completed(&self) -> Option<&Release> {
        self.completed.last()
    }

    /// Whether the service has neither a policy of its own nor a release.
    #[must_use]
    pub fn accepts_first_policy(&self) -> bool {
        let has_adopted_policy = self.adoption.as_ref().is_some_and(|it| !it.checkpoint.is_partial);
        self.policy == Policy::default() && self.rollouts.is_empty() && !has_adopted_policy
    }

    /// The releases that every host should have staged.
    #[must_use]
    pub fn wanted_releases(&self) -> Vec<&Release> {
        let active = self.active();
        let next = self.next().filter(|next| next.phase == RolloutPhase::Staging);
        let mut wanted: Vec<&Release> = Vec::new();
        let releases = [
            active.and_then(|rollout| rollout.target.as_ref()),
            active.and_then(|rollout| rollout.before.as_ref()),
            next.and_then(|rollout| rollout.target.as_ref()),
            self.last_completed(),
        ];
        for release in releases.into_iter().flatten() {
            if !wanted.iter().any(|it| it.has_same_code(release))
                && !self.quarantine.contains_key(&release.id)
            {
                wanted.push(release);
            }
        }
        let contract = self.contract.as_ref().map(|contract| &contract.release);
        wanted
            .extend(contract.filter(|release| !wanted.iter().any(|it| it.has_same_code(release))));
        wanted
    }

    /// P9 and P23: whether the host has the release and its secrets.
    pub(crate) fn is_staged(
        &self,
        host: &HostId,
        host_service: &HostService,
        release: &Release,
    ) -> bool {
        host_service.staged.contains(&release.id)
            && self.secrets.check(host, host_service, release).is_ok()
    }

    /// Whether `release` migrates once per fleet or per host. Fixed by its first grant.
    pub(crate) fn migrates_per(&self, release: &Release) -> MigratePer {
        self.migrations.get(&release.id).map_or(self.policy.migrate, |migrations| migrations.per)
    }

    /// The state of the migration of `release` that applies to `host`.
    #[must_use]
    pub fn migration(&self, release: &Release, host: &HostId) -> MigrationState {
        if !release.migrates {
            return MigrationState::NotNeeded;
        }
        self.migrations
            .get(&release.id)
            .map_or(MigrationState::Never, |migrations| migrations.state_for(host).clone())
    }

    /// The rollout to use when a caller names none: the active one, or else the latest. If that
    /// undoes another rollout, returns the original, whose outcome covers both (P12).
    #[must_use]
    pub fn default_rollout(&self) -> Option<RolloutId> {
        // A queued push is older than the rollback that it waits for, but ends later.
        let last = self.rollouts.values().rfind(|rollout| !rollout.is_undo());
        let completed = last
            .filter(|it| it.outcome() == Some(&crate::fleet::Outcome::Completed))
            .map(|it| it.id);
        let id = self.active.or(completed).or_else(|| self.rollouts.keys().next_back().copied())?;
        let cause = match self.rollouts.get(&id)?.kind {
            RolloutKind::RollbackOf { rollout, .. } => Some(rollout),
            RolloutKind::Push | RolloutKind::Rollback | RolloutKind::Restart => None,
        };
        Some(cause.filter(|cause| self.rollouts.contains_key(cause)).unwrap_or(id))
    }
}

impl ServiceContext<'_> {
    pub(super) fn set_policy(&mut self, policy: &Policy, by: &Operator) -> Result<Reply, Refusal> {
        if self.service.policy != *policy {
            self.adopt_policy(policy)?;
            self.disarm_changed(policy);
            self.service.policy = policy.clone();
            self.service.stops_first.take_if(|_| !policy.beside);
            self.emit(
                None,
                None,
                EventKind::OperatorAction { action: "new policy".into(), by: by.clone() },
            );
            self.revoke_over_budget();
            self.recheck_first_grants();
        }
        Ok(Reply::Done)
    }
}
