//! The holds that system changes cause.

use serde::{Deserialize, Serialize};

use crate::{
    HostId, ServiceName,
    advice::{Advice, Remedy, advice},
};

/// Why a system change is blocked, or blocks a service.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, thiserror::Error,
)]
#[serde(rename_all = "snake_case")]
pub enum SystemWait {
    /// A service of the host has a rollout, a migration, a stop or a drain in progress.
    #[error("{0} is changing, and services go before the system")]
    ServicesFirst(ServiceName),
    /// One of the host's services has reached `max_unavailable` (P1).
    #[error("max_unavailable of {service} is reached; out of service: {}", .out.iter().map(HostId::as_str).collect::<Vec<_>>().join(", "))]
    ServiceCapacity {
        service: ServiceName,
        /// The service's unavailable hosts.
        out: Vec<HostId>,
    },
    /// The other reachable voters are not a majority (P17).
    #[error("the cluster would lose its majority without {0}")]
    VoterNeeded(HostId),
    /// This host's system change must finish first.
    #[error("{0} is changing its system")]
    Changing(HostId),
    /// A new host installs the last completed system release before its services start.
    #[error("{0} is new, and takes the fleet's system first")]
    SystemFirst(HostId),
    /// The host is silent while it tries a new system, but for no longer than that trial allows.
    #[error("{0} is rebooting or unreachable during its system change")]
    Away(HostId),
}

impl SystemWait {
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::ServicesFirst(_) => "services_first",
            Self::ServiceCapacity { .. } => "budget_spent",
            Self::VoterNeeded(_) => "voter_needed",
            Self::Changing(_) | Self::SystemFirst(_) | Self::Away(_) => "system_change",
        }
    }

    pub(super) fn host(&self) -> Option<&HostId> {
        match self {
            Self::ServicesFirst(_) | Self::ServiceCapacity { .. } => None,
            Self::VoterNeeded(host)
            | Self::Changing(host)
            | Self::SystemFirst(host)
            | Self::Away(host) => Some(host),
        }
    }

    pub(super) fn ends_when(&self) -> Advice {
        match self {
            Self::ServicesFirst(service) => {
                advice![format!("{service} has finished, or its rollout is paused")]
            }
            Self::ServiceCapacity { out, .. } => advice![
                "a host is back in service, admitted or terminated; or exclude it: ",
                Remedy::Exclude(out.first().cloned(), None)
            ],
            Self::VoterNeeded(_) => Advice::or_remove("another voter is reachable again", None),
            Self::Changing(_) => advice![
                "the host has kept the system or gone back; see its lock: ",
                Remedy::ListLocks(ServiceName::system())
            ],
            Self::SystemFirst(host) => advice![
                "it has that system; or start without it: ",
                Remedy::Exclude(Some(host.clone()), Some(ServiceName::system()))
            ],
            Self::Away(_) => advice!["it is back, on the new system or the old one"],
        }
    }
}
