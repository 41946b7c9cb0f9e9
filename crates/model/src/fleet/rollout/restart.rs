//! Starts a rolling restart of the last completed release.

use crate::fleet::{
    LEVEL_4, Operator, Refusal, Rejection, Reply, Rollout, RolloutKind, View, context::ServiceContext,
};

impl View<'_> {
    fn is_stuck_restart(&self, active: &Rollout) -> bool {
        LEVEL_4 <= self.level
            && active.kind == RolloutKind::Restart
            && active.paused.is_none()
            && self.service.next.is_none()
            && self.has_stuck_host(active)
    }

    /// Whether `restart` would be accepted, and would keep the service on its intended release.
    pub(crate) fn may_restart(&self) -> bool {
        let service = self.service;
        let is_good = |it: &crate::Release| {
            service.allows(it) && !service.is_migration_undone(it) && !service.is_rejected(&it.id)
        };
        LEVEL_4 <= self.level
            && !self.name.is_system()
            && !service.mixed
            && service.stopped.is_none()
            && service.last_completed().is_some_and(is_good)
            && service.active().is_none_or(|active| self.is_stuck_restart(active))
    }
}

impl ServiceContext<'_> {
    pub(in crate::fleet) fn restart(&mut self, by: &Operator) -> Result<Reply, Refusal> {
        // A restart would wait forever for its own stuck host, so another one replaces it.
        let stalled = self
            .service
            .active()
            .filter(|active| self.view().is_stuck_restart(active))
            .map(|active| active.id);
        if stalled.is_none() {
            self.check_idle()?;
        }
        let release = self.service.last_completed().cloned();
        let release = release.ok_or(Rejection::NothingCompleted)?;
        self.check_floor(&release)?;
        self.service.check_not_ahead(&release)?;
        let id = self.enqueue(release, RolloutKind::Restart, by);
        if let Some(stalled) = stalled {
            self.supersede(stalled, id);
        }
        Ok(Reply::Accepted(id))
    }
}
