//! The addresses of other agents, from the inventory and from the last known cluster membership.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
};

use model::HostId;

use host::state_file;

/// The addresses of other agents. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct Peers {
    inner: Arc<Mutex<Addresses>>,
    file: PathBuf,
}

#[derive(Debug, Default)]
struct Addresses {
    listed: BTreeSet<SocketAddr>,
    members: BTreeSet<SocketAddr>,
    /// The first addresses that another agent supplied. A new host joins through them.
    referred: BTreeSet<SocketAddr>,
    /// Every address that the inventory has listed, and whether it still does.
    present: BTreeMap<SocketAddr, bool>,
}

impl Peers {
    /// Loads the members that an earlier run saved in `file`. An unreadable file counts as empty.
    pub(crate) fn open(file: PathBuf) -> Self {
        let members = state_file::read(&file).ok().flatten().unwrap_or_default();
        Self { inner: Arc::new(Mutex::new(Addresses { members, ..Addresses::default() })), file }
    }

    /// Records the inventory's current list. Addresses missing from it are still tried, as a list
    /// may be partial.
    pub(crate) fn record_inventory(&self, addresses: impl IntoIterator<Item = SocketAddr>) {
        let mut known = self.lock();
        known.present.values_mut().for_each(|is_present| *is_present = false);
        for address in addresses {
            known.present.insert(address, true);
            known.listed.insert(address);
        }
    }

    /// Adds addresses supplied by another agent.
    pub(crate) fn add_referred(&self, addresses: impl IntoIterator<Item = SocketAddr>) {
        let mut known = self.lock();
        let referred = BTreeSet::from_iter(addresses);
        known.listed.extend(&referred);
        if known.referred.is_empty() {
            known.referred = referred;
        }
    }

    /// Records and saves the cluster's current members.
    pub(crate) fn set_members(&self, members: BTreeSet<SocketAddr>) {
        let mut known = self.lock();
        if !members.is_empty() && known.members != members {
            known.members = members;
            let written = state_file::write(&self.file, &known.members);
            if let Err(error) = written {
                tracing::warn!(error = %ports::fault::Chain(&error), "cannot save the list of members");
            }
        }
    }

    /// The last known members.
    pub(crate) fn members(&self) -> BTreeSet<SocketAddr> {
        self.lock().members.clone()
    }

    /// All known addresses, members first.
    pub(crate) fn all(&self) -> Vec<SocketAddr> {
        let known = self.lock();
        known.members.iter().chain(known.listed.difference(&known.members)).copied().collect()
    }

    /// All known addresses, starting at a member chosen by `host`, so that followers are spread
    /// over the members.
    pub(crate) fn follow_order(&self, host: &HostId) -> Vec<SocketAddr> {
        let known = self.lock();
        let first = if known.members.is_empty() { &known.referred } else { &known.members };
        let mut all: Vec<_> = first.iter().chain(known.listed.difference(first)).copied().collect();
        all[..first.len()].rotate_left(host_hash(host) % first.len().max(1));
        all
    }

    /// The member that relays for `host` in a large fleet, chosen by a hash of the host's name.
    /// Hosts that hash to the leader are spread over the other members, because the leader is
    /// the busiest. A leader change therefore reassigns only the hosts that hash to the old or
    /// the new leader.
    pub(crate) fn relay_for(&self, host: &HostId, leader: SocketAddr) -> Option<SocketAddr> {
        let mut members = Vec::from_iter(self.members());
        let hash = host_hash(host);
        let count = members.len();
        let index = hash.checked_rem(count)?;
        if members[index] != leader || count == 1 {
            return Some(members[index]);
        }
        members.remove(index);
        Some(members[hash / count % members.len()])
    }

    /// Whether a known agent has this IP address. Former hosts do not count, as their addresses may
    /// have been reassigned.
    pub(crate) fn contains_ip(&self, address: IpAddr) -> bool {
        let known = self.lock();
        let listed =
            known.listed.iter().filter(|address| known.present.get(address) != Some(&false));
        known.members.iter().chain(listed).any(|known| known.ip().to_canonical() == address)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Addresses> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The hash that distributes hosts over the members.
fn host_hash(host: &HostId) -> usize {
    host.as_str().bytes().map(usize::from).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn followers_are_spread_over_members_first() {
        let dir = tempfile::tempdir().unwrap();
        let peers = Peers::open(dir.path().join("peers.json"));
        let [other, voters @ ..] =
            [1, 2, 3, 4].map(|number| SocketAddr::from(([127, 0, 0, number], 7100)));
        peers.record_inventory([other]);
        peers.add_referred(voters);
        peers.add_referred([other]);
        let orders = ["h5", "h6", "h7"].map(|host| peers.follow_order(&host.parse().unwrap()));
        assert_eq!(orders.iter().map(|order| order[0]).collect::<BTreeSet<_>>(), voters.into());
        assert!(orders.iter().all(|order| order[3] == other));
        peers.set_members(voters.into());
        assert_eq!(peers.follow_order(&"h5".parse().unwrap()), orders[0]);
    }

    #[test]
    fn large_fleet_moves_followers_off_the_leader() {
        let dir = tempfile::tempdir().unwrap();
        let peers = Peers::open(dir.path().join("peers.json"));
        let voters = [1, 2, 3, 4, 5].map(|number| SocketAddr::from(([127, 0, 0, number], 7100)));
        let hosts: Vec<HostId> = (0..1000_u64)
            .map(|n| format!("i-{:017x}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15)).parse().unwrap())
            .collect();
        assert_eq!(peers.relay_for(&hosts[0], voters[0]), None);
        peers.set_members([voters[0]].into());
        assert_eq!(
            peers.relay_for(&hosts[0], voters[0]),
            Some(voters[0]),
            "the leader is the only member"
        );

        peers.set_members(voters.into());
        for leader in voters {
            let relay = |host| peers.relay_for(host, leader).unwrap();
            for voter in voters {
                let share = hosts.iter().filter(|host| relay(host) == voter).count();
                let expected = if voter == leader { 0..1 } else { 200..300 };
                assert!(
                    expected.contains(&share),
                    "{voter} has {share} hosts while {leader} leads"
                );
            }
            let first_choice = |host| peers.follow_order(host)[0];
            assert!(
                hosts
                    .iter()
                    .all(|host| first_choice(host) == leader || first_choice(host) == relay(host))
            );
        }
    }

    #[test]
    fn removed_hosts_address_is_tried_but_not_trusted() {
        let peers = Peers::open(PathBuf::new());
        let all = [1, 2, 3].map(|number| SocketAddr::from(([127, 0, 0, number], 7100)));
        peers.record_inventory([all[0], all[1]]);
        peers.add_referred([all[2]]);
        peers.record_inventory([all[0]]);
        assert_eq!(all.map(|address| peers.contains_ip(address.ip())), [true, false, true]);
        assert_eq!(peers.all(), all);
    }
}
