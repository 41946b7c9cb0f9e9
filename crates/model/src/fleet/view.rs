//! Read-only access to all services, for the rules that `apply` and the planner share.

use std::{collections::BTreeMap, sync::Arc};

use super::{Fleet, Freeze, Host, HostService, Rollout, Service, context::ServiceContext};
use crate::{HostId, ServiceName};

pub(super) type NamedService<'a> = (&'a ServiceName, &'a Service);

/// A read-only view of the fleet from one service.
#[derive(Clone)]
pub(crate) struct View<'a> {
    pub(crate) name: &'a ServiceName,
    pub(crate) service: &'a Service,
    pub(crate) all: Vec<NamedService<'a>>,
    pub(super) hosts: &'a BTreeMap<HostId, Arc<Host>>,
    pub(super) level: u32,
    pub(super) freeze: Option<&'a Freeze>,
}

impl Fleet {
    pub(crate) fn view<'a>(&'a self, name: &'a ServiceName, service: &'a Service) -> View<'a> {
        View {
            name,
            service,
            all: self.services.iter().collect(),
            hosts: &self.hosts,
            level: self.level,
            freeze: self.freeze.current(),
        }
    }
}

impl ServiceContext<'_> {
    pub(super) fn view(&self) -> View<'_> {
        let others = self.others.iter().map(|(name, service)| (*name, &**service));
        let mut all: Vec<NamedService<'_>> = others.chain([(self.name, &*self.service)]).collect();
        all.sort_by_key(|(name, _)| *name);
        View {
            name: self.name,
            service: self.service,
            all,
            hosts: self.hosts,
            level: self.level,
            freeze: self.freeze,
        }
    }
}

impl<'a> View<'a> {
    pub(crate) fn find_service(&self, name: &ServiceName) -> Option<NamedService<'a>> {
        self.all.iter().copied().find(|(other, _)| *other == name)
    }

    /// This service and its partners.
    pub(crate) fn database_services(&self) -> impl Iterator<Item = NamedService<'a>> {
        self.all.iter().copied().filter(|(name, _)| {
            *name == self.name || self.service.database().partners.contains(name)
        })
    }

    pub(super) fn members(
        &self,
        name: &ServiceName,
    ) -> impl Iterator<Item = (&'a HostId, &'a HostService)> {
        let present = self.hosts.iter().filter(|(_, host)| host.departed.is_none());
        present.filter_map(move |(id, host)| Some((id, &**host.services.get(name)?)))
    }

    pub(super) fn service_of(&self, rollout: &Rollout) -> &'a Service {
        self.find_service(&rollout.service).map_or(self.service, |(_, service)| service)
    }

    /// The service's hosts that rollouts cover.
    pub(super) fn included_hosts(
        &self,
        name: &ServiceName,
    ) -> impl Iterator<Item = (&'a HostId, &'a HostService)> {
        self.members(name).filter(|(_, host_service)| host_service.is_included())
    }
}
