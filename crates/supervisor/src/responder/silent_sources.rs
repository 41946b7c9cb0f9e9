//! Finds the configured balancer networks (`balancer.from`) that send no health checks. The caller
//! supplies the time.
//!
//! The responder keeps this state, so that an agent's restart neither begins nor ends an outage.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::protocol::{Settings, SilentSource};

/// The extra time for a balancer that has never checked, because it may still be booting or being
/// set up.
const FIRST_CHECK_GRACE: Duration = Duration::from_secs(30);
/// The number of check intervals to wait before reporting a source as silent. A balancer that has
/// just come back needs this many checks to count as checking regularly.
const GRACE_INTERVALS: u32 = 3;

#[derive(Debug, Default, Serialize, Deserialize)]
struct Entry {
    has_checked: bool,
    missing_since: Option<Duration>,
}

/// The state of each entry of `from`, by its name.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct SilenceTracker(BTreeMap<String, Entry>);

impl SilenceTracker {
    /// Returns the silent entries, given the listed addresses that check regularly.
    pub(super) fn update(
        &mut self,
        settings: &Settings,
        active: &BTreeSet<IpAddr>,
        now: Duration,
    ) -> Vec<SilentSource> {
        let sources = sources(settings, active);
        self.0.retain(|source, _| sources.contains_key(source));
        let mut silences = Vec::new();
        for (source, is_active) in sources {
            let entry = self.0.entry(source.clone()).or_default();
            if is_active {
                *entry = Entry { has_checked: true, missing_since: None };
                continue;
            }
            let missing_for = now.saturating_sub(*entry.missing_since.get_or_insert(now));
            let extra = if entry.has_checked { Duration::ZERO } else { FIRST_CHECK_GRACE };
            if missing_for >= settings.interval * GRACE_INTERVALS + extra {
                silences.push(SilentSource { source, has_checked: entry.has_checked });
            }
        }
        silences
    }
}

/// Maps each entry of `from` to whether it sends checks. A whole network counts as one balancer,
/// because a cloud balancer's nodes change their addresses.
pub(super) fn sources(settings: &Settings, active: &BTreeSet<IpAddr>) -> BTreeMap<String, bool> {
    if settings.from.is_empty() {
        return [("localhost".to_owned(), !active.is_empty())].into();
    }
    let networks = settings.from.iter().filter_map(|(ip, prefix)| IpNet::new(*ip, *prefix).ok());
    networks
        .map(|network| {
            let is_address = network.prefix_len() == network.max_prefix_len();
            let name = if is_address { network.addr().to_string() } else { network.to_string() };
            (name, active.iter().any(|source| network.contains(source)))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the silent sources. `from` and `active` give each address by its last byte.
    fn silent(
        silences: &mut SilenceTracker,
        from: &[(u8, u8)],
        active: &[u8],
        second: u64,
    ) -> String {
        let ip = |last: u8| IpAddr::from([10, 0, 0, last]);
        let settings = Settings {
            listen: (ip(100), 8079).into(),
            service_ip: ip(100),
            ports: [8080].into(),
            serving: [].into(),
            probe: None,
            interval: Duration::from_secs(1),
            fall: 2,
            rise: 2,
            from: from.iter().map(|(last, prefix)| (ip(*last), *prefix)).collect(),
        };
        let active = active.iter().copied().map(ip).collect();
        let found = silences.update(&settings, &active, Duration::from_secs(second));
        found.into_iter().map(|it| it.source).collect()
    }

    #[test]
    fn new_balancer_gets_grace_period_for_first_check() {
        let silences = &mut SilenceTracker::default();
        let both = [(1, 32), (2, 32)];
        assert_eq!(silent(silences, &both[..1], &[1], 0), "");
        assert_eq!(silent(silences, &both, &[1], 100), "");
        assert_eq!(silent(silences, &both, &[1], 132), "");
        assert_eq!(silent(silences, &both, &[1], 133), "10.0.0.2");
        assert_eq!(silent(silences, &both[..1], &[1], 134), "");
        assert_eq!(silent(silences, &both, &[1], 135), "");
    }

    #[test]
    fn subnet_is_silent_only_if_all_addresses_are() {
        let silences = &mut SilenceTracker::default();
        let from = [(0, 24)];
        assert_eq!(silent(silences, &from, &[1, 2], 0), "");
        assert_eq!(silent(silences, &from, &[3], 50), "");
        assert_eq!(silent(silences, &from, &[], 100), "");
        assert_eq!(silent(silences, &from, &[], 103), "10.0.0.0/24");
        assert_eq!(silent(silences, &from, &[4], 104), "");
    }
}
