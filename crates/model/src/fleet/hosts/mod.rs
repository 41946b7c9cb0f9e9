//! A host as the fleet machine knows it.

mod availability;
mod departure;
pub(super) mod enrolment;
mod exclusion;
mod maintenance;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::SocketAddr,
};

use serde::{Deserialize, Serialize};

use crate::{
    Release, ReleaseId, Revision, ServiceName,
    fleet::{Change, Evidence, Failure, Operator, Overlap},
    system::SystemAssignment,
};

/// What a host's configuration says of a service, so that differences between hosts can be named.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declaration {
    /// Port of the service; 0 if it has none.
    pub port: u16,
    /// The probe, in words; none when a process that is up is enough.
    pub probe: Option<String>,
    /// The balancer, in words; none for a headless service.
    pub balancer: Option<String>,
    /// The address of the channel that it follows; none when it is pushed to only. Hosts may differ in it for a while.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub channel: Option<String>,
    /// Whether the host has `before_migrate`. It is recorded from fleet level 3 on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub backs_up: bool,
}

/// A host of the fleet.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Host {
    /// Identity of its state directory.
    pub state: String,
    /// Where its agent listens.
    pub address: SocketAddr,
    /// Its failure domain.
    pub zone: Option<String>,
    /// When it enrolled first; lower is older.
    pub enrolled: Revision,
    /// The run of its agent that said last who it is and what it declares.
    #[serde(default)]
    pub introduced_by: String,
    /// The `fleet_level` that its agent supports.
    pub level: u32,
    /// Why it is no more; kept, so that it stays a fact.
    pub departed: Option<Evidence>,
    /// The services it declares. Boxed, as a map of one has room for eleven.
    pub services: BTreeMap<ServiceName, Box<HostService>>,
}

/// One service on one host.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HostService {
    /// What the host's configuration says of it.
    pub declaration: Declaration,
    /// The release in soaked service; none before the first.
    pub current: Option<Release>,
    /// The change under way. Its presence is the slot.
    pub change: Option<Change>,
    /// Whether it is in service, as last reported.
    pub availability: Availability,
    /// Whether it has ever been in service: only then it is part of P1's sum.
    pub counted: bool,
    /// Taken out of P1's sum by an operator.
    pub excluded: Option<Operator>,
    /// Asked out of service for maintenance by an operator.
    pub parked: Option<Operator>,
    /// Releases that are staged here.
    pub staged: BTreeSet<ReleaseId>,
    /// Why the last attempt to stage a release failed.
    pub stage_trouble: BTreeMap<ReleaseId, String>,
    /// The last release that failed here; it is not tried again by itself.
    pub failed: Option<(ReleaseId, Failure)>,
    /// How often a change was given up in a row for reasons outside the release.
    pub abandoned: u32,
    /// Why it was given up last.
    pub abandoned_reason: Option<String>,
    /// Why it is not in service.
    pub out_reason: Option<String>,
    /// How often in a row it went back for reasons outside the release, its service stopped and started each time.
    #[serde(default)]
    pub setbacks: u32,
    /// Its second port, and what drains beside the release in service.
    #[serde(default, skip_serializing_if = "Overlap::is_none")]
    pub overlap: Overlap,
    /// For `@system`: the host's state, and the terms of its last grant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub system: Option<Box<SystemAssignment>>,
}

impl HostService {
    /// A service that was just declared.
    #[must_use]
    pub fn new(declaration: Declaration) -> Self {
        Self {
            declaration,
            current: None,
            change: None,
            availability: Availability::Out,
            counted: false,
            excluded: None,
            parked: None,
            staged: BTreeSet::new(),
            stage_trouble: BTreeMap::new(),
            failed: None,
            abandoned: 0,
            abandoned_reason: None,
            out_reason: None,
            setbacks: 0,
            overlap: Overlap::default(),
            system: None,
        }
    }

    /// The id of the release in soaked service.
    #[must_use]
    pub fn current_id(&self) -> Option<&ReleaseId> {
        self.current.as_ref().map(|release| &release.id)
    }

    /// Whether the host is part of P1's sum.
    #[must_use]
    pub fn counts_toward_capacity(&self) -> bool {
        self.counted && self.excluded.is_none()
    }

    /// Whether P1 takes it as out: anything but in service, or granted leave to go.
    #[must_use]
    pub fn is_out(&self) -> bool {
        self.availability != Availability::In || self.change.is_some()
    }
}

/// Whether a host is in service. Silent and unknown count as out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Availability {
    /// In service.
    In,
    /// Not in service.
    Out,
    /// Nobody knows: the host is silent.
    Unknown,
}

impl fmt::Display for Availability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::In => "in",
            Self::Out => "out",
            Self::Unknown => "unknown",
        })
    }
}
