//! One target group of a service, and what this agent has learned of it.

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
    /// What the group is.
    pub(super) kind: OnceCell<Kind>,
    /// How long its targets drain, and when that was asked. One asks at a time.
    pub(super) drain: tokio::sync::Mutex<Option<(Instant, Duration)>>,
    /// How far it was looked at before a change.
    pub(super) look: tokio::sync::Mutex<Look>,
    /// By id and port.
    places: Mutex<BTreeMap<(String, i32), Place>>,
}

/// What a target group is. It never changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Kind {
    pub(super) names: Names,
    /// Its load balancer is an NLB.
    pub(super) is_network: bool,
}

/// How targets are named in a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Names {
    Instance,
    Ip,
}

/// What is remembered of a target.
#[derive(Debug, Default)]
struct Place {
    /// As it was registered when it was seen last.
    registered: Option<TargetDescription>,
    /// When it was deregistered here, if it was not registered here since.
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

    /// Remembers how a target is registered. The group forgets it with the target, and some groups take none without a zone or a QUIC id.
    pub(super) fn learn(&self, found: &TargetHealthDescription) {
        let Some(target) = found.target() else { return };
        // Only addresses take a zone.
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

    /// The target as it was registered before, where more than its name was said.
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

    /// Whether it was deregistered here no longer ago than this.
    pub(super) fn left_within(&self, named: &TargetDescription, time: Duration) -> bool {
        let left = self.places().get(&key(named)).and_then(|place| place.left);
        left.is_some_and(|left| left.elapsed() < time)
    }
}

fn key(target: &TargetDescription) -> (String, i32) {
    (target.id().unwrap_or_default().to_owned(), target.port().unwrap_or_default())
}

/// What the group is, as it describes itself.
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
