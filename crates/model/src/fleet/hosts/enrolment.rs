//! Registers new and returning hosts.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    Fence, HostId, Incarnation, Release, ServiceName,
    fleet::{
        Declaration, EventKind, Evidence, Fleet, Holdings, Host, HostService, KeptData, PhaseKind,
        Refusal, Reply, context::EventWriter, since,
    },
};

/// A host's registration request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Enrolment {
    pub host: HostId,
    /// The id of the host's state directory. The same name with a different id is a different
    /// host.
    pub state: String,
    /// The ids that the directory had before `reset-cluster`. Recorded from fleet level 6 on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_states: Vec<String>,
    /// The agent's listen address.
    pub address: SocketAddr,
    /// The host's failure domain.
    pub zone: Option<String>,
    /// The services that the host's configuration declares.
    pub declares: BTreeMap<ServiceName, Declaration>,
    /// The highest fleet level that the agent supports.
    pub level: u32,
    /// The newest incarnation that the host has accepted. If the cluster's incarnation is older,
    /// the cluster raises its own above this value. That can happen when two clusters were
    /// rebuilt from the same predecessor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "obeyed")]
    pub ledger_incarnation: Option<Incarnation>,
    /// The host's record of its last migration grant, by service.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub migrated: BTreeMap<ServiceName, (Fence, Release)>,
    /// Earlier migration grants that the host still has records of, oldest first.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub migrated_before: BTreeMap<ServiceName, Vec<(Fence, Release)>>,
    /// The `@system` declaration. Kept out of `declares`, because agents below fleet level 3
    /// cannot read that name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub system: Option<Declaration>,
    /// The state of each service that the host has kept from an earlier cluster. Ignored below
    /// fleet level 5.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub holdings: BTreeMap<ServiceName, Holdings>,
    /// The removed services whose data is still on the host. Ignored below fleet level 7.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub kept_data: BTreeMap<ServiceName, KeptData>,
}

impl Enrolment {
    fn declarations(&self, level: u32) -> BTreeMap<ServiceName, Declaration> {
        let system = self
            .system
            .clone()
            .filter(|_| level >= since::SYSTEMS)
            .map(|it| (ServiceName::system(), it));
        self.declares.clone().into_iter().chain(system).collect()
    }
}

impl Fleet {
    /// Enrols or updates a host. `proposer` identifies the agent process.
    pub(in crate::fleet) fn enrol(
        &mut self,
        enrolment: &Enrolment,
        proposer: &str,
        writer: &mut EventWriter,
    ) -> Result<Reply, Refusal> {
        let Enrolment {
            host,
            state,
            address,
            zone,
            level,
            ledger_incarnation,
            migrated,
            migrated_before,
            ..
        } = enrolment;
        self.check_level(host, *level)?;
        let declares = &enrolment.declarations(self.level);
        if let Some(existing) = self.hosts.get(host)
            && existing.departed.is_none()
            && existing.state != *state
        {
            return Err(Refusal::AnotherHost {
                host: host.clone(),
                enrolled: existing.state.clone(),
                offered: state.clone(),
            });
        }
        if let Some(existing) = self.hosts.get(host)
            && existing.departed == Some(Evidence::Terminated)
            && existing.state == *state
        {
            return Err(Refusal::Terminated { host: host.clone() });
        }
        self.check_not_lost(enrolment)?;
        self.lost_hosts.remove(host);

        // A departed host that enrols again starts with a fresh record.
        if self
            .hosts
            .get(host)
            .is_some_and(|existing| existing.departed.is_some() && existing.state != *state)
        {
            self.clear_host_migrations(host, writer);
        }
        self.hosts.retain(|id, existing| id != host || existing.departed.is_none());
        let enrolled = writer.revision;
        let record = self.hosts.entry(host.clone()).or_insert_with(|| {
            Arc::new(Host {
                state: state.clone(),
                former_states: Vec::new(),
                address: *address,
                zone: zone.clone(),
                enrolled,
                enrolled_by: String::new(),
                level: *level,
                departed: None,
                services: Default::default(),
            })
        });
        let record = Arc::make_mut(record);
        record.enrolled_by = proposer.to_owned();
        record.address = *address;
        record.zone.clone_from(zone);
        record.level = *level;
        if self.level >= since::DATA_HOSTS {
            record.former_states.clone_from(&enrolment.former_states);
        }
        // Keep a service that is no longer declared until its change or migration on this host has
        // ended.
        let services = &self.services;
        let migrates = |name: &ServiceName| {
            let lock = services.get(name).and_then(|service| service.migration_lock());
            lock.is_some_and(|lock| lock.host == *host)
        };
        let forgets_parked = self.level >= since::MAINTENANCE;
        let stays = |name: &ServiceName, host_service: &HostService| {
            let changes = host_service
                .change
                .as_ref()
                .is_some_and(|it| !(forgets_parked && it.phase == PhaseKind::Parked));
            declares.contains_key(name) || changes || migrates(name)
        };
        let undeclared =
            record.services.iter().filter(|(name, host_service)| !stays(name, host_service));
        let undeclared: Vec<ServiceName> = undeclared.map(|(name, _)| name.clone()).collect();
        record.services.retain(|name, _| !undeclared.contains(name));
        for (name, declaration) in declares {
            let host_service = record
                .services
                .entry(name.clone())
                .or_insert_with(|| Box::new(HostService::new(declaration.clone())));
            // Clear the fields that voters at this fleet level may not know, so that all replicas
            // store the same state. The host enrols again when the level has risen.
            host_service.declaration = Declaration {
                backs_up: declaration.backs_up && self.level >= since::DATABASES,
                notifies: declaration.notifies && self.level >= since::WARNINGS,
                beside_fallback: declaration.beside_fallback && self.level >= since::FAST_ROLLOUTS,
                declines_jobs: declaration.declines_jobs && self.level >= since::JOBS,
                ..declaration.clone()
            };
            self.services.entry(name.clone()).or_default().cancel_removal(host);
        }
        for service in self.services.values_mut() {
            service.changed = writer.revision;
        }
        if self.level >= since::ADOPTION && !enrolment.holdings.is_empty() {
            self.adopt(host, &enrolment.holdings, *ledger_incarnation, writer);
        }
        let before = migrated_before
            .iter()
            .flat_map(|(name, grants)| grants.iter().map(move |grant| (name, grant)));
        for (name, (fence, release)) in before {
            self.context(name, writer)?.reconcile_migration_grant(host, *fence, release);
        }
        for (name, last) in migrated {
            self.context(name, writer)?
                .reconcile_migration_grants(host, std::slice::from_ref(last));
        }
        for name in undeclared {
            self.context(&name, writer)?
                .remove_host(host, "the host no longer declares the service");
        }
        if self.level >= since::KEPT_DATA {
            self.adopt_kept_data(host, &enrolment.kept_data, writer);
        }
        if self.level == 0 {
            self.level = 1;
        }
        // If the host has seen a newer incarnation, move past it. Otherwise the host would reject
        // every grant as stale.
        if let Some(newer) =
            ledger_incarnation.filter(|ledger_incarnation| self.incarnation < *ledger_incarnation)
        {
            self.incarnation = newer.next(self.incarnation.nonce());
        }
        writer.emit(None, None, Some(host), EventKind::Enrolled);
        self.emit_mock_level_events(host, writer);
        Ok(Reply::Done)
    }
}
