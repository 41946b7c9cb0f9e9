//! Takes hosts out of service for an operator, and brings them back.

use std::collections::BTreeSet;

use crate::{
    HostId, Release, ServiceName,
    fleet::{
        Availability, EventKind, Fleet, HostService, Operator, PartState, PhaseKind, Purpose,
        Refusal, Reply, Service,
        context::{EventWriter, ServiceContext},
        since,
    },
};

impl HostService {
    /// Whether an operator has drained the host or stopped the service.
    #[must_use]
    pub fn is_drained_or_stopped(&self, service: &Service) -> bool {
        self.parked.is_some() || service.stopped().is_some()
    }

    /// Whether the host needs a slot before it can start draining.
    pub(crate) fn awaits_drain(&self, service: &Service) -> bool {
        let has_slot = self.change.as_ref().is_some_and(|change| change.purpose == Purpose::Park);
        self.parked.is_some() && service.stopped().is_none() && !has_slot
    }

    /// P14: a parked host that has lost its slot restarts its release without a grant, so it must
    /// be told if that release is ruled out. The host may also have missed a downtime, of which
    /// nothing is left but the release that it completed.
    pub(in crate::fleet) fn must_not_restart(&self, service: &Service) -> bool {
        let Some(release) = &self.current else { return false };
        if self.change.is_some() || self.availability == Availability::In {
            return false;
        }
        let target = service.active().and_then(|active| active.target.as_ref());
        // A host gets no grant for a release that has failed on it, so it keeps its own.
        let can_take = |it: &Release| self.failed.as_ref().is_none_or(|(id, _)| *id != it.id);
        let is_replaced =
            service.last_completed().is_some_and(|it| it.id != release.id && can_take(it))
                && target.is_none_or(|it| it.id != release.id)
                && !service.is_mixed();
        is_replaced || !service.fits(release) || service.keeps_down(release)
    }

    /// Whether this host needs a grant to stop the service. That includes a stuck host, which keeps
    /// trying to run a release.
    pub(crate) fn awaits_stop(&self) -> bool {
        let may_run = self.current.is_some() || self.leftover.is_some();
        self.change.as_ref().map_or(may_run, |change| change.phase == PhaseKind::Stuck)
    }
}

impl Fleet {
    /// The services of a host that wait for a slot to drain.
    pub(crate) fn awaiting_drain(&self, host: &HostId) -> Vec<&ServiceName> {
        let services = self.hosts.get(host).into_iter().flat_map(|record| &record.services);
        let awaits = |name, host_service: &HostService| {
            self.services.get(name).is_some_and(|it| host_service.awaits_drain(it))
        };
        services
            .filter(|(name, host_service)| awaits(*name, host_service))
            .map(|(name, _)| name)
            .collect()
    }

    pub(in crate::fleet) fn drain_host(
        &mut self,
        host: &HostId,
        services: &BTreeSet<ServiceName>,
        by: &Operator,
        writer: &mut EventWriter,
    ) -> Result<Reply, Refusal> {
        for name in services {
            self.context(name, writer)?.host(host)?;
        }
        for name in services.iter().filter(|name| !name.is_system()) {
            self.context(name, writer)?.drain(host, by)?;
        }
        Ok(Reply::Done)
    }

    /// Grants the host a drain slot in all of its waiting services, or in none. Otherwise two hosts
    /// could each hold one service's slot, and wait forever for the other's.
    pub(in crate::fleet) fn park_host(
        &mut self,
        host: &HostId,
        writer: &mut EventWriter,
    ) -> Result<Reply, Refusal> {
        let services: Vec<ServiceName> = self.awaiting_drain(host).into_iter().cloned().collect();
        for name in &services {
            self.context(name, writer)?.check_park(host)?;
        }
        for name in &services {
            self.context(name, writer)?.park(host)?;
        }
        Ok(Reply::Done)
    }
}

