//! Network partitions and majorities.

use std::collections::BTreeMap;

use super::{SimEvent, World};
use crate::HostIndex;

/// The active network faults. They are counted, because several can affect one link.
#[derive(Debug, Clone, Default)]
pub(crate) struct Network {
    drop_inbound: BTreeMap<HostIndex, u32>,
    drop_outbound: BTreeMap<HostIndex, u32>,
    cut_links: BTreeMap<(HostIndex, HostIndex), u32>,
    split: BTreeMap<u16, u32>,
}

fn update_count<K: Ord>(map: &mut BTreeMap<K, u32>, key: K, increment: bool) {
    let times = map.entry(key).or_default();
    *times = if increment { *times + 1 } else { times.saturating_sub(1) };
}

impl Network {
    pub(crate) fn drop_inbound(&mut self, host: HostIndex, is_active: bool) {
        update_count(&mut self.drop_inbound, host, is_active);
    }

    pub(crate) fn drop_outbound(&mut self, host: HostIndex, is_active: bool) {
        update_count(&mut self.drop_outbound, host, is_active);
    }

    pub(crate) fn cut_link(&mut self, one: HostIndex, other: HostIndex, is_active: bool) {
        update_count(&mut self.cut_links, (one.min(other), one.max(other)), is_active);
    }

    pub(crate) fn split(&mut self, side: u16, is_active: bool) {
        update_count(&mut self.split, side, is_active);
    }

    pub(crate) fn heal(&mut self) {
        *self = Self::default();
    }

    /// Whether messages from `from` reach `to`, if both are up.
    pub(crate) fn can_send(&self, from: HostIndex, to: HostIndex) -> bool {
        let is_clear = |times: Option<&u32>| times.copied().unwrap_or_default() == 0;
        let side_of = |side: u16, host: HostIndex| side >> (host % 16) & 1;
        let separates =
            |(side, times): (&u16, &u32)| *times > 0 && side_of(*side, from) != side_of(*side, to);
        from == to
            || is_clear(self.drop_outbound.get(&from))
                && is_clear(self.drop_inbound.get(&to))
                && is_clear(self.cut_links.get(&(from.min(to), from.max(to))))
                && !self.split.iter().any(separates)
    }
}

impl World {
    /// Whether the agent of a host runs and is not stalled.
    pub(crate) fn is_awake(&self, host: HostIndex) -> bool {
        let host = &self.hosts[host];
        host.agent.is_some() && host.agent_stalls == 0
    }

    /// Whether two agents can reach each other.
    pub(crate) fn are_connected(&self, one: HostIndex, other: HostIndex) -> bool {
        self.is_awake(one)
            && self.is_awake(other)
            && self.network.can_send(one, other)
            && self.network.can_send(other, one)
    }

    /// The hosts that vote: the oldest that have not departed.
    pub(crate) fn voters(&self) -> Vec<HostIndex> {
        let is_member = |host: &HostIndex| {
            let node = &self.hosts[*host];
            match self.fleet.hosts.get(&node.name) {
                // `cluster recover` has removed the identity that the host had before its reset.
                Some(record) if self.recoveries.lost_clusters > 0 && record.departed.is_some() => {
                    self.has_disk(*host)
                }
                Some(record) => record.departed.is_none() && record.state == node.state,
                None if self.recoveries.lost_clusters > 0 => self.has_disk(*host),
                None => *host < self.scenario.hosts,
            }
        };
        let members: Vec<HostIndex> = (0..self.hosts.len()).filter(is_member).collect();
        let votes = match members.len() {
            0..=2 => 1,
            3 | 4 => 3,
            _ => 5,
        };
        members.into_iter().take(votes).collect()
    }

    /// Whether this host is connected to a majority of the voters.
    pub(crate) fn has_majority(&self, host: HostIndex) -> bool {
        let voters = self.voters();
        let connected = voters.iter().filter(|voter| self.are_connected(host, **voter)).count();
        voters.len() < 2 * connected
    }

    /// Schedules an election if no leader has a majority.
    pub(crate) fn elect_if_needed(&mut self) {
        if self.leader().is_none_or(|leader| !self.has_majority(leader)) {
            let after = self.rng.between(150, 1500);
            self.schedule(after, SimEvent::Elect);
        }
    }
}
