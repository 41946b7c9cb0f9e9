//! The balancer: where it sends requests, and how it answers when it is asked.

use std::{collections::VecDeque, time::Duration};

use model::host::TargetHealth;

use super::{Happening, SPOTS, Spot, World};
use crate::{At, ServiceNo, scenario::Ill};

/// How far back its answers can lie, in milliseconds.
const MEMORY: u64 = 5_000;
/// Between two looks at a target, at the least and at the most, in milliseconds.
const LOOKS: (u64, u64) = (50, 1_500);

/// One balancer, with a target for each instance and side of each host.
#[derive(Debug, Clone, Default)]
pub(crate) struct Balancer {
    pub(crate) targets: Vec<[Target; SPOTS]>,
    pub(crate) throttled: u32,
    pub(crate) slow: u32,
    pub(crate) answers_lost: u32,
    pub(crate) stale: u64,
    pub(crate) registers_late: u64,
    pub(crate) drains: Option<u64>,
}

/// A target.
#[derive(Debug, Clone, Default)]
pub(crate) struct Target {
    pub(crate) place: Place,
    /// What it was found to be when it was looked at last.
    found: Option<bool>,
    /// Times that it was deregistered: what was asked for before and comes late is void.
    pub(crate) leaves: u64,
    /// When it was deregistered last.
    pub(crate) left: At,
    /// Since when it gets requests without a break.
    pub(crate) in_service_since: Option<At>,
    /// When it got requests first since it was registered last.
    pub(crate) first_in_service: Option<At>,
    /// What was so, and since when.
    past: VecDeque<(At, TargetHealth)>,
    looks: bool,
}

/// Whether it is registered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Place {
    #[default]
    Absent,
    Registered,
    /// Requests that were on their way go on until then.
    Draining(At),
}

impl World {
    /// What is so.
    pub(crate) fn standing(&self, spot: Spot) -> TargetHealth {
        let target = self.target(spot);
        match (target.place, target.found) {
            (Place::Absent, _) => TargetHealth::Absent,
            (Place::Draining(until), _) if until <= self.at => TargetHealth::Absent,
            (Place::Draining(_), _) => TargetHealth::Draining,
            (Place::Registered, None) => TargetHealth::Initial,
            (Place::Registered, Some(true)) => TargetHealth::InService,
            (Place::Registered, Some(false)) => TargetHealth::Unhealthy { reason: "timeout".into() },
        }
    }

    /// What it says: what is so, or what was.
    pub(crate) fn says(&self, spot: Spot) -> TargetHealth {
        let balancer = &self.balancers[spot.service];
        let then = self.at.saturating_sub(balancer.stale);
        if balancer.stale == 0 {
            return self.standing(spot);
        }
        let past = self.target(spot).past.iter().rev().find(|(at, _)| *at <= then);
        past.map_or_else(|| self.standing(spot), |(_, was)| was.clone())
    }

    /// Its answer for several targets as one: the worst, unless all agree.
    pub(super) fn says_of(&self, spots: &[Spot]) -> TargetHealth {
        let all: Vec<_> = spots.iter().map(|spot| self.says(*spot)).collect();
        let unhealthy = all.iter().find(|one| matches!(one, TargetHealth::Unhealthy { .. }));
        let have_left = all.iter().all(|one| matches!(one, TargetHealth::Absent | TargetHealth::Draining));
        match unhealthy.or(all.first().filter(|first| all.iter().all(|one| one == *first))) {
            Some(health) => health.clone(),
            None if have_left => TargetHealth::Draining,
            None => TargetHealth::Initial,
        }
    }

    /// Whether it sends requests to this host.
    pub(crate) fn routes(&self, spot: Spot) -> bool {
        self.standing(spot) == TargetHealth::InService
    }

    pub(super) fn register(&mut self, spot: Spot) {
        if self.target(spot).place == Place::Registered {
            return;
        }
        self.place(spot, Place::Registered);
        self.balancer_will_look(spot);
    }

    /// It is registered late, unless it has left meanwhile.
    pub(super) fn registers(&mut self, spot: Spot, leaves: u64) {
        if self.target(spot).leaves == leaves {
            self.register(spot);
        }
    }

    pub(super) fn deregister(&mut self, spot: Spot) {
        self.target_mut(spot).leaves += 1;
        if self.target(spot).place != Place::Registered {
            return;
        }
        let drain = self.drain_of(spot.service);
        self.target_mut(spot).left = self.at;
        self.place(spot, Place::Draining(self.at + drain));
    }

    fn drain_of(&self, service: ServiceNo) -> u64 {
        self.balancers[service].drains.unwrap_or(self.scenario.service(service).drain.ms())
    }

    /// How long a drain that begins now takes, as it says itself: one balancer of four tells, one tells what it usually takes, whatever is the
    /// matter now, and two say nothing.
    pub(super) fn tells_drain(&self, service: ServiceNo) -> Option<Duration> {
        let usual = self.scenario.service(service).drain.ms();
        match usual % 4 {
            0 => Some(Duration::from_millis(self.drain_of(service))),
            1 => Some(Duration::from_millis(usual)),
            _ => None,
        }
    }

    /// It forgets a target, as if somebody else had deregistered it.
    pub(super) fn lose(&mut self, spot: Spot) {
        if self.target(spot).place == Place::Registered {
            self.place(spot, Place::Absent);
        }
    }

    fn place(&mut self, spot: Spot, place: Place) {
        let target = self.target_mut(spot);
        target.place = place;
        target.found = None;
        if place == Place::Registered {
            target.first_in_service = None;
        }
        self.told(|| format!("balancer: {spot} is {place:?}"));
        self.noted(spot);
    }

    fn noted(&mut self, spot: Spot) {
        let at = self.at;
        let now = self.standing(spot);
        let target = self.target_mut(spot);
        if now == TargetHealth::InService {
            target.in_service_since.get_or_insert(at);
            target.first_in_service.get_or_insert(at);
        } else {
            target.in_service_since = None;
        }
        while target.past.len() > 1 && target.past[1].0 + MEMORY < at {
            target.past.pop_front();
        }
        target.past.push_back((at, now));
        self.users_see(spot);
    }

    /// It looks at a target again, some time from now.
    pub(super) fn balancer_will_look(&mut self, spot: Spot) {
        let target = self.target_mut(spot);
        if target.looks || target.place != Place::Registered {
            return;
        }
        target.looks = true;
        let (least, most) = LOOKS;
        let after = self.chance.between(least, most);
        self.later(after, Happening::Check { spot });
    }

    pub(super) fn check(&mut self, spot: Spot) {
        let sick = self
            .keeper(spot)
            .process()
            .is_some_and(|process| self.ill(spot, &process.release) == Some(Ill::Sick));
        let healthy = self.serves(spot) && !sick;
        let target = self.target_mut(spot);
        target.looks = false;
        if target.place != Place::Registered || target.found == Some(healthy) {
            return;
        }
        target.found = Some(healthy);
        self.told(|| format!("balancer: {spot} is found {}", if healthy { "healthy" } else { "sick" }));
        self.noted(spot);
    }
}
