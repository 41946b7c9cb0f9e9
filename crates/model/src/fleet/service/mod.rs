//! The replicated state of a service, and changes to its policy.

mod stored;
mod survival;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use self::stored::StoredService;
pub(super) use self::{stored::stored_as, survival::Merge};
use crate::{
    HostId, Policy, Release, Revision, RolloutId,
    fleet::{
        Adoption, DataHost, EventKind, HostService, MigrationState, Operator, Refusal, Reply,
        Rollout, RolloutKind, RolloutPhase, Secrets, Trail, context::ServiceContext,
        database::state::DatabaseState, jobs::state::Jobs, presence::Presence, releases::Releases,
        rollout::state::Rollouts, upgrade_lock::state::Overlaps,
    },
    policy::MigratePer,
};

/// The number of rollouts to retain for `history`. Restarts take the places that deployments leave.
pub const ROLLOUTS_KEPT: usize = 50;
/// The number of restarts and changes of secrets to retain even if deployments take all places.
pub const RESTARTS_KEPT: usize = 10;
/// The number of completed releases to retain independently of the history.
pub const COMPLETED_KEPT: usize = 10;

/// The replicated state of one service. Each part has private fields, which only its own module
/// writes.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(from = "StoredService", into = "StoredService")]
pub struct Service {
    /// The revision of the last change to this service.
    pub changed: Revision,
    pub policy: Policy,
    pub(super) rollouts: Rollouts,
    pub(super) releases: Releases,
    pub(super) database: DatabaseState,
    pub(super) jobs: Jobs,
    pub secrets: Secrets,
    pub(super) presence: Presence,
    pub(super) overlaps: Overlaps,
    pub(super) trail: Trail,
    pub(super) data_host: Option<DataHost>,
    pub(super) data_receipt: Option<super::DataReceipt>,
    /// Set from the service's adoption until its first rollout.
    pub adoption: Option<Arc<Adoption>>,
    /// For `@system`: the fleet level that an operator has allowed, even though the systems that
    /// hosts would roll back to contain agents that are too old for it.
    pub allowed_level: u32,
}

impl Service {
    /// The rollout in progress.
    #[must_use]
    pub fn active(&self) -> Option<&Rollout> {
        self.rollouts().get(&self.active_id()?).map(|rollout| &**rollout)
    }

    /// The rollout that is waiting or staging behind the active one.
    #[must_use]
    pub fn next(&self) -> Option<&Rollout> {
        self.rollouts().get(&self.next_id()?).map(|rollout| &**rollout)
    }

    /// The release that new hosts get (P7), and that a failed rollout rolls back to.
    #[must_use]
    pub fn last_completed(&self) -> Option<&Release> {
        self.completed().last()
    }

    /// Whether the service has neither a policy of its own nor a release.
    #[must_use]
    pub fn accepts_first_policy(&self) -> bool {
        let has_adopted_policy = self.adoption.as_ref().is_some_and(|it| !it.checkpoint.is_partial);
        self.policy == Policy::default() && self.rollouts().is_empty() && !has_adopted_policy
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
                && !self.quarantine().contains_key(&release.id)
            {
                wanted.push(release);
            }
        }
        let contract = self.contract().map(|contract| &contract.release);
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
        self.migrations().get(&release.id).map_or(self.policy.migrate, |migrations| migrations.per)
    }

    /// The state of the migration of `release` that applies to `host`.
    #[must_use]
    pub fn migration(&self, release: &Release, host: &HostId) -> MigrationState {
        if !release.migrates {
            return MigrationState::NotNeeded;
        }
        self.migrations()
            .get(&release.id)
            .map_or(MigrationState::Never, |migrations| migrations.state_for(host).clone())
    }

    /// The rollout to use when a caller names none: the active one, or else the latest. If that
    /// undoes another rollout, returns the original, whose outcome covers both (P12).
    #[must_use]
    pub fn default_rollout(&self) -> Option<RolloutId> {
        // A queued push is older than the rollback that it waits for, but ends later.
        let last = self.rollouts().values().rfind(|rollout| !rollout.is_undo());
        let completed = last
            .filter(|it| it.outcome() == Some(&crate::fleet::Outcome::Completed))
            .map(|it| it.id);
        let id = self
            .active_id()
            .or(completed)
            .or_else(|| self.rollouts().keys().next_back().copied())?;
        let cause = match self.rollouts().get(&id)?.kind {
            RolloutKind::RollbackOf { rollout, .. } => Some(rollout),
            RolloutKind::Push | RolloutKind::Rollback | RolloutKind::Restart => None,
        };
        Some(cause.filter(|cause| self.rollouts().contains_key(cause)).unwrap_or(id))
    }
}

impl ServiceContext<'_> {
    pub(super) fn set_policy(&mut self, policy: &Policy, by: &Operator) -> Result<Reply, Refusal> {
        if self.service.policy != *policy {
            self.adopt_policy(policy)?;
            self.disarm_changed(policy);
            self.service.policy = policy.clone();
            self.service.overlaps.apply_policy(policy);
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
