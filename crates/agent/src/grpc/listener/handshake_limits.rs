//! Limits unauthenticated connections, so that they cannot crowd out other callers.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

/// The limit for all addresses outside the fleet together.
const MAX_TOTAL: usize = 1024;
/// The limit for one address outside the fleet.
const MAX_PER_ADDRESS: usize = 64;
/// The limit for one fleet address, which does not count towards [`MAX_TOTAL`].
const MAX_PER_FLEET_ADDRESS: usize = 4096;
/// The minimum time between log lines about refused callers, so that they cannot flood the log.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Counts unauthenticated connections. Clones share the counts.
#[derive(Debug, Clone, Default)]
pub(crate) struct HandshakeLimits {
    /// Keyed by whether the address belongs to the fleet, and by the address.
    counts: Arc<Mutex<HashMap<(bool, IpAddr), usize>>>,
    last_logged: Arc<Mutex<Option<Instant>>>,
}

/// Counts one connection until it is dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    limits: HandshakeLimits,
    key: (bool, IpAddr),
}

impl HandshakeLimits {
    /// Returns a permit for this address, unless a limit is reached. Fleet hosts have reserved
    /// capacity.
    pub(crate) fn acquire(&self, address: IpAddr, is_host: bool) -> Option<Permit> {
        // A local program can connect from millions of loopback addresses, so they share one count.
        let is_local = address.is_loopback() && !is_host;
        let key @ (is_host, _) =
            if is_local { (true, Ipv4Addr::LOCALHOST.into()) } else { (is_host, network(address)) };
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let outside_fleet = counts
            .iter()
            .filter(|((is_host, _), _)| !is_host)
            .map(|(_, count)| count)
            .sum::<usize>();
        if !is_host && outside_fleet >= MAX_TOTAL {
            return None;
        }
        let count = counts.entry(key).or_default();
        let limit = if is_host { MAX_PER_FLEET_ADDRESS } else { MAX_PER_ADDRESS };
        if limit <= *count {
            return None;
        }
        *count += 1;
        Some(Permit { limits: self.clone(), key })
    }

    /// Rate-limits the log lines about refused callers.
    pub(crate) fn should_log(&self) -> bool {
        let mut last_logged = self.last_logged.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = last_logged.is_none_or(|last| last.elapsed() >= LOG_INTERVAL);
        if is_due {
            *last_logged = Some(Instant::now());
        }
        is_due
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut counts = self.limits.counts.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count) = counts.get_mut(&self.key) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.key);
            }
        }
    }
}

/// Groups IPv6 addresses by /64, because the owner of one address controls the whole prefix.
fn network(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_is_limited_and_dropped_permits_are_freed() {
        let limits = HandshakeLimits::default();
        let [one, neighbour, other] =
            ["2001:db8::1", "2001:db8::2", "10.0.0.9"].map(|text| text.parse().unwrap());
        let mut permits: Vec<_> =
            (0..MAX_PER_ADDRESS).map(|_| limits.acquire(one, false).unwrap()).collect();
        assert!(limits.acquire(neighbour, false).is_none(), "addresses in one /64 share a limit");
        assert!(limits.acquire(other, false).is_some());
        permits.pop();
        assert!(limits.acquire(neighbour, false).is_some());
        drop(permits);
        assert!(limits.counts.lock().unwrap().is_empty());
    }

    #[test]
    fn loopback_addresses_share_one_separate_limit() {
        let limits = HandshakeLimits::default();
        let local = (0x7f00_0002..).take(MAX_PER_FLEET_ADDRESS + 1).map(Ipv4Addr::from_bits);
        let permits: Vec<_> =
            local.filter_map(|address| limits.acquire(address.into(), false)).collect();
        assert_eq!(permits.len(), MAX_PER_FLEET_ADDRESS);
        assert!(limits.acquire("10.9.9.9".parse().unwrap(), false).is_some());
    }

    #[test]
    fn the_total_is_limited_except_for_fleet_hosts() {
        let limits = HandshakeLimits::default();
        let address = |number: usize| {
            IpAddr::from([10, 0, 0, u8::try_from(number / MAX_PER_ADDRESS).unwrap()])
        };
        let permits: Vec<_> =
            (0..MAX_TOTAL).map(|number| limits.acquire(address(number), false).unwrap()).collect();
        let other = "10.9.9.9".parse().unwrap();
        assert!(limits.acquire(other, false).is_none());
        assert!(limits.acquire(other, true).is_some(), "fleet hosts have reserved capacity");
        drop(permits);
    }
}
