//! The brief status of a large fleet, in which hosts in the same state share one entry.

use std::collections::{HashMap, hash_map::Entry};

use prost::Message as _;

use crate::v1::{HostStatus, SimilarHost, StatusResponse};

/// A smaller service keeps an entry for each host.
pub const GROUP_ABOVE: usize = 100;
/// Times count as equal if they are within the same interval of this length.
const TIME_STEP_MS: u64 = 10_000;

/// Keeps the first host of each state, and lists the others in its entry.
pub fn group(hosts: impl Iterator<Item = HostStatus>) -> Vec<HostStatus> {
    let mut groups: Vec<HostStatus> = Vec::new();
    let mut positions: HashMap<Vec<u8>, usize> = HashMap::new();
    for entry in hosts {
        match positions.entry(state_of(entry.clone())) {
            Entry::Occupied(position) => {
                let HostStatus { host, address, .. } = entry;
                groups[*position.get()].similar.push(SimilarHost { host, address });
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
fn state_of(mut entry: HostStatus) -> Vec<u8> {
    entry.host.clear();
    entry.address.clear();
    entry.pid = entry.pid.and(Some(0));
    entry.silent_ms = entry.silent_ms.map(|ms| ms / TIME_STEP_MS);

    if let Some(change) = &mut entry.change {
        change.fence = None;
        change.granted_at_ms = None;
        change.since_ms /= TIME_STEP_MS;
    }
    if let Some(health) = &mut entry.health {
        health.memory_bytes = None;
        health.instances.iter_mut().for_each(|it| it.pid = it.pid.and(Some(0)));
        health.probe.iter_mut().for_each(|it| it.ago_ms /= TIME_STEP_MS);
    }
    entry.encode_to_vec()
}

impl StatusResponse {
    /// Gives each host a copy of its group's entry, so that no other code needs to know of groups.
    pub fn ungroup(&mut self) {
        for service in self.services.iter_mut().chain(&mut self.system) {
            let mut copies = Vec::new();
            for entry in &mut service.hosts {
                for SimilarHost { host, address } in std::mem::take(&mut entry.similar) {
                    copies.push(HostStatus { host, address, ..entry.clone() });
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
    fn every_state_survives_grouping() {
        let mut hosts: Vec<_> = (0..9).map(|number| host(number, Some(7))).collect();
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
