//! Quarantines a release that a person has found bad.
//!
//! The last completed release is never quarantined, because new hosts and failed changes depend on it.

use super::{EventKind, Operator, Refusal, Reply, Rollout, RolloutKind, context::ServiceContext};
use crate::{ReleaseId, RolloutId};

fn reason(by: &Operator) -> String {
    let separator = if by.reason.is_empty() { "" } else { ": " };
    format!("marked as bad by {}{separator}{}", by.attribution(), by.reason)
}

impl ServiceContext<'_> {
    pub(super) fn add_quarantine(&mut self, release: &ReleaseId, by: &Operator) -> Result<Reply, Refusal> {
        if self.service.quarantine.contains_key(release) {
            return Ok(Reply::Done);
        }
        let active =
            self.service.active().filter(|it| it.target.as_ref().is_some_and(|target| target.id == *release));
        if let Some(active) = active.filter(|it| it.kind != RolloutKind::Push) {
            return Err(Refusal::Busy { rollout: active.id, phase: format!("deploying {release}") });
        }
        if active.is_some() || self.is_good(release) {
            return Err(Refusal::NotNow(format!(
                "{release} is the current release or is being rolled out; use `deployinator rollback --quarantine --service {} --reason WHY`",
                self.name
            )));
        }
        self.note(None, None, EventKind::Asked { what: format!("quarantine {release}"), by: by.clone() });
        self.quarantine(release, None, &reason(by));
        self.forget_staged();
        Ok(Reply::Done)
    }

    /// Rolls back, and quarantines the release that the hosts leave. The caller undoes it all after a refusal.
    pub(super) fn go_back_and_quarantine(&mut self, by: &Operator) -> Result<Reply, Refusal> {
        let under_way = self
            .service
            .active
            .and(self.service.meant())
            .and_then(|id| self.service.rollouts.get(&id))
            .cloned();
        let is_returning = self.service.active().is_none_or(|active| active.kind == RolloutKind::Rollback);
        let is_waiting = under_way.as_ref().is_some_and(|it| self.is_gated_and_untried(it));
        let reply = self.go_back(by)?;
        if let Some(rollout) = under_way.filter(|_| !is_returning) {
            let Some(target) = rollout
                .target
                .as_ref()
                .filter(|target| !self.is_good(&target.id) && !self.service.is_exempt(&rollout))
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

    /// Such a push can wait for days, so the caller may well mean the release that serves.
    fn is_gated_and_untried(&self, rollout: &Rollout) -> bool {
        let view = self.view();
        let members = || view.joint_members(rollout).chain([rollout]);
        members().any(|it| view.is_gated(it))
            && members().all(|it| it.waves == 0 && !it.downtime.stopped)
            && self.members().all(|(_, here)| here.current != rollout.target)
    }

    /// Called when a rollout has completed, so that its predecessor is no longer needed.
    pub(super) fn quarantine_predecessor(&mut self, id: RolloutId) {
        let rollout = self.service.rollouts.get(&id);
        if let Some((reason, before)) = rollout.and_then(|it| it.quarantines.clone().zip(it.before.clone())) {
            self.quarantine(&before.id, Some(id), &reason);
        }
    }
}
