//! The settings of a service's load balancer.

use std::{net::SocketAddr, time::Duration};

use ipnet::IpNet;

use super::Program;

/// The load balancer in front of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Balancer {
    /// The demo's load balancer.
    Local {
        /// The API's URL: `http://HOST:PORT`, without a trailing slash.
        url: String,
        /// The service's target group.
        group: String,
    },
    /// Target groups of an AWS Application or Network Load Balancer.
    Aws {
        /// The groups to register the host in. Non-empty, distinct, and all in one region.
        groups: Vec<TargetGroup>,
    },
    /// Any balancer with active health checks, which the host answers.
    Check(CheckBalancer),
    /// A program that admits and drains targets.
    Program(Program),
}

/// An AWS target group, and the port to register in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TargetGroup {
    /// `arn:aws:elasticloadbalancing:REGION:ACCOUNT:targetgroup/NAME/ID`.
    pub arn: String,
    /// The region from the ARN.
    pub region: String,
    /// The name from the ARN.
    pub name: String,
    /// The first instance's port. Further instances use consecutive ports.
    pub port: u16,
}

/// Health check parameters. They must match the balancer's own configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckBalancer {
    /// The address of the check responder.
    pub listen: SocketAddr,
    /// The time between two checks.
    pub interval: Duration,
    /// The number of failed checks after which the balancer stops sending requests.
    pub fall: u32,
    /// The number of passed checks after which the balancer starts sending requests.
    pub rise: u32,
    /// The longest wait for requests in flight.
    pub drain: Duration,
    /// The networks that the balancer's checks come from. If empty, only checks from this host
    /// count.
    pub from: Vec<IpNet>,
}
