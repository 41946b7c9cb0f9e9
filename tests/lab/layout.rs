//! The configuration of a lab: hosts, services and the cloud's behaviour.

use std::{
    collections::BTreeMap, fmt::Write as _, ops::RangeInclusive, path::Path, time::Duration,
};

use fakeaws::{BalancerKind, GroupOptions, Settings};

use crate::fleet::{AGENT_PORT, ENGINEER, TAG, WEB};

/// Where a lab's first service listens.
pub(crate) const SERVICE_PORT: u16 = 8100;

/// A service that all hosts declare.
#[derive(Debug, Clone)]
pub(crate) struct ServiceConfig {
    /// The name of the service, and of its target group.
    pub(crate) name: &'static str,
    pub(crate) port: u16,
    /// Its target group, unless it is headless.
    pub(crate) group: Option<GroupOptions>,
    /// Extra lines for its section of the configuration.
    pub(crate) extra_config: String,
}

impl ServiceConfig {
    /// A service behind a balancer.
    pub(crate) fn balanced(name: &'static str, port: u16, group: GroupOptions) -> Self {
        Self {
            name,
            port,
            group: Some(GroupOptions { port, ..group }),
            extra_config: String::new(),
        }
    }

    /// A service without a balancer or a probe.
    pub(crate) fn headless(name: &'static str, port: u16) -> Self {
        Self { name, port, group: None, extra_config: String::new() }
    }
}

/// The hosts' release store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Store {
    /// Nix fetches releases from the binary cache.
    Nix,
    /// The agent keeps releases in its state directory.
    Directory,
}

/// The configuration of a lab.
#[derive(Debug, Clone)]
pub(crate) struct Layout {
    /// The initial number of hosts.
    pub(crate) hosts: u8,
    /// Scenarios use the first service by default.
    pub(crate) services: Vec<ServiceConfig>,
    pub(crate) store: Store,
    /// How the cloud behaves.
    pub(crate) cloud: Settings,
    /// The kind of load balancer that fakeaws emulates and reports.
    pub(crate) kind: BalancerKind,
    /// Makes HAProxy emulate an NLB that keeps using a deregistered target for this long.
    pub(crate) lag: Option<Duration>,
    /// The duration of long requests, in milliseconds. It must be shorter than a drain, because
    /// the balancer aborts requests that outlast the drain.
    pub(crate) long_ms: RangeInclusive<u64>,
}

/// Five hosts, and one service behind a target group.
impl Default for Layout {
    fn default() -> Self {
        Self {
            hosts: 5,
            services: vec![ServiceConfig::balanced(WEB, SERVICE_PORT, instance_target_group())],
            store: Store::Nix,
            cloud: Settings::default(),
            kind: BalancerKind::Application,
            lag: None,
            long_ms: 500..=3_000,
        }
    }
}

/// The lab resources that a host's configuration refers to.
pub(crate) struct Resources<'a> {
    /// The address of the binary cache.
    pub(crate) cache: &'a str,
    /// The key that hosts trust.
    pub(crate) key: &'a str,
    /// The file where services log their starts and stops.
    pub(crate) timeline: &'a Path,
}

impl Layout {
    /// The configuration of each host. `arns` maps each service to the ARN of its target group.
    pub(crate) fn configuration(
        &self,
        resources: &Resources<'_>,
        arns: &BTreeMap<&str, String>,
    ) -> String {
        let Resources { cache, key, timeline } = resources;
        let (tag, value) = TAG;
        let expected = self.hosts;
        let account = &self.cloud.account;
        let mut text = format!(
            r#"[agent]
listen = "0.0.0.0:{AGENT_PORT}"

[cluster]
name = "lab"
bootstrap_expect = {expected}

[transport]
tls = "aws"

[people.{ENGINEER}]
role = "admin"
aws = "arn:aws:iam::{account}:user/{ENGINEER}"

[inventory]
kind = "ec2"
tags = {{ "{tag}" = "{value}" }}
poll = "5s"

[store]
"#
        );
        text.push_str(&match self.store {
            Store::Nix => {
                format!("kind = \"nix\"\nsubstituters = [\"{cache}\"]\ntrusted_public_keys = [\"{key}\"]\n")
            }
            Store::Directory => "kind = \"directory\"\n".to_owned(),
        });
        for ServiceConfig { name, port, extra_config, .. } in &self.services {
            let environment = format!(
                "environment = {{ DEMO_BIND = \"0.0.0.0\", DEMO_TIMELINE = \"{}\" }}",
                timeline.display()
            );
            let _ = writeln!(text, "\n[service.{name}]\nport = {port}\n{environment}");
            if let Some(arn) = arns.get(name) {
                let balancer =
                    format!("{{ kind = \"aws\", target_groups = [{{ arn = \"{arn}\" }}] }}");
                let _ = writeln!(
                    text,
                    "probe = {{ kind = \"http\", path = \"/healthz\" }}\nbalancer = {balancer}"
                );
            }
            text.push_str(extra_config);
        }
        text
    }
}

/// A target group whose targets are registered by instance id.
pub(crate) fn instance_target_group() -> GroupOptions {
    // The delay exceeds the longest request, because an ALB cuts off requests that outlast it.
    GroupOptions {
        port: SERVICE_PORT,
        deregistration_delay: Duration::from_secs(4),
        ..GroupOptions::default()
    }
}
