//! Starts a rolling restart of the last completed release.

use crate::fleet::{Operator, Refusal, Rejection, Reply, RolloutKind, context::ServiceContext};

impl ServiceContext<'_> {
    pub(in crate::fleet) fn restart(&mut self, by: &Operator) -> Result<Reply, Refusal> {
        self.check_idle()?;
        let release = self.service.last_completed().cloned();
        let release = release.ok_or(Rejection::NothingCompleted)?;
        self.check_floor(&release)?;
        Ok(Reply::Accepted(self.enqueue(release, RolloutKind::Restart, by)))
    }
}
