//! AWS adapters: EC2 inventory by tags, ELB target groups, S3 channels, alarms, instance identity
//! and Auto Scaling hooks. With `sdk`, the `proof` module also authenticates callers through signed
//! STS requests.
//!
//! The decision logic needs no client and is always compiled: target states ([`health`]), error
//! classification ([`error`]), instance listings ([`listing`]), S3 URLs and errors ([`object`]),
//! rate limits ([`rate_limit`]) and the IAM policy ([`permissions`]). The SDK clients are behind
//! the `sdk` feature, because compiling them takes minutes and up to 9 GB of memory.
//!
//! Guarantees: a missing, late or partial response never removes a host. A terminated instance
//! stays terminated. Every call has a timeout, a known permission and a rate limit.
//!
//! Out of scope: retries, which the host state machine makes and `status` reports; creating or
//! deleting AWS resources.
//!
//! # Building
//!
//! Use `cargo build-aws` and `cargo test-aws`. They include the workspace crate named `features`,
//! which unifies the dependencies' Cargo features. A build without that crate compiles the SDK
//! clients a second time.
//!
//! # Limits
//!
//! - The leader polls whole target groups on behalf of all steady hosts. Its separate rate limit of
//!   5 calls per second covers 50 groups. Beyond that, some requests are rejected and retried,
//!   which `status` reports.
//! - Identity proofs support only the regions that are listed in this version.
//! - ELBv2 has no dry run, so a missing `RegisterTargets` permission is only detected when the
//!   first host is updated.
//!
//! # Why it is built this way
//!
//! - **EC2 uses the SDK client.** A custom client would build with a tenth of the memory, but would
//!   have to handle every partition's endpoints, dual stack and the XML responses. It is an option
//!   if the build becomes too costly.
//! - **The Auto Scaling lifecycle state is read from instance metadata**, every few seconds and
//!   around each registration. This needs no permission and uses no shared quota. During
//!   termination, the Auto Scaling API is only used for the lifecycle hook.
//! - **A target that another program deregistered is not registered again.** The two programs would
//!   otherwise undo each other's changes forever. The host counts as out of service, which `status`
//!   reports.

pub mod error;
pub mod health;
pub mod lifecycle;
pub mod listing;
pub mod object;
pub mod permissions;
pub mod rate_limit;
pub mod scaling;

#[cfg(feature = "sdk")]
mod sdk;

#[cfg(feature = "sdk")]
pub use sdk::{
    Alarms, Ec2Inventory, HealthCache, Identity, IdentityError, Object, ScalingGroup, Secrets,
    Session, SweepReport, TargetGroups, identity, proof,
};

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

/// Settings for EC2 discovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fleet {
    /// An instance must have all of these tags, each with one of the listed values.
    pub tags: BTreeMap<String, Vec<String>>,
    /// The instance address used to reach its agent.
    pub address: AddressKind,
    /// The port that all agents listen on.
    pub port: u16,
    /// The poll interval while the listing is unchanged.
    pub poll: Duration,
}

/// One of an instance's addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AddressKind {
    /// The primary private address.
    PrivateIpv4,
    PublicIpv4,
    /// The first IPv6 address.
    Ipv6,
}

impl AddressKind {
    /// The display name.
    #[must_use]
    pub fn display_name(self) -> &'static str {
        match self {
            Self::PrivateIpv4 => "private IPv4 address",
            Self::PublicIpv4 => "public IPv4 address",
            Self::Ipv6 => "IPv6 address",
        }
    }
}

/// Whether `host` looks like an EC2 instance id.
#[must_use]
pub fn is_instance_id(host: &str) -> bool {
    host.strip_prefix("i-").is_some_and(|rest| {
        !rest.is_empty() && rest.bytes().all(|byte| byte.is_ascii_alphanumeric())
    })
}

/// Target state that must survive an agent restart, because target groups discard it on
/// deregistration.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SavedState {
    /// Time since the targets were deregistered. `None` if they have been registered since.
    pub deregistered_ago: Option<Duration>,
    pub targets: Vec<Registration>,
}

/// A target's registration parameters. Agents persist them in a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    /// The group's ARN.
    pub group: String,
    /// An instance id or an IP address.
    pub id: String,
    pub port: i32,
    /// The `AvailabilityZone` parameter, if set: a zone name or `all`.
    pub zone: Option<String>,
    pub quic_server_id: Option<String>,
}

/// A target group of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    pub arn: String,
    /// Used in messages.
    pub name: String,
    /// The target port of the service's first instance.
    pub port: u16,
}
