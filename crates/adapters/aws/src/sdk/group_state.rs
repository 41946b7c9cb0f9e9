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

use super::preflight::PreflightProgress;
use crate::Group;

/// Protocols of target groups that are behind an NLB.
const NLB_PROTOCOLS: [&str; 6] = ["TCP", "TLS", "UDP", "TCP_UDP", "QUIC", "TCP_QUIC"];

#[derive(Debug)]
pub(super) struct GroupState {
    pub(super) group: Group,
    pub(super) kind: OnceCell<Kind>,
    /// The cached drain time and when it was fetched. The lock prevents concurrent fetches.
    pub(super) drain: tokio::sync::Mutex<Option<(Instant, Duration)>>,
    pub(super) progress: tokio::sync::Mutex<PreflightProgress>,
    /// Keyed by target id and port.
    records: Mutex<BTreeMap<(String, i32), TargetRecord>>,
}

/// The immutable properties of a target group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Kind {
    pub(super) target_type: TargetType,
    /// The load balancer is an NLB.
    pub(super) is_network: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TargetType {
    Instance,
    Ip,
}

#[derive(Debug, Default)]
struct TargetRecord {
    /// The last observed registration parameters.
    registered: Option<TargetDescription>,
    /// When this agent deregistered the target. Cleared on registration.
    deregistered_at: Option<Instant>,
}

impl GroupState {
    pub(super) fn new(group: Group) -> Self {
        Self {
            group,
            kind: OnceCell::new(),
            drain: tokio::sync::Mutex::default(),
            progress: tokio::sync::Mutex::default(),
            records: Mutex::default(),
        }
    }

    fn records(&self) -> MutexGuard<'_, BTreeMap<(String, i32), TargetRecord>> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a target's zone and QUIC server id. The group discards them on deregistration, but
    /// may require them to register the target again.
    pub(super) fn save_parameters(&self, health: &TargetHealthDescription) {
        let Some(target) = health.target() else { return };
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
            self.records().entry(key(target)).or_default().registered = Some(registered);
        }
    }

    /// Adds the recorded zone and QUIC server id to the target, if there are any.
    pub(super) fn with_saved_parameters(
        &self,
        description: TargetDescription,
    ) -> TargetDescription {
        let saved =
            self.records().get(&key(&description)).and_then(|record| record.registered.clone());
        saved.unwrap_or(description)
    }

    pub(super) fn mark_registered(&self, description: &TargetDescription) {
        if let Some(record) = self.records().get_mut(&key(description)) {
            record.deregistered_at = None;
        }
    }

    pub(super) fn mark_deregistered(&self, description: &TargetDescription) {
        self.records().entry(key(description)).or_default().deregistered_at = Some(Instant::now());
    }

    /// Whether this agent deregistered the target within the last `time`.
    pub(super) fn deregistered_within(
        &self,
        description: &TargetDescription,
        time: Duration,
    ) -> bool {
        let deregistered_at =
            self.records().get(&key(description)).and_then(|record| record.deregistered_at);
        deregistered_at.is_some_and(|deregistered_at| deregistered_at.elapsed() < time)
    }
}

fn key(target: &TargetDescription) -> (String, i32) {
    (target.id().unwrap_or_default().to_owned(), target.port().unwrap_or_default())
}

/// Fails if the group's target type is unsupported.
pub(super) fn kind_of(group: &Group, description: &TargetGroup) -> Result<Kind, Fault> {
    let target_type = match description.target_type() {
        Some(TargetTypeEnum::Instance) => TargetType::Instance,
        Some(TargetTypeEnum::Ip) => TargetType::Ip,
        other => {
            let type_name = other.map_or("nothing", |other| other.as_str());
            let message = format!(
                "its targets are of type {type_name}; only the types instance and ip are supported"
            );
            return Err(Fault::new(
                FaultKind::Permanent,
                format!("describe target group {}", group.name),
                message,
            ));
        }
    };
    let is_network =
        description.protocol().is_some_and(|protocol| NLB_PROTOCOLS.contains(&protocol.as_str()));
    Ok(Kind { target_type, is_network })
}
