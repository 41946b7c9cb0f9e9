//! Cached state for one of a service's target groups.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use aws_sdk_elasticloadbalancingv2::types::{
    TargetDescription, TargetGroup, TargetHealthDescription, TargetTypeEnum,
};
use ports::{Fault, FaultKind};
use tokio::sync::OnceCell;

use super::preflight::Look;
use crate::Group;

/// Protocols of target groups that are behind an NLB.
const OF_NETWORK: [&str; 6] = ["TCP", "TLS", "UDP", "TCP_UDP", "QUIC", "TCP_QUIC"];

#[derive(Debug)]
pub(super) struct Member {
    pub(super) group: Group,
    pub(super) kind: OnceCell<Kind>,
    /// The cached drain time and when it was fetched. The lock prevents concurrent fetches.
    pub(super) drain: tokio::sync::Mutex<Option<(Instant, Duration)>>,
    pub(super) look: tokio::sync::Mutex<Look>,
    /// Keyed by target id and port.
    places: Mutex<BTreeMap<(String, i32), Place>>,
}

/// The immutable properties of a target group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Kind {
    pub(super) names: Names,
    /// The load balancer is an NLB.
    pub(super) is_network: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Names {
    Instance,
    Ip,
}

#[derive(Debug, Default)]
struct Place {
    /// The last observed registration parameters.
    registered: Option<TargetDescription>,
    /// When this agent deregistered the target. Cleared on registration.
    left: Option<Instant>,
}

impl Member {
    pub(super) fn new(group: Group) -> Self {
        Self {
            group,
            kind: OnceCell::new(),
            drain: tokio::sync::Mutex::default(),
            look: tokio::sync::Mutex::default(),
            places: Mutex::default(),
        }
    }

    fn places(&self) -> MutexGuard<'_, BTreeMap<(String, i32), Place>> {
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a target's zone and QUIC server id. The group discards them on deregistration, but may require them to
    /// register the target again.
    pub(super) fn learn(&self, found: &TargetHealthDescription) {
        let Some(target) = found.target() else { return };
        // Only IP targets accept a zone.
        let is_address = target.id().is_some_and(|id| id.parse::<IpAddr>().is_ok());
        let zone = target.availability_zone().filter(|_| is_address);
        if zone.is_some() || target.quic_server_id().is_some() {
            let registered = TargetDescription::builder()
                .set_id(target.id.clone())
                .set_port(target.port)
                .set_availability_zone(zone.map(str::to_owned))
                .set_quic_server_id(target.quic_server_id.clone())
                .build();
            self.places().entry(key(target)).or_default().registered = Some(registered);
        }
    }

    /// Adds the recorded zone and QUIC server id to the target, if there are any.
    pub(super) fn as_before(&self, named: TargetDescription) -> TargetDescription {
        let known = self.places().get(&key(&named)).and_then(|place| place.registered.clone());
        known.unwrap_or(named)
    }

    pub(super) fn has_joined(&self, named: &TargetDescription) {
        if let Some(place) = self.places().get_mut(&key(named)) {
            place.left = None;
        }
    }

    pub(super) fn has_left(&self, named: &TargetDescription) {
        self.places().entry(key(named)).or_default().left = Some(Instant::now());
    }

    /// Whether this agent deregistered the target within the last `time`.
    pub(super) fn left_within(&self, named: &TargetDescription, time: Duration) -> bool {
        let left = self.places().get(&key(named)).and_then(|place| place.left);
        left.is_some_and(|left| left.elapsed() < time)
    }
}

fn key(target: &TargetDescription) -> (String, i32) {
    (target.id().unwrap_or_default().to_owned(), target.port().unwrap_or_default())
}

/// Fails if the group's target type is unsupported.
pub(super) fn kind_of(group: &Group, found: &TargetGroup) -> Result<Kind, Fault> {
    let names = match found.target_type() {
        Some(TargetTypeEnum::Instance) => Names::Instance,
        Some(TargetTypeEnum::Ip) => Names::Ip,
        other => {
            let of = other.map_or("nothing", |other| other.as_str());
            let words = format!("its targets are of type {of}; only the types instance and ip are supported");
            return Err(Fault::new(
                FaultKind::Permanent,
                format!("describe target group {}", group.name),
                words,
            ));
        }
    };
    let is_network = found.protocol().is_some_and(|protocol| OF_NETWORK.contains(&protocol.as_str()));
    Ok(Kind { names, is_network })
}
