//! The replicated record of each host, and the commands that change its membership and
//! availability.

mod availability;
pub(super) mod data_host;
pub(super) mod data_receipt;
pub(super) mod data_restore;
mod departure;
pub(super) mod enrolment;
mod exclusion;
mod lost;
mod maintenance;
mod survival;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::SocketAddr,
};

use serde::{Deserialize, Serialize};

use crate::{
    Release, ReleaseId, Revision, ServiceName,
    fleet::{Disk, Evidence, Failure, Operator, Overlap, PhaseKind, Service, UpgradeLock},
    secrets::StoredSecrets,
    system::SystemAssignment,
};

/// A summary of a host's configuration for one service, used to report differences between hosts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declaration {
    /// Port of the service; 0 if it has none.
    pub port: u16,
    /// A description of the probe. `None` if a running process counts as healthy.
    pub probe: Option<String>,
    /// A description of the load balancer. `None` for a headless service.
    pub balancer: Option<String>,
    /// The address of the service's channel, if any. Hosts may temporarily disagree on it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub channel: Option<String>,
    /// Whether the host has `before_migrate`. It is recorded from fleet level 3 on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub backs_up: bool,
    /// Whether the service has `ready = "notify"`. It is recorded from fleet level 4 on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub notifies: bool,
    /// Whether the host has `beside_fallback`. It is recorded from fleet level 5 on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub beside_fallback: bool,
    /// Whether the host has `jobs = false`. It is recorded from fleet level 5 on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub declines_jobs: bool,
}

impl Declaration {
    /// The description of every balancer that has no target groups.
    pub const OWN_BALANCER: &str = "health checks or a program";

    pub(in crate::fleet) fn has_target_group(&self) -> bool {
        self.balancer.as_deref().is_some_and(|balancer| balancer != Self::OWN_BALANCER)
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Host {
    /// The id of the host's state directory.
    pub state: String,
    /// The ids that the directory had before `reset-cluster`. Recorded from fleet level 6 on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_states: Vec<String>,
    /// The agent's listen address.
    pub address: SocketAddr,
    /// The host's failure domain.
    pub zone: Option<String>,
    /// The revision of the host's first enrolment.
    pub enrolled: Revision,
    /// The agent process that last enrolled the host.
    #[serde(default)]
    #[serde(rename = "introduced_by")]
    pub enrolled_by: String,
    /// The highest fleet level that the agent supports.
    pub level: u32,
    /// Set once the host is terminated or removed. The record remains as a tombstone.
    pub departed: Option<Evidence>,
    /// The declared services. Boxed, because a `BTreeMap` node allocates room for eleven values.
    pub services: BTreeMap<ServiceName, Box<HostService>>,
}

/// One service on one host.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HostService {
    pub declaration: Declaration,
    /// The release that last passed its soak here. `None` if the host runs no release.
    pub current: Option<Release>,
    /// The host's upgrade lock, while it has a change in progress.
    pub change: Option<UpgradeLock>,
    /// The last reported availability.
    pub availability: Availability,
    /// Whether the host has been in service. Only then does it count toward capacity (P1).
    pub counted: bool,
    /// The operator who excluded the host.
    pub excluded: Option<Operator>,
    /// The operator who drained the host.
    pub parked: Option<Operator>,
    pub staged: BTreeSet<ReleaseId>,
    /// The last staging error, by release.
    #[serde(rename = "stage_trouble")]
    pub staging_errors: BTreeMap<ReleaseId, String>,
    /// The last release that failed here. It is not retried automatically.
    pub failed: Option<(ReleaseId, Failure)>,
    /// The number of consecutive changes abandoned because of infrastructure failures.
    pub abandoned: u32,
    /// The reason for the last abandoned change.
    pub abandoned_reason: Option<String>,
    /// The reason why the host is out of service.
    pub out_reason: Option<String>,
    /// The number of consecutive reverts caused by infrastructure failures. Each one restarts the
    /// service.
    #[serde(default)]
    pub setbacks: u32,
    /// The host got stuck, and has not been in service since, although it may have lost its slot.
    /// Recorded from fleet level 4 on.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub was_stuck: bool,
    /// The target of a stuck change that has lost its slot. Some instances may run it until
    /// the host has finished a change or stopped (P14). Of several, this is the oldest generation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leftover: Option<Release>,
    #[serde(default, skip_serializing_if = "Overlap::is_none")]
    pub overlap: Overlap,
    /// For `@system`: the host's state, and the terms of its last grant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub system: Option<Box<SystemAssignment>>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub secrets: StoredSecrets,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub disk: Option<Disk>,
    /// P27: the service has a data host, and this is not it.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub stands_by: bool,
}

impl HostService {
    /// Ends the reason of a host whose probes time out, until that counts against its release.
    pub(crate) const BUSY_SUFFIX: &str = "; it may be busy";
    /// The `out_reason` of an unreachable host. This exact text appears in the stored state and in
    /// JSON output.
    pub const SILENT_REASON: &'static str = "silent";

    /// The `out_reason` of a drained or stopped host. It remains after `hosts admit` and `start`.
    pub const MAINTENANCE_REASON: &str = "out for maintenance";

    /// The initial state of a newly declared service.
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
            staging_errors: BTreeMap::new(),
            failed: None,
            abandoned: 0,
            abandoned_reason: None,
            out_reason: None,
            setbacks: 0,
            was_stuck: false,
            leftover: None,
            overlap: Overlap::default(),
            system: None,
            secrets: StoredSecrets::default(),
            disk: None,
            stands_by: false,
        }
    }

    #[must_use]
    pub fn current_id(&self) -> Option<&ReleaseId> {
        self.current.as_ref().map(|release| &release.id)
    }

    /// Whether the host has failed to revert, and keeps its slot.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        self.change.as_ref().is_some_and(|change| change.phase == PhaseKind::Stuck)
    }

    /// Whether P1 counts this host.
    #[must_use]
    pub fn counts_toward_capacity(&self) -> bool {
        self.counted && self.excluded.is_none() && !self.stands_by
    }

    /// Whether rollouts cover the host: it is not excluded, drained or standing by.
    #[must_use]
    pub fn is_included(&self) -> bool {
        self.excluded.is_none() && self.parked.is_none() && !self.stands_by
    }

    /// Whether the host is drained only until a save or restore ends.
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        self.parked.as_ref().is_some_and(|by| by.name == Operator::DATA_TRANSFER)
    }

    /// Whether the host may run a migration or a contract. A drained data host may not, because its
    /// folders may be being copied.
    pub(crate) fn may_run_tasks(&self, service: &Service) -> bool {
        !self.stands_by && (self.parked.is_none() || service.data_host().is_none())
    }

    /// Whether P1 treats the host as unavailable: it is not in service, or holds a slot.
    #[must_use]
    pub fn is_out(&self) -> bool {
        self.availability != Availability::In || self.change.is_some()
    }
}

/// Whether a host is in service. Silent and unknown count as out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Availability {
    In,
    Out,
    /// The host is silent.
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
