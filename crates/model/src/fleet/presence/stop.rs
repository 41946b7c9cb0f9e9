//! Stops and starts a whole service for an operator.

use crate::{
    HostId, Release,
    fleet::{EventKind, Operator, Refusal, Reply, Service, context::ServiceContext, since},
};

impl Service {
    /// Whether the service is stopped on a restored database that no earlier release fits, so that
    /// a push must end the stop.
    pub(in crate::fleet) fn needs_push_after_restore(&self) -> bool {
        self.stopped().is_some()
            && self.last_completed().is_some_and(|it| self.is_ahead(it))
            && self.rollback_target().is_none_or(|it| !self.allows(it))
    }
}

impl ServiceContext<'_> {
    /// Marks the service as stopped. The planner then stops every host regardless of the budget, as
    /// an exception to P1.
    pub(in crate::fleet) fn stop(&mut self, by: &Operator) -> Result<Reply, Refusal> {
        self.abort_for_stop()?;
        if self.service.stopped().is_none() {
            self.service.presence.stopped = Some(by.clone());
            self.emit(
                None,
                None,
                EventKind::OperatorAction { action: "stop".into(), by: by.clone() },
            );
            let hosts: Vec<HostId> = self.members().map(|(host, _)| host.clone()).collect();
            hosts.iter().for_each(|host| self.revoke(host));
        }
        Ok(Reply::Done)
    }

    /// Handles `Request::Start`. Starts the last completed release, even if that migrates a
    /// restored database again.
    pub(in crate::fleet) fn request_start(&mut self, by: &Operator) -> Result<Reply, Refusal> {
        self.check_not_removed()?;
        let service = &*self.service;
        let ahead = service.last_completed().filter(|it| service.is_ahead(it));
        if let Some(completed) =
            ahead.filter(|_| service.stopped().is_some() && service.active_id().is_none()).cloned()
        {
            self.accept_unmigrated(&completed)?;
            self.service.database.allow_ahead(&completed.id);
        }
        self.start(by);
        Ok(Reply::Done)
    }

    /// Starts a stopped service, except on drained hosts.
    pub(in crate::fleet) fn start(&mut self, by: &Operator) {
        self.service.database.end_stop();
        if self.service.presence.stopped.take().is_some() {
            self.emit(
                None,
                None,
                EventKind::OperatorAction { action: "start".into(), by: by.clone() },
            );
            self.start_hosts();
        }
    }

    pub(in crate::fleet) fn start_hosts(&mut self) {
        let hosts = self.members().filter(|(_, host_service)| host_service.parked.is_none());
        for host in hosts.map(|(host, _)| host.clone()).collect::<Vec<_>>() {
            let _ = self.return_to_service(&host);
        }
        self.revoke_over_budget();
    }

    /// Refuses a rollback or push to a stopped service, unless the request returns to an earlier
    /// release after `schema set`. In that case the service is started here, because a separate
    /// `start` would migrate the restored database again.
    pub(in crate::fleet) fn start_if_restored(
        &mut self,
        release: Option<&Release>,
        by: &Operator,
    ) -> Result<(), Refusal> {
        let undone =
            self.service.last_completed().filter(|it| self.service.is_migration_undone(it));
        let is_rollback_target = |it: &Release| {
            let is_restored = match self.level {
                since::DATABASE_HISTORY.. => {
                    !self.service.is_ahead(it) && !self.is_last_completed(&it.id)
                }
                _ => it.generation() <= self.service.database().floor.generation || it.migrates,
            };
            self.service.release(&it.id).is_some() && !self.service.will_migrate(it) && is_restored
        };
        if (undone.is_some() || self.service.is_restored())
            && self.service.active_id().is_none()
            && (self.service.needs_push_after_restore() || release.is_none_or(is_rollback_target))
        {
            self.start(by);
        }
        self.check_not_stopped()
    }

    pub(in crate::fleet) fn check_not_stopped(&self) -> Result<(), Refusal> {
        self.check_not_removed()?;
        let Some(Operator { name, reason, .. }) = self.service.stopped() else { return Ok(()) };
        Err(Refusal::Stopped {
            service: self.name.clone(),
            by: name.clone(),
            reason: reason.clone(),
        })
    }
}
