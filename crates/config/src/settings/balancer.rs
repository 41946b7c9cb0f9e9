//! The settings of a service's load balancer.

use std::{net::SocketAddr, time::Duration};

use ipnet::IpNet;

use super::Program;

/// The load balancer in front of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Balancer {
    /// The demo's load balancer.
    Local {
        /// Where its API is: `http://HOST:PORT`, without a slash at the end.
        url: String,
        /// The group of targets that the service is one of.
        group: String,
    },
    /// Target groups of AWS: of an Application or a Network Load Balancer.
    Aws {
        /// The host is a target of each of them. At least one, all of one region, each once.
        groups: Vec<TargetGroup>,
    },
    /// Any balancer with active health checks, which the host answers.
    Check(CheckBalancer),
    /// A program that admits and drains targets.
    Program(Program),
}

/// A target group of AWS, and where the first instance of a service listens for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TargetGroup {
    /// Its whole name: `arn:aws:elasticloadbalancing:REGION:ACCOUNT:targetgroup/NAME/ID`.
    pub arn: String,
    /// The region in it.
    pub region: String,
    /// The name in it.
    pub name: String,
    /// The port of the service's first instance as a target; the others' follow.
    pub port: u16,
}

/// The health checks of a balancer, as they are configured in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckBalancer {
    /// The address of the check responder.
    pub listen: SocketAddr,
    /// The time between two checks.
    pub interval: Duration,
    /// The number of failed checks after which the balancer stops sending requests.
    pub fall: u32,
    /// The number of passed checks after which it sends requests.
    pub rise: u32,
    /// The longest wait for requests in flight.
    pub drain: Duration,
    /// The networks whose checks count. Empty: this host only.
    pub from: Vec<IpNet>,
}
