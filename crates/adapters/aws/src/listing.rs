//! Builds the host list from EC2 responses.
//!
//! Guarantees: a host that is missing from a response stays in the fleet. A terminated host stays
//! terminated, although EC2 forgets it within an hour.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use model::HostId;
use ports::{ListedHost, ListedState};

use crate::AddressKind;

/// Maximum number of terminated hosts to track. The replicated state holds the durable record of
/// hosts.
const MAX_TERMINATED: usize = 4096;

/// An instance in a `DescribeInstances` response.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct InstanceInfo {
    pub id: String,
    /// The state name, such as `running`.
    pub state: String,
    pub addresses: Addresses,
    pub zone: Option<String>,
    /// The Auto Scaling group.
    pub group: Option<String>,
    /// The first launch time, in Unix seconds.
    pub launched_secs: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Addresses {
    /// The primary private address.
    pub private_ipv4: Option<IpAddr>,
    pub public_ipv4: Option<IpAddr>,
    /// The first IPv6 address.
    pub ipv6: Option<IpAddr>,
}

impl Addresses {
    #[must_use]
    pub fn get(&self, kind: AddressKind) -> Option<IpAddr> {
        match kind {
            AddressKind::PrivateIpv4 => self.private_ipv4,
            AddressKind::PublicIpv4 => self.public_ipv4,
            AddressKind::Ipv6 => self.ipv6,
        }
    }
}

/// Picks the value for device index 0 from `(index, value)` pairs. EC2 lists interfaces in any
/// order, and instance metadata gives the agent the address of interface 0.
pub fn of_first_interface<T>(
    interfaces: impl IntoIterator<Item = (Option<i32>, Option<T>)>,
) -> Option<T> {
    interfaces.into_iter().find(|(index, _)| *index == Some(0))?.1
}

/// Escapes backslashes in an EC2 filter value.
#[must_use]
pub fn escape_filter_value(value: &str) -> String {
    value.replace('\\', r"\\")
}

/// The known state of the fleet's instances.
#[derive(Debug)]
pub struct Listing {
    address: AddressKind,
    port: u16,
    /// The hosts in the latest response, oldest first.
    hosts: Vec<ListedHost>,
    terminated: BTreeMap<HostId, ListedHost>,
    /// Hosts already reported as having no usable address.
    unreachable: BTreeSet<HostId>,
}

/// The result of applying a response.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ListingUpdate {
    pub changed: bool,
    /// New warnings to log.
    pub warnings: Vec<String>,
}

impl Listing {
    /// Creates an empty listing. `address` and `port` determine the agents' addresses.
    #[must_use]
    pub fn new(address: AddressKind, port: u16) -> Self {
        let (hosts, terminated, unreachable) = Default::default();
        Self { address, port, hosts, terminated, unreachable }
    }

    /// Present hosts, oldest first, followed by terminated hosts.
    #[must_use]
    pub fn all(&self) -> Vec<ListedHost> {
        self.hosts.iter().chain(self.terminated.values()).cloned().collect()
    }

    /// The number of present hosts.
    #[must_use]
    pub fn present(&self) -> usize {
        self.hosts.len()
    }

    /// The ids of present instances, grouped by zone.
    #[must_use]
    pub fn by_zone(&self) -> BTreeMap<String, Vec<String>> {
        let mut zones: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for listed in &self.hosts {
            zones
                .entry(listed.zone.clone().unwrap_or_default())
                .or_default()
                .push(listed.host.to_string());
        }
        zones
    }

    /// The subset of `hosts` known to be terminated.
    #[must_use]
    pub fn terminated_of(&self, hosts: &BTreeSet<HostId>) -> BTreeSet<HostId> {
        hosts.iter().filter(|host| self.terminated.contains_key(*host)).cloned().collect()
    }

