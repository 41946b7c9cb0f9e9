//! P6: quarantines releases, after a failure or on request, and lifts quarantines.
//!
//! The last completed release is never quarantined, because new hosts and failed changes depend on
//! it.
//!
//! A release that fails on a host is quarantined, and no host gets the upgrade lock for it until an
//! operator lifts the quarantine. A failure outside the release does not quarantine it.
//!
//! Limits:
//! - A failure that a secret causes does quarantine the release if that secret was staged, was
//!   stored without a restart, or is a newer one that a plain rollback kept.
//! - A rollback's target is cleared if the release that it replaces fails on the same host.
//! - A full disk excuses only a rollback's target, because a push may have filled the disk itself.

use serde::{Deserialize, Serialize};

use crate::{
    HostId, ReleaseId, RolloutId,
    fleet::{
        Ambiguity, EventKind, Operator, Outcome, Refusal, Rejection, Reply, RolloutKind,
        UpgradeLock, context::ServiceContext, rollout::progress::Impact, since,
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
        if self.service.quarantine().contains_key(release) {
            return;
        }
        self.service
            .releases
            .quarantine
            .insert(release.clone(), Quarantine { rollout, reason: reason.to_owned() });
        self.emit(
            rollout,
            None,
            EventKind::Quarantined { release: release.clone(), reason: reason.to_owned() },
        );
        let queued = self
            .service
            .next()
            .filter(|next| next.target.as_ref().is_some_and(|it| it.id == *release));
        if let Some(next) = queued.map(|next| next.id) {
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
        if self.service.releases.quarantine.remove(release).is_none() {
            return Err(Rejection::NotQuarantined { release: release.clone() }.into());
        }
        self.service.database.allow_retry(release);
        let hosts: Vec<HostId> = self.members().map(|(host, _)| host.clone()).collect();
        for host in hosts {
            let host_service = self.host_mut(&host)?;
            host_service.failed.take_if(|(failed, _)| failed == release);
        }
        self.emit(
            None,
            None,
            EventKind::QuarantineReleased { release: release.clone(), by: by.clone() },
        );
        Ok(Reply::Done)
    }

    /// Lifts the quarantine of a failed rollback's target, if the release that the host reverted to
    /// fails there too. The cause is then probably in neither release, but in something like a
    /// database that is down.
    pub(in crate::fleet) fn unquarantine_rollback_target(
        &mut self,
        id: RolloutId,
        host: &HostId,
    ) -> Result<(), Refusal> {
        let host_service = self.host(host)?;
        let Some(UpgradeLock { to: Some(to), from: Some(from), .. }) = &host_service.change else {
            return Ok(());
        };
        let service = &*self.service;
        let is_rollback =
            service.rollouts().get(&id).is_some_and(|it| it.kind == RolloutKind::Rollback);
        let both_failed = host_service.failed.as_ref().is_some_and(|(failed, _)| *failed == to.id)
            && !service.quarantine().contains_key(&from.id)
            && service.fits(from);
        let is_blamed = service.quarantine().get(&to.id).is_some_and(|it| it.rollout == Some(id));
        if self.level >= since::CLEARED_ROLLBACK_TARGETS && is_rollback && both_failed && is_blamed
        {
            let by = Operator {
                reason: format!("{} fails on {host} too", from.id),
                ..Operator::default()
            };
            self.lift_quarantine(&to.id.clone(), &by)?;
        }
        Ok(())
    }

    pub(in crate::fleet) fn add_quarantine(
        &mut self,
        release: &ReleaseId,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        if self.service.quarantine().contains_key(release) {
            return Ok(Reply::Done);
        }
        let active = self
            .service
            .active()
            .filter(|it| it.target.as_ref().is_some_and(|target| target.id == *release));
        if let Some(active) = active.filter(|it| it.kind != RolloutKind::Push) {
            return Err(Refusal::Busy {
                rollout: active.id,
                phase: format!("deploying {release}"),
            });
        }
        if active.is_some() || self.is_last_completed(release) {
            return Err(Rejection::ReleaseInUse {
                release: release.clone(),
                service: self.name.clone(),
            }
            .into());
        }
        self.emit(
            None,
            None,
            EventKind::OperatorAction { action: format!("quarantine {release}"), by: by.clone() },
        );
        self.quarantine(release, None, &reason(by));
        self.prune_staged();
        Ok(Reply::Done)
    }

    /// Rolls back, and quarantines the rolled-back release. On a refusal, the caller must undo any
    /// partial changes.
    pub(in crate::fleet) fn roll_back_and_quarantine(
        &mut self,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        let in_progress = self
            .service
            .active_id()
            .and(self.service.default_rollout())
            .and_then(|id| self.service.rollouts().get(&id))
            .cloned();
        let leaves_completed =
            self.service.active().is_none_or(|active| active.kind == RolloutKind::Rollback);
        // A gated push can wait for days without reaching a host, so the caller may mean the
        // serving release instead.
        let is_waiting = in_progress.as_ref().is_some_and(|rollout| {
            let view = self.view();
            view.push_members(rollout).any(|member| view.is_gated(member))
                && view
                    .push_members(rollout)
                    .all(|member| view.progress(member).impact != Impact::HostsChanged)
                && self.members().all(|(_, host_service)| host_service.current != rollout.target)
        });
        let is_exempt = in_progress.as_ref().is_some_and(|rollout| self.service.is_exempt(rollout));
        let reply = self.request_rollback(by)?;
        if let Some(queued) = self.service.next().filter(|next| next.is_protected()) {
            return Err(Rejection::RollingBack { rollout: queued.id }.into());
        }
        if let Some(rollout) = in_progress.filter(|_| !leaves_completed) {
            let Some(target) = rollout
                .target
                .as_ref()
                .filter(|target| !self.is_last_completed(&target.id) && !is_exempt)
            else {
                return Err(Rejection::NoNewRelease { rollout: rollout.id }.into());
            };
            if is_waiting {
                return Err(Rejection::NotDeployed {
                    rollout: rollout.id,
                    release: target.id.clone(),
                }
                .into());
            }
            self.quarantine(&target.id, Some(rollout.id), &reason(by));
        } else if let Some(id) = self.service.active_id() {
            let target = self.rollout(id)?.target.as_ref();
            if self.level >= since::REVERTS
                && target.is_some_and(|target| self.is_last_completed(&target.id))
            {
                return Err(Rejection::AmbiguousQuarantine(Ambiguity::NothingLeft).into());
            }
            self.rollout_mut(id)?.quarantines = Some(reason(by));
            self.touch();
        }
        Ok(reply)
    }

    /// Quarantines the previous release if the rollout asked for that. Called on completion, when
    /// hosts no longer need that release.
    pub(in crate::fleet) fn quarantine_predecessor(&mut self, id: RolloutId) {
        let Some(rollout) = self.service.rollouts().get(&id) else { return };
        let (own_reason, Some(before)) = (rollout.quarantines.clone(), rollout.before.clone())
        else {
            return;
        };
        // Apply the queued rollout's pending quarantine now too. It refers to the same release, but
        // that rollout's `before` is about to change.
        let next = self
            .service
            .next_id()
            .filter(|_| self.level >= since::REVERTS && !self.is_last_completed(&before.id));
        let queued = next.and_then(|next| self.rollout_mut(next).ok()?.quarantines.take());
        if let Some(reason) = own_reason.or(queued) {
            self.quarantine(&before.id, Some(id), &reason);
        }
    }

    /// Quarantines the rolled-back release. The last completed release is quarantined only when the
    /// rollback completes.
    pub(in crate::fleet) fn quarantine_rolled_back(
        &mut self,
        release: &ReleaseId,
        rollback: &Reply,
        by: &Operator,
    ) -> Result<(), Refusal> {
        match rollback {
            Reply::Accepted(id) | Reply::Joined(id) if self.is_last_completed(release) => {
                self.rollout_mut(*id)?.quarantines = Some(reason(by));
                self.touch();
                if let Some(retry) =
                    self.rollout_with(release).filter(|id| self.service.next_id() == Some(*id))
                {
                    self.finish(retry, &Outcome::Failed);
                }
                Ok(())
            }
            _ => self.add_quarantine(release, by).map(drop),
        }
    }

    pub(in crate::fleet) fn inherit_quarantine(&mut self, old: RolloutId, new: RolloutId) {
        let pending = self.rollout(old).ok().and_then(|old| old.quarantines.clone());
        let targets_current = self
            .rollout(new)
            .ok()
            .and_then(|new| new.target.as_ref())
            .is_some_and(|to| self.is_last_completed(&to.id));
        if let Some(new) =
            self.rollout_mut(new).ok().filter(|new| new.quarantines.is_none() && !targets_current)
        {
            new.quarantines = pending;
        }
    }

    /// Refuses a release that is quarantined, or that will be when a rollback completes.
    pub(in crate::fleet) fn check_not_quarantined(
        &self,
        release: &ReleaseId,
    ) -> Result<(), Refusal> {
        let mut open = [self.service.active(), self.service.next()].into_iter().flatten();
        let pending = open
            .find_map(|rollout| rollout.quarantines.as_ref())
            .filter(|_| self.level >= since::REVERTS && self.is_last_completed(release));
        match self
            .service
            .quarantine()
            .get(release)
            .map(|quarantine| &quarantine.reason)
            .or(pending)
        {
            Some(reason) => {
                Err(Refusal::Quarantined { release: release.clone(), reason: reason.clone() })
            }
            None => Ok(()),
        }
    }
}
