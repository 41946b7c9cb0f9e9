//! Aborts the active rollout, with or without a rollback.

use crate::{
    RolloutId,
    fleet::{EventKind, Operator, Outcome, Refusal, Reply, RolloutKind, context::ServiceContext},
};

impl ServiceContext<'_> {
    pub(in crate::fleet) fn abort(&mut self, leave: bool, by: &Operator) -> Result<Reply, Refusal> {
        let id = self.active_id()?;
        let rollout = self.rollout(id)?;
        if rollout.is_rollback() {
            return Err(Refusal::Busy { rollout: id, phase: "a roll back, which cannot be aborted".into() });
        }
        self.for_joint(id, |context| {
            if leave { context.check_may_leave(id) } else { context.check_may_roll_back(id) }
        })?;
        self.for_joint(id, |context| context.abort_one(id, leave, by)).map(|()| Reply::Done)
    }

    fn abort_one(&mut self, id: RolloutId, leave: bool, by: &Operator) -> Result<(), Refusal> {
        let restarts = self.rollout(id)?.kind == RolloutKind::Restart;
        let touched = self.has_touched(id) && self.rollout(id)?.reboot.is_none();
        self.emit(Some(id), None, EventKind::Asked { what: "abort".into(), by: by.clone() });
        if touched && !leave {
            self.roll_back(id, true, by);
        } else {
            // A restart leaves every host on the release that it had.
            self.service.mixed |= touched && !restarts;
            self.finish(id, &Outcome::Aborted);
        }
        Ok(())
    }
}
