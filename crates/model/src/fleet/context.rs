//! The working state of one command: a service, the hosts and the event writer.

use std::{collections::BTreeMap, sync::Arc};

use crate::{
    Fence, HostId, Incarnation, Revision, RolloutId, ServiceName,
    fleet::{
        Event, EventKind, Freeze, Host, HostService, Refusal, Rollout, Service,
        upgrade_lock::census::Census,
    },
    time::WallTime,
};

/// Writes the events of one log entry.
pub(super) struct EventWriter {
    pub(super) revision: Revision,
    pub(super) at: WallTime,
    pub(super) events: Vec<Event>,
    pub(super) incarnation: Incarnation,
}

impl EventWriter {
    pub(super) fn new(revision: Revision, incarnation: Incarnation, at: WallTime) -> Self {
        Self { revision, at, events: Vec::new(), incarnation }
    }

    /// The fence for grants made in this log entry.
    pub(super) fn fence(&self) -> Fence {
        Fence { incarnation: self.incarnation, revision: self.revision }
    }

    pub(super) fn emit(
        &mut self,
        service: Option<&ServiceName>,
        rollout: Option<RolloutId>,
        host: Option<&HostId>,
        kind: EventKind,
    ) {
        let index = u32::try_from(self.events.len()).unwrap_or(u32::MAX);
        let service = service.cloned();
        let host = host.cloned();
        self.events.push(Event {
            revision: self.revision,
            index,
            at: self.at,
            service,
            rollout,
            host,
            kind,
        });
    }
}

/// Mutable access to one service and the rest of the fleet, for the duration of one command.
pub(super) struct ServiceContext<'a> {
    pub(super) name: &'a ServiceName,
    pub(super) service: &'a mut Service,
    pub(super) others: Vec<(&'a ServiceName, &'a mut Service)>,
    pub(super) hosts: &'a mut BTreeMap<HostId, Arc<Host>>,
    /// The fleet level.
    pub(super) level: u32,
    pub(super) freeze: Option<&'a Freeze>,
    pub(super) writer: &'a mut EventWriter,
    /// Set only during [`Self::with_census`].
    pub(super) shared_census: Option<Census>,
}

impl ServiceContext<'_> {
    /// Runs `work` for the service `name`, which may be this one.
    pub(super) fn switch_to<T>(
        &mut self,
        name: &ServiceName,
        work: impl FnOnce(&mut Self) -> T,
    ) -> Result<T, Refusal> {
        if name == self.name {
            return Ok(work(self));
        }
        let Some(index) = self.others.iter().position(|(other, _)| *other == name) else {
            let declared =
                self.others.iter().map(|(other, _)| *other).chain([self.name]).cloned().collect();
            return Err(Refusal::UnknownService { service: name.clone(), declared });
        };
        let swap = |this: &mut Self| {
            std::mem::swap(&mut this.name, &mut this.others[index].0);
            std::mem::swap(&mut this.service, &mut this.others[index].1);
        };
        swap(self);
        let result = work(self);
        swap(self);
        Ok(result)
    }

    /// Undoes the changes and events of `work` if it ends with a refusal.
    pub(super) fn atomically<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let others: Vec<Service> =
            self.others.iter().map(|(_, service)| (**service).clone()).collect();
        let service = self.service.clone();
        let hosts = self.hosts.clone();
        let events = self.writer.events.len();
        work(self).inspect_err(|_| {
            (*self.service, *self.hosts) = (service, hosts);
            self.others.iter_mut().zip(others).for_each(|((_, other), before)| **other = before);
            self.writer.events.truncate(events);
        })
    }

    /// Writes an event of this service, and marks the service as changed.
    pub(super) fn emit(
        &mut self,
        rollout: Option<RolloutId>,
        host: Option<&HostId>,
        kind: EventKind,
    ) {
        self.touch();
        self.writer.emit(Some(self.name), rollout, host, kind);
    }

    /// Marks the service as changed, which invalidates earlier plans.
    pub(super) fn touch(&mut self) {
        self.service.changed = self.writer.revision;
    }

    pub(super) fn host(&self, host: &HostId) -> Result<&HostService, Refusal> {
        let record = self.hosts.get(host).filter(|record| record.departed.is_none());
        record
            .and_then(|record| record.services.get(self.name).map(Box::as_ref))
            .ok_or_else(|| Refusal::UnknownHost { host: host.clone() })
    }

    pub(super) fn host_mut(&mut self, host: &HostId) -> Result<&mut HostService, Refusal> {
        self.shared_census = None;
        let record = self.hosts.get_mut(host).filter(|record| record.departed.is_none());
        let host_service = record
            .and_then(|record| Arc::make_mut(record).services.get_mut(self.name).map(Box::as_mut));
        host_service.ok_or_else(|| Refusal::UnknownHost { host: host.clone() })
    }

    /// Every present host that declares the service.
    pub(super) fn members(&self) -> impl Iterator<Item = (&HostId, &HostService)> {
        let present = self.hosts.iter().filter(|(_, host)| host.departed.is_none());
        present.filter_map(|(id, host)| Some((id, host.services.get(self.name)?.as_ref())))
    }

    pub(super) fn rollout(&self, id: RolloutId) -> Result<&Rollout, Refusal> {
        let open = self.service.rollouts().get(&id).filter(|rollout| rollout.outcome().is_none());
        open.map(|rollout| &**rollout).ok_or(Refusal::NoRollout)
    }

    pub(super) fn rollout_mut(&mut self, id: RolloutId) -> Result<&mut Rollout, Refusal> {
        self.rollout(id)?;
        self.service.rollouts.get_mut(id).ok_or(Refusal::NoRollout)
    }
}