impl ServiceContext<'_> {
    pub(in crate::fleet) fn drain(
        &mut self,
        host: &HostId,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        if self.yields_to_operator(host, by) {
            return Ok(Reply::Done);
        }

        self.host_mut(host)?.parked = Some(by.clone());
        self.revoke(host);
        // A change in progress finishes first. A pending host is dropped.
        for id in [self.service.active_id(), self.service.next_id()].into_iter().flatten() {
            if self.part(id, host) == Some(PartState::Pending) {
                self.set_part(id, host, PartState::Dropped);
            }
        }
        self.emit(
            None,
            Some(host),
            EventKind::OperatorAction { action: "drain".into(), by: by.clone() },
        );
        Ok(Reply::Done)
    }

    pub(in crate::fleet) fn admit_host(
        &mut self,
        host: &HostId,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        if self.yields_to_operator(host, by) {
            return Ok(Reply::Done);
        }

        self.host_mut(host)?.parked = None;
        self.allow_another_start(host)?;
        if self.service.stopped().is_none() {
            self.drop_outdated_release(host)?;
            self.return_to_service(host)?;
        }
        self.emit(
            None,
            Some(host),
            EventKind::OperatorAction { action: "admit".into(), by: by.clone() },
        );
        Ok(Reply::Done)
    }

    /// A transfer's request can race with an operator's drain, which it must not replace or end.
    fn yields_to_operator(&self, host: &HostId, by: &Operator) -> bool {
        self.level >= since::DATA_HOSTS
            && by.name == Operator::DATA_TRANSFER
            && self.host(host).is_ok_and(|it| it.parked.is_some() && !it.is_transferring())
    }

    /// Keeps a drained host from restarting a release that the service has replaced, or is
    /// replacing. The host then gets the wanted release under a new slot.
    fn drop_outdated_release(&mut self, host: &HostId) -> Result<(), Refusal> {
        let service = &*self.service;
        let host_service = self.host(host)?;
        let Some(completed) = service
            .last_completed()
            .filter(|_| self.level >= since::OUTDATED_GRANTS && !service.is_mixed())
        else {
            return Ok(());
        };
        let wanted = service.active().map_or(Some(completed), |active| active.target.as_ref());
        let gets_release = host_service.excluded.is_none()
            && host_service.failed.as_ref().is_none_or(|(id, _)| *id != completed.id)
            && service.active().is_none_or(|active| !active.has_host(host));
        if gets_release
            && host_service.current_id() != wanted.map(|wanted| &wanted.id)
            && let Some(change) = self
                .host_mut(host)?
                .change
                .as_mut()
                .filter(|change| change.purpose == Purpose::Park)
        {
            change.to = None;
        }
        Ok(())
    }

    /// Whether `to` has old secrets, which may no longer work, and the host can get the current
    /// ones under a new slot.
    fn has_outdated_secrets(&self, host: &HostId, to: Option<&Release>) -> bool {
        let service = &*self.service;
        let (Ok(host_service), Some(to), Some(completed)) =
            (self.host(host), to, service.last_completed())
        else {
            return false;
        };
        to.secrets != completed.secrets
            && !service.secrets.is_outdated()
            && !service.is_mixed()
            && host_service.excluded.is_none()
            && host_service.failed.as_ref().is_none_or(|(id, _)| *id != completed.id)
            && service.active().is_none_or(|active| !active.has_host(host))
    }

    /// Converts a drained host's slot into one that restarts the service.
    pub(in crate::fleet) fn return_to_service(&mut self, host: &HostId) -> Result<(), Refusal> {
        if self.host(host)?.change.as_ref().is_some_and(|change| change.purpose == Purpose::Park) {
            self.revoke(host);
        }
        let to = self.host(host)?.change.as_ref().and_then(|change| change.to.as_ref());
        let is_quarantined = to.is_some_and(|to| self.service.quarantine().contains_key(&to.id));
        let is_barred = to.is_some_and(|to| {
            self.service.keeps_down(to)
                || !self.service.fits(to)
                || self.service.is_migration_undone(to)
        });
        let rollback = self.service.active().filter(|active| active.is_undo());
        let is_rolled_back = rollback.is_some_and(|rollback| rollback.target.as_ref() != to);
        let is_barred = is_barred || self.has_outdated_secrets(host, to);
        let host_service = self.host_mut(host)?;
        if let Some(change) =
            host_service.change.as_mut().filter(|change| change.purpose == Purpose::Park)
        {
            change.purpose = Purpose::Converge;
            // Do not restart a release that is quarantined (P6), being rolled back (P12) or below
            // the floor (P14). The host then gets the completed release under a new
            // slot.
            change.to.take_if(|_| is_quarantined || is_rolled_back || is_barred);
        }
        self.add_to_rollback(host);
        Ok(())
    }
}
