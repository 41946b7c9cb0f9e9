//! Aborts the active rollout, with or without a rollback.

use super::admission::Claim;
use crate::{
    RolloutId,
    fleet::{
        EventKind, Operator, Outcome, Refusal, Rejection, Reply, RolloutKind,
        context::ServiceContext, since,
    },
};

impl ServiceContext<'_> {
    pub(in crate::fleet) fn abort(&mut self, leave: bool, by: &Operator) -> Result<Reply, Refusal> {
        let id = self.active_id()?;
        self.for_joint(id, |context| {
            context.check_not_stopped()?;
            if context.service.next_id() == Some(id) {
                return Ok(());
            }
            if leave { context.check_may_leave(id) } else { context.check_may_roll_back(id) }
        })?;
        self.for_joint(id, |context| context.abort_one(id, leave, by)).map(|()| Reply::Done)
    }

    /// Checks that `abort --leave` may end this rollout. If a migration has run without raising the
    /// schema floor, only the open rollout prevents new hosts from starting the old release.
    fn check_may_leave(&self, id: RolloutId) -> Result<(), Refusal> {
        let rollout = self.rollout(id)?;
        // No new host starts a release whose migration a restore has undone.
        let is_undone = self.level >= since::UNDONE_ROLLBACKS
            && rollout.before.as_ref().is_some_and(|it| self.service.is_migration_undone(it));
        let has_revert_path =
            (rollout.is_protected() && !is_undone) || self.check_may_roll_back(id).is_ok();
        if rollout.downtime.irreversible
            && rollout.before.is_some()
            && has_revert_path
            && !rollout.is_undo()
        {
            return Err(Rejection::LeaveAfterMigration.into());
        }
        self.check_claim(rollout, Claim::Abort)
    }

    /// Whether an operator may roll this rollout back.
    fn check_may_roll_back(&self, id: RolloutId) -> Result<(), Refusal> {
        self.check_claim(self.rollout(id)?, Claim::Abort)?;
        let Some(before) = self.rollout(id)?.before.as_ref().filter(|_| self.needs_rollback(id))
        else {
            return Ok(());
        };
        self.check_floor(before)?;
        self.check_settled(before)?;
        if self.service.is_migration_undone(before) {
            return Err(Rejection::MigrationUndone {
                release: before.id.clone(),
                service: self.name.clone(),
            }
            .into());
        }
        // Undoing a rollback would deploy the bad release again.
        if self.rollout(id)?.is_protected() {
            return Err(Rejection::RollingBack { rollout: id }.into());
        }
        Ok(())
    }

    /// Ends the open rollouts so that the service can stop, or refuses.
    pub(in crate::fleet) fn abort_for_stop(&mut self) -> Result<(), Refusal> {
        let Some(active) = self.service.active() else { return Ok(()) };
        let ended = match self.check_claim(active, Claim::Stop) {
            Ok(()) => self.service.active_id(),
            // The rollout stays open until the restore is recorded, because it keeps the old
            // release from starting.
            Err(_) if self.view().may_need_restore() => None,
            Err(refusal) => return Err(refusal),
        };
        for id in [self.service.next_id(), ended].into_iter().flatten() {
            self.finish(id, &Outcome::Aborted);
        }
        Ok(())
    }

    fn abort_one(&mut self, id: RolloutId, leave: bool, by: &Operator) -> Result<(), Refusal> {
        let restarts = self.rollout(id)?.kind == RolloutKind::Restart;
        let touched = self.needs_rollback(id) && self.rollout(id)?.reboot.is_none();
        self.emit(
            Some(id),
            None,
            EventKind::OperatorAction { action: "abort".into(), by: by.clone() },
        );
        if self.service.next_id() == Some(id) {
            // The joint push is still queued for this service, so it has changed none of the
            // service's hosts.
            self.finish(id, &Outcome::Aborted);
        } else if touched && !leave {
            self.roll_back(id, true, by);
        } else {
            // A restart leaves every host on the release that it had.
            self.service.rollouts.mixed |= (touched && !restarts) || self.is_partly_rolled_back();
            self.finish(id, &Outcome::Aborted);
        }
        Ok(())
    }

    /// Whether an unfinished rollback has already moved some hosts. They must not be returned to
    /// the bad release.
    fn is_partly_rolled_back(&self) -> bool {
        let Some(bad) =
            self.service.last_completed().filter(|current| self.service.is_rejected(&current.id))
        else {
            return false;
        };
        let mut running =
            self.members().filter_map(|(_, host_service)| host_service.current.as_ref());
        running.any(|release| release.id != bad.id && self.service.is_behind(release))
    }
}