    /// Applies a complete response to the tag query.
    pub fn apply(&mut self, response: Vec<InstanceInfo>) -> ListingUpdate {
        let mut update = ListingUpdate::default();
        let mut hosts = Vec::new();
        let mut unreachable = BTreeSet::new();
        for info in response {
            let Ok(host) = info.id.parse::<HostId>() else { continue };
            match info.state.as_str() {
                "terminated" => update.changed |= self.mark_terminated(host, &info),
                "pending" | "running" => match info.addresses.get(self.address) {
                    Some(ip) => hosts.push(self.listed(host, ip, info)),
                    None => {
                        if !self.unreachable.contains(&host) {
                            update.warnings.push(format!(
                                "{host} has no {}, so it is not listed: give it one, or set inventory.address",
                                self.address.display_name()
                            ));
                        }
                        unreachable.insert(host);
                    }
                },
                // The instance is down but may return. Omitting it does not remove it from the
                // fleet.
                _ => {}
            }
        }
        hosts.sort_by(|a, b| (a.launched, &a.host).cmp(&(b.launched, &b.host)));
        hosts.dedup_by(|a, b| a.host == b.host);
        // Termination is final, even if a stale response lists the instance as running.
        hosts.retain(|listed| !self.terminated.contains_key(&listed.host));
        update.changed |= hosts != self.hosts;
        (self.hosts, self.unreachable) = (hosts, unreachable);
        update
    }

    /// Applies a response to a query by instance id, recording only terminations. The tag query can
    /// miss these, because EC2 may drop a terminated instance's tags first.
    pub fn apply_terminations(&mut self, response: &[InstanceInfo]) -> ListingUpdate {
        let mut update = ListingUpdate::default();
        for info in response.iter().filter(|info| info.state == "terminated") {
            if let Ok(host) = info.id.parse() {
                update.changed |= self.mark_terminated(host, info);
            }
        }
        update
    }

    fn listed(&self, host: HostId, ip: IpAddr, info: InstanceInfo) -> ListedHost {
        ListedHost {
            host,
            address: SocketAddr::new(ip, self.port),
            zone: info.zone,
            group: info.group,
            launched: info.launched_secs,
            state: ListedState::Present,
        }
    }

