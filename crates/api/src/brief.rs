//! The brief status of a large fleet, in which hosts in the same state share one entry.

use std::collections::{HashMap, hash_map::Entry};

use prost::Message as _;

use crate::v1::{HostStatus, SimilarHost, StatusResponse};

/// Up to this size, a service keeps an entry for each host.
pub const MAX_UNGROUPED_HOSTS: usize = 100;
/// Marks an instance as up, on a host that shared another's entry.
pub const UNKNOWN_PID: u32 = 0;
/// Times count as equal if they are within the same interval of this length.
const TIME_STEP_MS: u64 = 10_000;

/// Keeps the host with most memory of each state, and lists the others in its entry.
pub fn group(hosts: impl Iterator<Item = HostStatus>) -> Vec<HostStatus> {
    let mut groups: Vec<HostStatus> = Vec::new();
    let mut positions: HashMap<Vec<u8>, usize> = HashMap::new();
    let memory = |entry: &HostStatus| entry.health.as_ref()?.memory_bytes;
    for mut entry in hosts {
        match positions.entry(state_of(entry.clone())) {
            Entry::Occupied(position) => {
                let group = &mut groups[*position.get()];
                if memory(&entry) > memory(group) {
                    std::mem::swap(group, &mut entry);
                    group.similar = entry.similar;
                }
                group.similar.push(SimilarHost { host: entry.host, address: entry.address });
            }
            Entry::Vacant(position) => {
                position.insert(groups.len());
                groups.push(entry);
            }
        }
    }
    groups
}

/// Encodes an entry without the fields in which all hosts differ.
fn state_of(entry: HostStatus) -> Vec<u8> {
    let mut entry = without_process_details(entry);
    entry.host.clear();
    entry.address.clear();
    entry.silent_ms = entry.silent_ms.map(|ms| ms / TIME_STEP_MS);

    if let Some(change) = &mut entry.change {
        change.fence = None;
        change.granted_at_ms = None;
        change.since_ms /= TIME_STEP_MS;
    }
    if let Some(probe) = entry.health.as_mut().and_then(|health| health.probe.as_mut()) {
        probe.ago_ms /= TIME_STEP_MS;
    }
    entry.encode_to_vec()
}

/// Removes the process ids and the memory use.
pub fn without_process_details(mut entry: HostStatus) -> HostStatus {
    entry.pid = entry.pid.and(Some(UNKNOWN_PID));
    if let Some(health) = &mut entry.health {
        health.memory_bytes = None;
        health.instances.iter_mut().for_each(|it| it.pid = it.pid.and(Some(UNKNOWN_PID)));
    }
    entry
}

impl StatusResponse {
    /// Gives each host a copy of its group's entry, so that no other code needs to know of groups.
    pub fn ungroup(&mut self) {
        for service in self.services.iter_mut().chain(&mut self.system) {
            let mut copies = Vec::new();
            for entry in &mut service.hosts {
                for SimilarHost { host, address } in std::mem::take(&mut entry.similar) {
                    copies.push(HostStatus {
                        host,
                        address,
                        ..without_process_details(entry.clone())
                    });
                }
            }

            if !copies.is_empty() {
                service.hosts.append(&mut copies);
                service.hosts.sort_by_cached_key(|entry| entry.host.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::{Health, Instance, Release, ServiceStatus};

    fn host(number: u32, pid: Option<u32>) -> HostStatus {
        let instances = vec![Instance { pid, ..Default::default() }];
        HostStatus {
            host: format!("h{number}"),
            address: format!("10.0.0.{number}:7400"),
            health: Some(Health { instances, ..Default::default() }),
            ..Default::default()
        }
    }

    #[test]
    fn process_ids_do_not_separate_hosts() {
        let groups = group((1..=9).map(|number| host(number, Some(number))));
        assert_eq!((groups.len(), groups[0].similar.len()), (1, 8));
    }

    #[test]
    fn host_with_most_memory_keeps_its_entry() {
        let mut hosts: Vec<_> = (0..4).map(|number| host(number, Some(UNKNOWN_PID))).collect();
        hosts[2].health.as_mut().unwrap().memory_bytes = Some(9);
        let groups = group(hosts.into_iter());
        assert_eq!((groups[0].host.as_str(), groups[0].similar.len()), ("h2", 3));
    }

    #[test]
    fn every_state_survives_grouping() {
        let mut hosts: Vec<_> = (0..9).map(|number| host(number, Some(UNKNOWN_PID))).collect();
        hosts[1] = host(1, None);
        hosts[3].silent_ms = Some(6000);
        hosts[4].current = Some(Release { id: "b".into(), ..Default::default() });
        hosts[6].trouble = "exit code 1".into();

        let service = ServiceStatus { hosts: group(hosts.iter().cloned()), ..Default::default() };
        assert_eq!(service.hosts.len(), 5);
        let mut status = StatusResponse { services: vec![service], ..Default::default() };
        status.ungroup();
        assert_eq!(status.services[0].hosts, hosts);
    }
}
