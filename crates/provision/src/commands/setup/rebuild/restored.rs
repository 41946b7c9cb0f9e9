//! The fleet that `recover` puts on one new host. Its plan and its run both start from this.

use api::{ClientError, Failure, Operation, v1};
use model::{HostId, fleet::Fleet};

use crate::{
    Edit, Session,
    commands::setup::moves::files::keys_naming,
    join,
    local::Restore,
    plan::https::CADDY_PORTS,
    record::{FleetRecord, clashes::Clashes},
};

/// Parts of the keys that differ between any two hosts.
const HOST_KEYS: [&str; 7] = [
    "agent.host",
    "agent.listen",
    "agent.advertise",
    "inventory.",
    "cluster.bootstrap_expect",
    ".balancer.from",
    ".balancer.interval",
];

#[derive(Debug)]
pub struct Restored {
    /// The fleet's name on its hosts.
    pub(crate) fleet: HostId,
    /// The record with the lost hosts.
    pub(crate) former: FleetRecord,
    /// The record without hosts, in which no two services have the same port.
    pub(crate) record: FleetRecord,
    pub(crate) clashes: Clashes,
    pub(crate) agent_port: u16,
    /// Releases and data follow the rebuild, so one service's problem must not end it.
    pub(crate) is_from_folder: bool,
}

impl Restored {
    /// `saved` is the record in the backup folder, which may be older than `former`.
    pub(crate) fn new(
        fleet: HostId,
        former: FleetRecord,
        state: &Fleet,
        saved: Option<&FleetRecord>,
    ) -> Self {
        let mut record = former.clone();
        // A host that only stood by may lack settings of the one that ran the service.
        for (name, service) in &mut record.services {
            let data_host = state.services.get(name).and_then(|service| service.data_host());
            if let Some(host) = data_host.filter(|host| service.hosts.contains(host)) {
                service.hosts = [host.clone()].into();
            }
        }
        record.retain_hosts(|_| false);
        record.was_rebuilt = true;

        let oldest = former.hosts.first().and_then(|host| host.files.address());
        let agent_port = oldest.map_or(api::DEFAULT_PORT, |address| address.port());
        let metrics = record.files.value(&["metrics", "listen"]);
        let metrics = metrics.and_then(|value| value.as_str()?.rsplit(':').next()?.parse().ok());
        let has_site = record.current_services().any(|name| record.site(name).is_some());
        let taken = CADDY_PORTS.into_iter().filter(|_| has_site).chain(metrics).chain([agent_port]);
        let mut clashes = record.separate_ports(state, taken.collect());

        // A newer record, such as that of an earlier recovery, may have separate ports already. The
        // releases and secrets in the backup still name the old ones.
        let in_backup = saved.map(|saved| Self::new(fleet.clone(), saved.clone(), state, None));
        for name in in_backup.into_iter().flat_map(|backup| backup.clashes.stops.into_keys()) {
            if record.current_services().any(|current| *current == name) {
                clashes.stops.entry(name).or_insert_with_key(|name| {
                    let cause = "a port of its application has changed since the backup";
                    clashes.notes.push(format!("{name} stays stopped, because {cause}"));
                    cause.to_owned()
                });
            }
        }
        Self { fleet, former, record, clashes, agent_port, is_from_folder: saved.is_some() }
    }

    /// Names the keys in which the new host differs from each lost one, or still points to it. It
    /// shows no values, because they may be passwords.
    pub(crate) fn differences(&self, Edit { host: new, after, .. }: &Edit) -> Vec<String> {
        let mut lines = Vec::new();
        for name in self.former.hosts.iter().map(|host| &host.name) {
            let old = self.former.derive(name);
            let mut keys = old.changed_keys(&after.clone().with_only(&old.service_names()));
            keys.retain(|key| !HOST_KEYS.iter().any(|part| key.contains(part)));
            if !keys.is_empty() {
                lines.push(format!("{} differs from the old {name} in {}", new.name(), join(keys)));
            }
            let lost_ip = old.address().map(|address| address.ip());
            let lost_ip = lost_ip.filter(|ip| new.facts.interface_of(*ip).is_none());
            let keys = lost_ip.map(|ip| keys_naming(after, ip)).unwrap_or_default();
            if !keys.is_empty() {
                lines.push(format!("the address of the old {name} is still in {}", join(keys)));
            }
        }
        lines
    }

    /// Keeps the services from starting that must wait for their data, or for a person.
    pub(crate) async fn hold_back(&self, session: &Session, host: &HostId) -> Result<(), Failure> {
        let drain = |services, reason: &str| {
            let by = Some(session.by(reason).into());
            let request = v1::DrainServicesRequest { services, by, host: host.to_string() };
            session.client.operate(Operation::DrainServices(request))
        };
        // A release that the host can fetch by itself would start before its data is back.
        if self.is_from_folder {
            let all = self.record.current_services().map(ToString::to_string);
            drain(all.collect(), Restore::DRAIN_REASON).await?;
        }
        for (name, cause) in &self.clashes.stops {
            let reason = format!("{}{cause}", Restore::CLASH_PREFIX);
            let by = Some(session.by(&reason).into());
            let request = v1::ServiceRequest { service: name.to_string(), by };
            match session.client.operate(Operation::Stop(request)).await {
                // A service with an open rollout cannot be stopped.
                Err(ClientError::Refused { .. }) => drain(vec![name.to_string()], &reason).await?,
                result => result?,
            };
        }
        Ok(())
    }
}
