//! Starts a rolling restart of the last completed release.

use crate::{
    Fence, RolloutId,
    fleet::{
        Operator, Refusal, Rejection, Reply, Rollout, RolloutKind, View, context::ServiceContext,
        since,
    },
};

impl View<'_> {
    pub(in crate::fleet) fn is_stuck_restart(&self, active: &Rollout) -> bool {
        self.level >= since::STUCK_TAKEOVER
            && active.kind == RolloutKind::Restart
            && active.paused.is_none()
            && self.service.next_id().is_none()
            && self.has_stuck_host(active)
    }

    /// Whether `restart` would be accepted, and would keep the service on its intended release.
    pub(crate) fn may_restart(&self) -> bool {
        let service = self.service;
        let is_good = |it: &crate::Release| {
            service.fits(it) && !service.is_migration_undone(it) && !service.is_rejected(&it.id)
        };
        self.level >= since::STUCK_TAKEOVER
            && !self.name.is_system()
            && !service.is_mixed()
            && service.stopped().is_none()
            && service.last_completed().is_some_and(is_good)
            && service.active().is_none_or(|active| self.is_stuck_restart(active))
    }
}

impl ServiceContext<'_> {
    pub(in crate::fleet) fn restart(&mut self, by: &Operator) -> Result<Reply, Refusal> {
        if self.service.awaits_choice() {
            let text = "hosts run different releases, and a restart would change some: push the release that all should run";
            return Err(Refusal::NotNow(text.into()));
        }
        // An active restart would wait forever for its own stuck host, so a new restart may replace
        // it.
        let stalled = self
            .service
            .active()
            .filter(|active| self.view().is_stuck_restart(active))
            .map(|active| active.id);
        if stalled.is_none() {
            self.check_idle()?;
        }
        self.begin_restart(stalled, by, self.service.secrets.current()).map(Reply::Accepted)
    }

    pub(in crate::fleet) fn begin_restart(
        &mut self,
        replaced: Option<RolloutId>,
        by: &Operator,
        secrets: Option<Fence>,
    ) -> Result<RolloutId, Refusal> {
        let release = self.service.last_completed().cloned();
        let release = release.ok_or(Rejection::NothingCompleted)?;
        self.check_floor(&release)?;
        self.service.check_fits(&release)?;
        let id = self.enqueue(release.clone(), RolloutKind::Restart, by);
        self.rollout_mut(id)?.target = Some(release.with_secrets(secrets));
        if let Some(replaced) = replaced {
            self.supersede(replaced, id);
        }
        Ok(id)
    }
}