    /// Returns whether the termination was newly recorded.
    fn mark_terminated(&mut self, host: HostId, info: &InstanceInfo) -> bool {
        if self.terminated.contains_key(&host) || self.terminated.len() >= MAX_TERMINATED {
            return false;
        }
        // A terminated instance has no address, so keep the last known one.
        let last =
            self.hosts.iter().find(|listed| listed.host == host).map(|listed| listed.address);
        let unspecified = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), self.port);
        let listed = ListedHost {
            host: host.clone(),
            address: last.unwrap_or(unspecified),
            zone: info.zone.clone(),
            group: None,
            launched: info.launched_secs,
            state: ListedState::Terminated,
        };
        self.hosts.retain(|listed| listed.host != host);
        self.terminated.insert(host, listed);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instance(id: &str, state: &str, ip: &str, launched_secs: u64) -> InstanceInfo {
        let private_ipv4 = ip.parse().ok();
        let addresses = Addresses { private_ipv4, ..Addresses::default() };
        InstanceInfo {
            id: id.into(),
            state: state.into(),
            addresses,
            zone: Some("a".into()),
            group: None,
            launched_secs,
        }
    }

    fn listing() -> Listing {
        Listing::new(AddressKind::PrivateIpv4, 7100)
    }

    fn names(listing: &Listing) -> Vec<(String, ListedState)> {
        listing.all().into_iter().map(|listed| (listed.host.to_string(), listed.state)).collect()
    }

    fn host(name: &str) -> HostId {
        name.parse().unwrap()
    }

    #[test]
    fn ipv6_address_comes_from_first_interface() {
        let ip = |text: &str| text.parse::<IpAddr>().ok();
        let first = (Some(0), ip("fd00::1"));
        let second = (Some(1), ip("fd00::2"));
        assert_eq!(of_first_interface([second, first]), ip("fd00::1"));
        assert_eq!(
            of_first_interface([second, (Some(0), None)]),
            None,
            "other interfaces are ignored"
        );
        assert_eq!(of_first_interface([(None, ip("fd00::3"))]), None);
    }

    #[test]
    fn instances_are_listed_oldest_first() {
        let mut listing = listing();
        let update = listing.apply(vec![
            instance("i-b", "running", "10.0.0.2", 20),
            instance("i-a", "pending", "10.0.0.1", 20),
            instance("i-c", "running", "10.0.0.3", 10),
        ]);
        assert!(update.changed && update.warnings.is_empty(), "{update:?}");
        let all = listing.all();
        let order: Vec<&str> = all.iter().map(|listed| listed.host.as_str()).collect();
        assert_eq!(order, ["i-c", "i-a", "i-b"]);
        assert_eq!(all[0].address, "10.0.0.3:7100".parse().unwrap());
        assert_eq!((all[0].launched, all[0].zone.as_deref()), (10, Some("a")));
    }

    #[test]
    fn stopped_and_stopping_instances_are_omitted() {
        let mut listing = listing();
        let states =
            ["running", "stopping", "stopped", "shutting-down", "terminated", "hibernated"];
        let response =
            states.iter().map(|state| instance(&format!("i-{state}"), state, "10.0.0.1", 1));
        listing.apply(response.collect());
        let expected = [
            ("i-running".to_owned(), ListedState::Present),
            ("i-terminated".to_owned(), ListedState::Terminated),
        ];
        assert_eq!(names(&listing), expected);
    }

    #[test]
    fn termination_survives_empty_and_stale_responses() {
        let mut listing = listing();
        listing.apply(vec![instance("i-a", "running", "10.0.0.1", 1)]);
        assert!(listing.apply(vec![instance("i-a", "terminated", "", 1)]).changed);
        let gone = [("i-a".to_owned(), ListedState::Terminated)];
        assert_eq!(names(&listing), gone);
        assert_eq!(
            listing.all()[0].address,
            "10.0.0.1:7100".parse().unwrap(),
            "last known address"
        );
        assert!(!listing.apply(vec![]).changed, "empty response");
        assert_eq!(names(&listing), gone);
        assert!(
            !listing.apply(vec![instance("i-a", "running", "10.0.0.1", 1)]).changed,
            "stale response"
        );
        assert_eq!(names(&listing), gone);
    }

    #[test]
    fn termination_is_detected_after_tag_removal() {
        let mut listing = listing();
        listing.apply(vec![
            instance("i-a", "running", "10.0.0.1", 1),
            instance("i-b", "running", "10.0.0.2", 2),
        ]);
        listing.apply(vec![]);
        assert_eq!(names(&listing), [], "not listed, and not terminated either");
        let wanted = BTreeSet::from([host("i-a"), host("i-b")]);
        assert_eq!(listing.terminated_of(&wanted), BTreeSet::new());
        let states =
            [instance("i-a", "terminated", "", 1), instance("i-b", "running", "10.0.0.2", 2)];
        assert!(listing.apply_terminations(&states).changed);
        assert!(!listing.apply_terminations(&states).changed, "only once");
        assert_eq!(listing.terminated_of(&wanted), BTreeSet::from([host("i-a")]));
    }

    #[test]
    fn missing_address_omits_instance_and_warns_once() {
        let mut listing = Listing::new(AddressKind::Ipv6, 7100);
        let response = || vec![instance("i-a", "running", "10.0.0.1", 1)];
        let update = listing.apply(response());
        let warning =
            "i-a has no IPv6 address, so it is not listed: give it one, or set inventory.address";
        assert_eq!(update.warnings, [warning]);
        assert_eq!(listing.apply(response()), ListingUpdate::default());
        listing.apply(vec![]);
        assert_eq!(listing.apply(response()).warnings, [warning], "warns again after reappearing");
    }

    #[test]
    fn duplicate_instance_is_listed_once() {
        let mut listing = listing();
        listing.apply(vec![
            instance("i-a", "running", "10.0.0.1", 1),
            instance("i-a", "running", "10.0.0.1", 1),
        ]);
        assert_eq!(listing.all().len(), 1);
    }
}
