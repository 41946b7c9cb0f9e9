//! How many connections those may have who have not shown who they are: too few to keep anybody else waiting.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

/// For all of them together.
const ALL: usize = 1024;
/// For one address.
const EACH: usize = 64;
/// For one address of the fleet, beside all others.
const HOST: usize = 4096;
/// Time between two lines in the log about refused callers: who writes them should not be a stranger.
const LINE: Duration = Duration::from_secs(1);

/// Room for those who have not shown who they are. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct HandshakeLimits {
    /// By whether it is an address of the fleet.
    inside: Arc<Mutex<HashMap<(bool, IpAddr), usize>>>,
    told: Arc<Mutex<Option<Instant>>>,
}

/// A place among them. It is free again when this is dropped.
#[derive(Debug)]
pub(crate) struct Place {
    of: HandshakeLimits,
    at: (bool, IpAddr),
}

impl HandshakeLimits {
    /// A place for somebody at this address, if there is one left. Hosts of the fleet have places of their own.
    pub(crate) fn enter(&self, address: IpAddr, is_host: bool) -> Option<Place> {
        // A program on this host can call from millions of addresses.
        let is_here = address.is_loopback() && !is_host;
        let at @ (is_host, _) =
            if is_here { (true, Ipv4Addr::LOCALHOST.into()) } else { (is_host, network(address)) };
        let mut inside = self.inside.lock().unwrap_or_else(PoisonError::into_inner);
        let strangers =
            inside.iter().filter(|((is_host, _), _)| !is_host).map(|(_, count)| count).sum::<usize>();
        if !is_host && ALL <= strangers {
            return None;
        }
        let own = inside.entry(at).or_default();
        let most = if is_host { HOST } else { EACH };
        if most <= *own {
            return None;
        }
        *own += 1;
        Some(Place { of: self.clone(), at })
    }

    /// Whether it is time for another line in the log.
    pub(crate) fn is_worth_a_line(&self) -> bool {
        let mut told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        let is_time = told.is_none_or(|last| LINE <= last.elapsed());
        if is_time {
            *told = Some(Instant::now());
        }
        is_time
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut inside = self.of.inside.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(own) = inside.get_mut(&self.at) {
            *own -= 1;
            if *own == 0 {
                inside.remove(&self.at);
            }
        }
    }
}

/// Whoever has one address of IPv6 has the 2^64 beside it as well.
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
    fn an_address_has_its_share_and_gives_it_back() {
        let strangers = HandshakeLimits::default();
        let [one, beside, other] =
            ["2001:db8::1", "2001:db8::2", "10.0.0.9"].map(|text| text.parse().unwrap());
        let mut places: Vec<_> = (0..EACH).map(|_| strangers.enter(one, false).unwrap()).collect();
        assert!(strangers.enter(beside, false).is_none(), "its neighbour is the same one");
        assert!(strangers.enter(other, false).is_some());
        places.pop();
        assert!(strangers.enter(beside, false).is_some());
        drop(places);
        assert!(strangers.inside.lock().unwrap().is_empty());
    }

    #[test]
    fn programs_on_this_host_have_one_share_and_take_no_place_of_others() {
        let strangers = HandshakeLimits::default();
        let here = (0x7f00_0002..).take(HOST + 1).map(Ipv4Addr::from_bits);
        let places: Vec<_> = here.filter_map(|address| strangers.enter(address.into(), false)).collect();
        assert_eq!(places.len(), HOST);
        assert!(strangers.enter("10.9.9.9".parse().unwrap(), false).is_some());
    }

    #[test]
    fn all_together_have_an_end_too() {
        let strangers = HandshakeLimits::default();
        let address = |number: usize| IpAddr::from([10, 0, 0, u8::try_from(number / EACH).unwrap()]);
        let places: Vec<_> =
            (0..ALL).map(|number| strangers.enter(address(number), false).unwrap()).collect();
        let other = "10.9.9.9".parse().unwrap();
        assert!(strangers.enter(other, false).is_none());
        assert!(strangers.enter(other, true).is_some(), "a host has its own");
        drop(places);
    }
}
