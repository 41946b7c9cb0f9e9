//! P6: quarantines releases, after a failure or on request, and lifts quarantines.
//!
//! The last completed release is never quarantined, because new hosts and failed changes depend on it.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::progress::Impact;
use crate::{
    HostId, ReleaseId, RolloutId,
    fleet::{
        EventKind, MigrationState, Operator, Outcome, Refusal, Reply, RolloutKind, context::ServiceContext,
    },
};

/// The record of a quarantined release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quarantine {
    /// The rollout in which the release failed.
    pub rollout: Option<RolloutId>,
    pub reason: String,
}

fn reason(by: &Operator) -> String {
    let separator = if by.reason.is_empty() { "" } else { ": " };
    format!("marked as bad by {}{separator}{}", by.attribution(), by.reason)
}

impl ServiceContext<'_> {
    pub(in crate::fleet) fn quarantine(
        &mut self,
        release: &ReleaseId,
        rollout: Option<RolloutId>,
        reason: &str,
    ) {
        if self.service.quarantine.contains_key(release) {
            return;
        }
        self.service.quarantine.insert(release.clone(), Quarantine { rollout, reason: reason.to_owned() });
        self.emit(
            rollout,
            None,
            EventKind::Quarantined { release: release.clone(), reason: reason.to_owned() },
        );
        let waits =
            self.service.next().filter(|next| next.target.as_ref().is_some_and(|it| it.id == *release));
        if let Some(next) = waits.map(|next| next.id) {
            self.finish(next, &Outcome::Failed);
        }
    }

    /// Whether this is the last completed release, which a host failure never quarantines.
    pub(in crate::fleet) fn is_last_completed(&self, release: &ReleaseId) -> bool {
        self.service.last_completed().is_some_and(|good| good.id == *release)
    }

    /// Lifts a quarantine, and allows the release's failed migrations to run again.
    pub(in crate::fleet) fn lift_quarantine(
        &mut self,
        release: &ReleaseId,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        if self.service.quarantine.remove(release).is_none() {
            return Err(Refusal::NotNow(format!("{release} is not quarantined")));
        }
        if let Some(known) = self.service.migrations.get_mut(release).map(Arc::make_mut) {
            let states = std::iter::once(&mut known.fleet).chain(known.hosts.values_mut());
            for state in states.filter(|state| matches!(state, MigrationState::Failed { .. })) {
                *state = MigrationState::Never;
            }
        }
        let hosts: Vec<HostId> = self.members().map(|(host, _)| host.clone()).collect();
        for host in hosts {
            let here = self.host_mut(&host)?;
            here.failed.take_if(|(failed, _)| failed == release);
        }
        self.emit(None, None, EventKind::QuarantineReleased { release: release.clone(), by: by.clone() });
        Ok(Reply::Done)
    }

    pub(in crate::fleet) fn add_quarantine(
        &mut self,
        release: &ReleaseId,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        if self.service.quarantine.contains_key(release) {
            return Ok(Reply::Done);
        }
        let active =
            self.service.active().filter(|it| it.target.as_ref().is_some_and(|target| target.id == *release));
        if let Some(active) = active.filter(|it| it.kind != RolloutKind::Push) {
            return Err(Refusal::Busy { rollout: active.id, phase: format!("deploying {release}") });
        }
        if active.is_some() || self.is_last_completed(release) {
            return Err(Refusal::NotNow(format!(
                "{release} is the current release or is being rolled out; use `deployinator rollback --quarantine --service {} --reason WHY`",
                self.name
            )));
        }
        self.emit(None, None, EventKind::Asked { what: format!("quarantine {release}"), by: by.clone() });
        self.quarantine(release, None, &reason(by));
        self.prune_staged();
        Ok(Reply::Done)
    }

    /// Rolls back, and quarantines the rolled-back release. On a refusal, the caller must undo any partial changes.
    pub(in crate::fleet) fn roll_back_and_quarantine(&mut self, by: &Operator) -> Result<Reply, Refusal> {
        let in_progress = self
            .service
            .active
            .and(self.service.default_rollout())
            .and_then(|id| self.service.rollouts.get(&id))
            .cloned();
        let is_returning = self.service.active().is_none_or(|active| active.kind == RolloutKind::Rollback);
        // A gated push can wait for days without reaching a host, so the caller may mean the serving release instead.
        let is_waiting = in_progress.as_ref().is_some_and(|rollout| {
            let view = self.view();
            view.whole_push(rollout).any(|member| view.is_gated(member))
                && view.whole_push(rollout).all(|member| view.progress(member).impact != Impact::HostsChanged)
                && self.members().all(|(_, here)| here.current != rollout.target)
        });
        let reply = self.request_rollback(by)?;
        if let Some(rollout) = in_progress.filter(|_| !is_returning) {
            let Some(target) = rollout
                .target
                .as_ref()
                .filter(|target| !self.is_last_completed(&target.id) && !self.service.is_exempt(&rollout))
            else {
                return Err(Refusal::NotNow(format!(
                    "{} deploys no new release; abort it, and then roll back",
                    rollout.id
                )));
            };
            if is_waiting {
                return Err(Refusal::NotNow(format!(
                    "{} has not deployed {} to any host; abort it, and then roll back or quarantine the bad release",
                    rollout.id, target.id
                )));
            }
            self.quarantine(&target.id, Some(rollout.id), &reason(by));
        } else if let Some(id) = self.service.active {
            self.rollout_mut(id)?.quarantines = Some(reason(by));
            self.touch();
        }
        Ok(reply)
    }

    /// Quarantines the previous release if the rollout asked for that. Called on completion, when hosts no longer need
    /// that release.
    pub(super) fn quarantine_predecessor(&mut self, id: RolloutId) {
        let rollout = self.service.rollouts.get(&id);
        if let Some((reason, before)) = rollout.and_then(|it| it.quarantines.clone().zip(it.before.clone())) {
            self.quarantine(&before.id, Some(id), &reason);
        }
    }
}
