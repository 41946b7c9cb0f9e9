//! Who may be asked: the addresses of other agents, from the inventory and from what the group said last.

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
    inner: Arc<Mutex<Known>>,
    file: PathBuf,
}

#[derive(Debug, Default)]
struct Known {
    listed: BTreeSet<SocketAddr>,
    members: BTreeSet<SocketAddr>,
    /// Those that were named first: a newcomer has joined through them.
    named: BTreeSet<SocketAddr>,
    /// All that the inventory has ever listed, and whether it still does.
    present: BTreeMap<SocketAddr, bool>,
}

impl Peers {
    /// With what an earlier run wrote down in `file`; one that cannot be read only means that nobody is known yet.
    pub(crate) fn open(file: PathBuf) -> Self {
        let members = state_file::read(&file).ok().flatten().unwrap_or_default();
        Self { inner: Arc::new(Mutex::new(Known { members, ..Known::default() })), file }
    }

    /// The inventory lists these now. The others are still asked, as a list may be partial.
    pub(crate) fn listed(&self, addresses: impl IntoIterator<Item = SocketAddr>) {
        let mut known = self.lock();
        known.present.values_mut().for_each(|is_present| *is_present = false);
        for address in addresses {
            known.present.insert(address, true);
            known.listed.insert(address);
        }
    }

    /// Another agent has named these.
    pub(crate) fn named(&self, addresses: impl IntoIterator<Item = SocketAddr>) {
        let (mut known, named) = (self.lock(), BTreeSet::from_iter(addresses));
        known.listed.extend(&named);
        if known.named.is_empty() {
            known.named = named;
        }
    }

    /// The group has these members now.
    pub(crate) fn are(&self, members: BTreeSet<SocketAddr>) {
        let mut known = self.lock();
        if !members.is_empty() && known.members != members {
            known.members = members;
            let written = state_file::write(&self.file, &known.members);
            if let Err(error) = written {
                tracing::warn!(error = %ports::fault::Chain(&error), "remember the members");
            }
        }
    }

    /// Those that the group has, as it said last.
    pub(crate) fn members(&self) -> BTreeSet<SocketAddr> {
        self.lock().members.clone()
    }

    /// All that are known, members of the group first.
    pub(crate) fn all(&self) -> Vec<SocketAddr> {
        let known = self.lock();
        known.members.iter().chain(known.listed.difference(&known.members)).copied().collect()
    }

    /// The same, beginning with a member that depends on `host`, so that the members share the hosts that follow.
    pub(crate) fn to_follow(&self, host: &HostId) -> Vec<SocketAddr> {
        let known = self.lock();
        let first = if known.members.is_empty() { &known.named } else { &known.members };
        let mut all: Vec<_> = first.iter().chain(known.listed.difference(first)).copied().collect();
        all[..first.len()].rotate_left(lot(host) % first.len().max(1));
        all
    }

    /// The member that relays for `host` in a large fleet. The leader has the most to do, so its share goes to the others. When the lead moves,
    /// only the shares of the old and the new leader do.
    pub(crate) fn to_relay(&self, host: &HostId, leader: SocketAddr) -> Option<SocketAddr> {
        let mut members = Vec::from_iter(self.members());
        let (lot, all) = (lot(host), members.len());
        let place = lot.checked_rem(all)?;
        if members[place] != leader || all == 1 {
            return Some(members[place]);
        }
        members.remove(place);
        Some(members[lot / all % members.len()])
    }

    /// Whether an agent that is known is at this address. That of a former host may be anybody's by now.
    pub(crate) fn has(&self, address: IpAddr) -> bool {
        let known = self.lock();
        let listed = known.listed.iter().filter(|address| known.present.get(address) != Some(&false));
        known.members.iter().chain(listed).any(|known| known.ip().to_canonical() == address)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Known> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A number by which hosts are shared out.
fn lot(host: &HostId) -> usize {
    host.as_str().bytes().map(usize::from).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_share_the_followers_and_come_before_other_hosts() {
        let dir = tempfile::tempdir().unwrap();
        let members = Peers::open(dir.path().join("peers.json"));
        let [other, voters @ ..] = [1, 2, 3, 4].map(|number| SocketAddr::from(([127, 0, 0, number], 7100)));
        members.listed([other]);
        members.named(voters);
        members.named([other]);
        let orders = ["h5", "h6", "h7"].map(|host| members.to_follow(&host.parse().unwrap()));
        assert_eq!(orders.iter().map(|order| order[0]).collect::<BTreeSet<_>>(), voters.into());
        assert!(orders.iter().all(|order| order[3] == other));
        members.are(voters.into());
        assert_eq!(members.to_follow(&"h5".parse().unwrap()), orders[0]);
    }

    #[test]
    fn the_leaders_share_of_a_large_fleet_goes_to_the_other_members_evenly() {
        let dir = tempfile::tempdir().unwrap();
        let members = Peers::open(dir.path().join("peers.json"));
        let voters = [1, 2, 3, 4, 5].map(|number| SocketAddr::from(([127, 0, 0, number], 7100)));
        let hosts: Vec<HostId> = (0..1000_u64)
            .map(|n| format!("i-{:017x}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15)).parse().unwrap())
            .collect();
        assert_eq!(members.to_relay(&hosts[0], voters[0]), None);
        members.are([voters[0]].into());
        assert_eq!(members.to_relay(&hosts[0], voters[0]), Some(voters[0]), "there is no other");

        members.are(voters.into());
        for leader in voters {
            let own = |host| members.to_relay(host, leader).unwrap();
            for voter in voters {
                let share = hosts.iter().filter(|host| own(host) == voter).count();
                let even = if voter == leader { 0..1 } else { 200..300 };
                assert!(even.contains(&share), "{voter} has {share} hosts while {leader} leads");
            }
            let usual = |host| members.to_follow(host)[0];
            assert!(hosts.iter().all(|host| usual(host) == leader || usual(host) == own(host)));
        }
    }

    #[test]
    fn a_former_hosts_address_is_still_asked_and_no_longer_trusted() {
        let members = Peers::open(PathBuf::new());
        let all = [1, 2, 3].map(|number| SocketAddr::from(([127, 0, 0, number], 7100)));
        members.listed([all[0], all[1]]);
        members.named([all[2]]);
        members.listed([all[0]]);
        assert_eq!(all.map(|address| members.has(address.ip())), [true, false, true]);
        assert_eq!(members.all(), all);
    }
}
