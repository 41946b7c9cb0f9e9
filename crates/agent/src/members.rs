//! Who may be asked: the addresses of other agents, from the inventory and from what the group said last.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
};

use model::HostId;

use crate::durable;

/// The addresses of other agents. Clones share them.
#[derive(Debug, Clone)]
pub struct Members {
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

impl Members {
    /// With what an earlier run wrote down in `file`; one that cannot be read only means that nobody is known yet.
    #[must_use]
    pub fn open(file: PathBuf) -> Self {
        let members = durable::read(&file).ok().flatten().unwrap_or_default();
        Self { inner: Arc::new(Mutex::new(Known { members, ..Known::default() })), file }
    }

    /// The inventory lists these now. The others are still asked, as a list may be partial.
    pub fn listed(&self, addresses: impl IntoIterator<Item = SocketAddr>) {
        let mut known = self.lock();
        known.present.values_mut().for_each(|is_present| *is_present = false);
        for address in addresses {
            known.present.insert(address, true);
            known.listed.insert(address);
        }
    }

    /// Another agent has named these.
    pub fn named(&self, addresses: impl IntoIterator<Item = SocketAddr>) {
        let (mut known, named) = (self.lock(), BTreeSet::from_iter(addresses));
        known.listed.extend(&named);
        if known.named.is_empty() {
            known.named = named;
        }
    }

    /// The group has these members now.
    pub fn are(&self, members: BTreeSet<SocketAddr>) {
        let mut known = self.lock();
        if !members.is_empty() && known.members != members {
            known.members = members;
            let written = durable::write(&self.file, &known.members);
            if let Err(error) = written {
                tracing::warn!(error = %ports::fault::Chain(&error), "remember the members");
            }
        }
    }

    /// Those that the group has, as it said last.
    #[must_use]
    pub fn members(&self) -> BTreeSet<SocketAddr> {
        self.lock().members.clone()
    }

    /// All that are known, members of the group first.
    #[must_use]
    pub fn all(&self) -> Vec<SocketAddr> {
        let known = self.lock();
        known.members.iter().chain(known.listed.difference(&known.members)).copied().collect()
    }

    /// The same, beginning with a member that depends on `host`, so that the members share the hosts that follow.
    #[must_use]
    pub fn to_follow(&self, host: &HostId) -> Vec<SocketAddr> {
        let known = self.lock();
        let first = if known.members.is_empty() { &known.named } else { &known.members };
        let mut all: Vec<_> = first.iter().chain(known.listed.difference(first)).copied().collect();
        let sum: usize = host.as_str().bytes().map(usize::from).sum();
        all[..first.len()].rotate_left(sum % first.len().max(1));
        all
    }

    /// Whether an agent that is known is at this address. That of a former host may be anybody's by now.
    #[must_use]
    pub fn has(&self, address: IpAddr) -> bool {
        let known = self.lock();
        let listed = known.listed.iter().filter(|address| known.present.get(address) != Some(&false));
        known.members.iter().chain(listed).any(|known| known.ip().to_canonical() == address)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Known> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_share_the_followers_and_come_before_other_hosts() {
        let dir = tempfile::tempdir().unwrap();
        let members = Members::open(dir.path().join("peers.json"));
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
    fn a_former_hosts_address_is_still_asked_and_no_longer_trusted() {
        let members = Members::open(PathBuf::new());
        let all = [1, 2, 3].map(|number| SocketAddr::from(([127, 0, 0, number], 7100)));
        members.listed([all[0], all[1]]);
        members.named([all[2]]);
        members.listed([all[0]]);
        assert_eq!(all.map(|address| members.has(address.ip())), [true, false, true]);
        assert_eq!(members.all(), all);
    }
}
