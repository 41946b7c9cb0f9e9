//! The host slot: a system change holds the slots of all services of its host, or none.

use std::collections::BTreeSet;

use crate::{
    HostId, Release, ServiceName,
    fleet::{
        Availability, HostService, PhaseKind, Purpose, Refusal, Rollout, Service, UpgradeLock,
        context::ServiceContext,
    },
    system::Verdict,
};

impl HostService {
    /// Whether a system change holds this service's slot.
    #[must_use]
    pub fn is_held_by_system(&self) -> bool {
        self.change.as_ref().is_some_and(|change| change.purpose == Purpose::System)
    }

    /// Whether the service has work in progress on `host` that a system change would disturb.
    pub(crate) fn is_busy(&self, host: &HostId, service: &Service) -> bool {
        let is_parked = |change: &UpgradeLock| {
            change.purpose == Purpose::Park && change.phase == PhaseKind::Parked
        };
        service.migration_lock().is_some_and(|lock| lock.host == *host)
            || self.overlap.retiring.is_some()
            || self.change.as_ref().is_some_and(|change| !is_parked(change))
    }
}

impl ServiceContext<'_> {
    /// Refuses a slot or a migration lock while the host's system changes.
    pub(in crate::fleet) fn check_no_system_change(&self, host: &HostId) -> Result<(), Refusal> {
        match self.hosts.get(host).and_then(|record| record.system_change()) {
            Some(_) => Err(Refusal::HostNotFree {
                host: host.clone(),
                state: "changing its system".into(),
            }),
            None => Ok(()),
        }
    }

    /// Grants the host a slot of `@system`. If the system will change, also grants a slot of each
    /// of the host's services.
    pub(in crate::fleet) fn give_system_lock(
        &mut self,
        host: &HostId,
        purpose: Purpose,
        to: Option<Release>,
    ) -> Result<(), Refusal> {
        let rollout = purpose.rollout().and_then(|id| self.rollout(id).ok());
        let reboot = rollout.and_then(|it| it.reboot);
        let rolls_back = rollout.is_some_and(Rollout::is_rollback);
        let needs_service_slots = !self.host(host)?.keeps_system(to.as_ref(), rolls_back);
        if needs_service_slots {
            self.for_services(host, |service| service.check_joins_host_slot(host))?;
            self.for_services(host, |service| service.join_host_slot(host))?;
        }
        let host_service = self.host(host)?;
        let unnamed_target = to
            .as_ref()
            .filter(|to| rolls_back && host_service.verdict(to) == Some(&Verdict::Unnamed));
        let undone =
            unnamed_target.map(|target| self.service.releases_after(target)).unwrap_or_default();
        let host_service = self.host_mut(host)?;
        let system = host_service.system.get_or_insert_default();
        system.undone = undone;
        (system.has_services, system.reboot, system.rolls_back) =
            (needs_service_slots, reboot, rolls_back);
        let to = if reboot.is_some() { host_service.current.clone() } else { to };
        self.record_upgrade_lock(host, purpose, to)
    }

    fn check_joins_host_slot(&self, host: &HostId) -> Result<(), Refusal> {
        let host_service = self.host(host)?;
        if host_service.is_busy(host, self.service) {
            return Err(Refusal::HostNotFree {
                host: host.clone(),
                state: format!("busy with {}", self.name),
            });
        }
        // A drained service has its slot already.
        if host_service.change.is_some() {
            Ok(())
        } else {
            self.check_budget(host, self.max_unavailable())
        }
    }

    fn join_host_slot(&mut self, host: &HostId) -> Result<(), Refusal> {
        self.touch();
        let host_service = self.host(host)?;
        if host_service.change.is_some() {
            Ok(())
        } else {
            self.record_upgrade_lock(host, Purpose::System, host_service.current.clone())
        }
    }

    /// Updates the phase of the host's service slots to follow its system change.
    pub(super) fn set_service_phases(
        &mut self,
        host: &HostId,
        phase: PhaseKind,
    ) -> Result<(), Refusal> {
        self.for_services(host, |service| {
            service.touch();
            let host_service = service.host_mut(host)?;
            if let Some(change) =
                host_service.change.as_mut().filter(|change| change.purpose == Purpose::System)
            {
                // Never mark this slot as stuck, because a stuck slot can be replaced.
                change.phase = phase.min(PhaseKind::Reverting);
                (host_service.availability, host_service.out_reason) =
                    (Availability::Out, Some("its system is changing".into()));
            }
            Ok(())
        })
    }

    /// Releases the host's service slots once its `@system` slot is free. Does nothing unless
    /// called for `@system`.
    pub(in crate::fleet) fn free_services(
        &mut self,
        host: &HostId,
        serving: &BTreeSet<ServiceName>,
    ) {
        if !self.name.is_system() {
            return;
        }
        let _ = self.for_services(host, |service| {
            service.touch();
            let freed =
                service.host_mut(host)?.change.take_if(|change| change.purpose == Purpose::System);
            if freed.is_some_and(|change| change.phase != PhaseKind::Granted)
                && serving.contains(service.name)
            {
                service.set_availability(host, Availability::In);
            }
            if service.host(host)?.change.is_none() {
                service.mark_changed_if_on_target(host);
            }
            Ok(())
        });
    }

    /// Lets services that never started on the host try again, because the previous system may have
    /// been the cause.
    pub(super) fn retry_services(&mut self, host: &HostId) -> Result<(), Refusal> {
        self.for_services(host, |service| {
            let host_service = service.host_mut(host)?;
            if host_service.current.is_none() {
                host_service.failed = None;
            }
            Ok(())
        })
    }

    fn for_services(
        &mut self,
        host: &HostId,
        work: impl Fn(&mut Self) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let declared = self.hosts.get(host).into_iter().flat_map(|record| record.services.keys());
        let names: Vec<ServiceName> = declared.filter(|name| !name.is_system()).cloned().collect();
        names.iter().try_for_each(|name| self.switch_to(name, &work)?)
    }
}
