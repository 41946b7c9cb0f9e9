//! AWS behind our ports: the fleet's hosts by EC2 tags, the targets of target groups, channels in S3, alarms, the identity of
//! the instance that a host runs on, and the Auto Scaling group that takes it away. With `sdk` also who somebody is, by a
//! question to STS that he signed (`proof`).
//!
//! Everything that decides is compiled always and needs no client: what a state or an error means ([`health`],
//! [`trouble`]), what a listing says ([`listing`]), what S3 returns in place of an object ([`object`]), how often
//! anything is asked ([`pace`]), and what a role must allow ([`permissions`]). AWS's clients are behind the feature
//! `sdk`, because they take the compiler minutes and up to 9 GB of memory.
//!
//! Promises: an answer that is missing, late or partial removes no host. A terminated instance stays terminated. Every
//! call has a deadline, a known permission and a rate limit.
//!
//! Absent on purpose: retries, which the host machine makes and `status` shows; and anything that creates or deletes
//! what an operator owns.
//!
//! # Building
//!
//! Use `cargo build-aws` and `cargo test-aws`. A build without the crate `features` compiles the clients a second time.
//!
//! # Limits
//!
//! - The leader asks whole target groups for all hosts at rest, with an allowance of its own: 5 calls a second are 50
//!   groups. With more of them, some questions are refused and made again, and `status` says so.
//! - Regions that AWS opens after a release are not known to its proofs.
//! - ELBv2 has no dry run, so a missing permission to register shows at the first host that changes.
//!
//! # Why it is built this way
//!
//! - **No client of our own for EC2.** It would build with a tenth of the memory, but has to know the endpoints of
//!   every partition, dual stack, and the XML of every answer. It remains the way out if the build becomes a burden.
//! - **An Auto Scaling group's plans come from the instance's metadata**, every few seconds and around each registration.
//!   That needs no permission, and nobody else limits how often it is asked. The group's API is only told when the host
//!   may go.
//! - **A target that another program deregistered stays out.** Two programs that fight for one target never end. The host counts
//!   as out, and `status` says so.

pub mod health;
pub mod lifecycle;
pub mod listing;
pub mod object;
pub mod pace;
pub mod permissions;
pub mod scaling;
pub mod trouble;

#[cfg(feature = "sdk")]
mod sdk;

#[cfg(feature = "sdk")]
pub use sdk::{
    Alarms, Ec2Inventory, Identity, IdentityError, Object, ScalingGroup, Secrets, Session, Standings, Swept,
    TargetGroups, identity, proof,
};

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

/// Which instances are hosts of the fleet, and where their agents are reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fleet {
    /// An instance has all of these tags, each with one of its values.
    pub tags: BTreeMap<String, Vec<String>>,
    /// Which of its addresses its agent is reached at.
    pub address: AddressKind,
    /// Where every agent listens.
    pub port: u16,
    /// Time between two questions while nothing changes.
    pub poll: Duration,
}

/// One of an instance's addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AddressKind {
    /// The primary one inside its network.
    PrivateIpv4,
    /// The one that the world sees.
    PublicIpv4,
    /// Its first of version 6.
    Ipv6,
}

impl AddressKind {
    /// For people.
    #[must_use]
    pub fn words(self) -> &'static str {
        match self {
            Self::PrivateIpv4 => "private IPv4 address",
            Self::PublicIpv4 => "public IPv4 address",
            Self::Ipv6 => "IPv6 address",
        }
    }
}

/// Whether a host is named as instances are.
#[must_use]
pub fn is_instance_id(host: &str) -> bool {
    host.strip_prefix("i-")
        .is_some_and(|rest| !rest.is_empty() && rest.bytes().all(|byte| byte.is_ascii_alphanumeric()))
}

/// What an agent knows of its targets that their groups forget when they leave, for the next run of it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Before {
    /// How long ago it had them leave, unless it registered them again.
    pub left: Option<Duration>,
    /// How they were registered.
    pub targets: Vec<Registered>,
}

/// How a target is registered with a group. Agents keep it in a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registered {
    /// The group's ARN.
    pub group: String,
    /// The target's id there: an instance or an address.
    pub id: String,
    /// Its port there.
    pub port: i32,
    /// Where its requests come from, if that was said: a zone, or `all`.
    pub zone: Option<String>,
    /// Its id among the servers that speak QUIC, if it has one.
    pub quic_server_id: Option<String>,
}

/// A target group, and where the first instance of a service listens for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    /// Its ARN.
    pub arn: String,
    /// Its name, for people.
    pub name: String,
    /// The port of the first instance.
    pub port: u16,
}
