//! Removes a service from hosts that no longer declare it, and from the fleet once none does (fleet
//! level 5).
//!
//! A host deletes a service's files only on this request, never because the service has left its
//! configuration.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    HostId, Release, ReleaseId, Revision, ServiceName,
    fleet::{
        EventKind, Fleet, Operator, Refusal, Rejection, Reply, Service, context::ServiceContext,
        since,
    },
    secrets::list,
};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RemovalRequest {
    /// Empty for all hosts.
    pub hosts: BTreeSet<HostId>,
    pub deletes_data: bool,
}

/// The removal of a service from one host. The record is deleted once none of the service's files
/// remain there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    /// The revision of the request.
    pub id: Revision,
    pub deletes_data: bool,
    pub state: RemovalState,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RemovalState {
    Pending,
    /// The host keeps trying.
    Failed {
        reason: String,
    },
    /// `kept` describes the data that is still on the host.
    Done {
        kept: Vec<String>,
    },
}

/// A host's instruction to delete a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignedRemoval {
    pub removal: Removal,
    /// The service's releases. The host adds those in its ledger.
    pub releases: BTreeSet<ReleaseId>,
    /// The releases that other services need on this host.
    pub keep: BTreeSet<ReleaseId>,
}

impl Removal {
    #[must_use]
    pub fn is_done(&self) -> bool {
        matches!(self.state, RemovalState::Done { .. })
    }
}

impl Service {
    /// Makes a service that a host declares again usable, and cancels the deletion of its files
    /// there.
    pub(in crate::fleet) fn cancel_removal(&mut self, host: &HostId) {
        self.presence.removals.remove(host);
        if std::mem::take(&mut self.presence.is_removed) {
            self.presence.stopped = None;
        }
    }

    /// Whether a partner with a host waits for this service's pending contract. After a removal it
    /// would wait forever, because no host could run the contract.
    pub fn is_contract_awaited(&self, has_host: impl Fn(&ServiceName) -> bool) -> bool {
        self.contract().is_some() && self.database().partners.iter().any(has_host)
    }

    pub(in crate::fleet) fn open_targets(&self) -> impl Iterator<Item = &Release> {
        self.active().into_iter().chain(self.next()).filter_map(|rollout| rollout.target.as_ref())
    }
}

impl Fleet {
    /// The services that have not been removed, including `@system`.
    pub fn listed_services(&self) -> impl Iterator<Item = (&ServiceName, &Service)> {
        self.services.iter().filter(|(_, service)| !service.is_removed())
    }

    /// Checks that the named hosts exist. Adds a record for an unknown service, which may date from
    /// a cluster whose log was lost, so that its files can be deleted.
    pub(in crate::fleet) fn prepare_removal(
        &mut self,
        name: &ServiceName,
        request: &RemovalRequest,
    ) -> Result<(), Refusal> {
        let is_absent =
            |host: &&HostId| self.hosts.get(*host).is_none_or(|it| it.departed.is_some());
        if let Some(host) = request.hosts.iter().find(is_absent) {
            return Err(Refusal::UnknownHost { host: host.clone() });
        }
        if !name.is_system() {
            self.services.entry(name.clone()).or_default();
        }
        Ok(())
    }

    pub(in crate::fleet) fn assigned_removals(
        &self,
        host: &HostId,
    ) -> BTreeMap<ServiceName, AssignedRemoval> {
        let mut assigned = BTreeMap::new();
        for (name, service) in &self.services {
            let Some(removal) = service.removals().get(host).filter(|it| !it.is_done()) else {
                continue;
            };
            let pushed = service.rollouts().values().filter_map(|rollout| rollout.target.as_ref());
            let releases =
                pushed.chain(service.completed()).map(|release| release.id.clone()).collect();
            let keep = self.releases_needed_on(host);
            assigned
                .insert(name.clone(), AssignedRemoval { removal: removal.clone(), releases, keep });
        }
        assigned
    }

    fn releases_needed_on(&self, host: &HostId) -> BTreeSet<ReleaseId> {
        let Some(record) = self.hosts.get(host) else { return BTreeSet::new() };
        let own = record.services.keys().filter_map(|name| self.services.get(name));
        let completed = own.flat_map(|service| service.completed());
        // Keep the targets of all services' open rollouts, because this host may have the only copy
        // of an upload.
        let pushed = self.services.values().flat_map(Service::open_targets);
        let mut needed = self.releases_to_keep(&record.services);
        needed.extend(completed.chain(pushed).map(|release| release.id.clone()));
        needed
    }
}

impl ServiceContext<'_> {
    pub(in crate::fleet) fn remove(
        &mut self,
        request: &RemovalRequest,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        self.check_idle()?;
        let is_selected =
            |host: &&HostId| request.hosts.is_empty() || request.hosts.contains(*host);
        if let Some(host) = self.members().map(|(host, _)| host).find(is_selected) {
            return Err(Rejection::StillDeclared {
                service: self.name.clone(),
                host: host.clone(),
            }
            .into());
        }
        self.view().check_no_jobs((self.name, self.service), |run| is_selected(&&run.host))?;
        let is_last = self.members().next().is_none();
        if is_last {
            self.check_no_contract()?;
            self.interrupt_probation();
            if self.level >= since::REMOVED_MIGRATIONS {
                self.service.presence.removed_adoption =
                    self.service.adopted_position().max(self.service.removed_adoption());
            }
            self.service.remove(by);
            self.update_contract_secrets();
            if self.level >= since::NEW_OWNERS {
                self.service.derive_former_owner();
            }
        }
        // The host deletes its ledger, and with it the receipt of the data that it keeps.
        if !request.deletes_data && self.service.data_host().is_some_and(|it| is_selected(&it)) {
            self.service.data_receipt = None;
        }

        let removal = Removal {
            id: self.writer.revision,
            deletes_data: request.deletes_data,
            state: RemovalState::Pending,
        };
        let present =
            self.hosts.iter().filter(|(_, host)| host.departed.is_none()).map(|(host, _)| host);
        self.service
            .presence
            .removals
            .extend(present.filter(is_selected).map(|host| (host.clone(), removal.clone())));
        let scope = if is_last {
            "the fleet".to_owned()
        } else {
            list(request.hosts.iter().map(HostId::as_str))
        };
        let data = if request.deletes_data { ", with its data" } else { "" };
        self.emit(
            None,
            None,
            EventKind::OperatorAction {
                action: format!("remove from {scope}{data}"),
                by: by.clone(),
            },
        );
        Ok(Reply::Done)
    }

    fn check_no_contract(&self) -> Result<(), Rejection> {
        let has_host = |name: &_| self.hosts.values().any(|host| host.services.contains_key(name));
        if self.service.is_contract_awaited(has_host) {
            return Err(Rejection::RemovalBeforeContract { service: self.name.clone() });
        }
        Ok(())
    }

    pub(in crate::fleet) fn check_not_removed(&self) -> Result<(), Refusal> {
        if self.service.is_removed() {
            return Err(Rejection::ServiceRemoved { service: self.name.clone() }.into());
        }
        Ok(())
    }

    pub(in crate::fleet) fn on_removal(
        &mut self,
        host: &HostId,
        id: Revision,
        state: &RemovalState,
    ) {
        let removals = &mut self.service.presence.removals;
        let Some(removal) = removals.get_mut(host).filter(|it| it.id == id && !it.is_done()) else {
            return;
        };
        removal.state = state.clone();
        if matches!(state, RemovalState::Done { kept } if kept.is_empty()) {
            removals.remove(host);
        }
        if removals.is_empty() && self.service.is_removed() {
            self.service.presence.data_owner = None;
        }
    }
}
