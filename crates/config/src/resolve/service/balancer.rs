//! Validates a service's `balancer` table.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

use model::ServiceName;

use super::{
    super::{check_unique, program},
    check_plaintext,
};
use crate::{
    fragment::service::{BalancerFragment, BalancerKind, CheckFragment, GroupFragment},
    problem::{Location, Sink},
    section::Field,
    settings::{Balancer, CheckBalancer, DEFAULTS, TargetGroup},
};

/// `ip` is the service's address. `ports` is its first port and its number of instances.
pub(super) fn balancer(
    name: &ServiceName,
    fragment: BalancerFragment,
    (ip, ports): (Option<IpAddr>, Option<(u16, u16)>),
    is_plaintext_refused: bool,
    sink: &Sink,
) -> Option<Balancer> {
    match fragment.kind {
        Field::Present(BalancerKind::Aws, _) => aws(fragment, ports, sink),
        Field::Present(BalancerKind::Check, _) => {
            check(fragment.check, ip, sink).map(Balancer::Check)
        }
        Field::Present(BalancerKind::Program, _) => {
            program(fragment.command, fragment.timeout, sink).map(Balancer::Program)
        }
        Field::Absent(_) | Field::Invalid if fragment.url.present().is_none() => {
            fragment.kind.required(sink).and(None)
        }
        _ => local(name, fragment, is_plaintext_refused, sink),
    }
}

/// Resolves a `check` balancer. `interval`, `fall` and `rise` have no defaults: with values below
/// the balancer's own, the agent would stop a process that still receives requests.
fn check(
    fragment: CheckFragment,
    service_ip: Option<IpAddr>,
    sink: &Sink,
) -> Option<CheckBalancer> {
    let port = fragment.port.required(sink);
    let interval = fragment.interval.required(sink);
    let fall = fragment.fall.required(sink);
    let rise = fragment.rise.required(sink);
    Some(CheckBalancer {
        listen: SocketAddr::new(fragment.address.optional()?.or(service_ip)?, port?),
        interval: interval?,
        fall: fall?,
        rise: rise?,
        drain: fragment.drain.or(DEFAULTS.drain)?,
        from: fragment.from.or(Vec::new())?,
    })
}

fn aws(fragment: BalancerFragment, ports: Option<(u16, u16)>, sink: &Sink) -> Option<Balancer> {
    let fragments = fragment.target_groups.required(sink)?;
    let mut arns: BTreeMap<String, Location> = BTreeMap::new();
    let mut region: Option<String> = None;
    for group in &fragments {
        let Some((arn, location)) = group.arn.present() else { continue };
        check_unique(&mut arns, arn.text.clone(), location, sink);
        let first = region.get_or_insert_with(|| arn.region.clone());
        if *first != arn.region {
            sink.at(location, format!("must be in region {first}, like the other target groups"));
        }
    }
    let resolved: Vec<_> =
        fragments.into_iter().map(|group| target_group(group, ports, sink)).collect();
    let groups: Vec<TargetGroup> = resolved.into_iter().collect::<Option<_>>()?;
    (!groups.is_empty()).then_some(Balancer::Aws { groups })
}

fn target_group(
    fragment: GroupFragment,
    ports: Option<(u16, u16)>,
    sink: &Sink,
) -> Option<TargetGroup> {
    let arn = fragment.arn.required(sink);
    let (service_port, instances) = ports?;
    if let Some((port, location)) = fragment.port.present()
        && port.checked_add(instances - 1).is_none()
    {
        sink.at(
            location,
            format!("leaves no room for {instances} instances: the highest port is 65535"),
        );
    }
    let port = fragment.port.or(service_port);
    let arn = arn?;
    Some(TargetGroup { arn: arn.text, region: arn.region, name: arn.name, port: port? })
}

fn local(
    name: &ServiceName,
    fragment: BalancerFragment,
    is_plaintext_refused: bool,
    sink: &Sink,
) -> Option<Balancer> {
    if let Some((url, location)) = fragment.url.present()
        && is_plaintext_refused
        && !names_localhost(url)
    {
        match ip_of(url) {
            Some(ip) => check_plaintext(ip, location, sink),
            None => sink.at(
                location,
                "must be a loopback address or localhost: a host name cannot be verified without TLS; \
                 on a trusted network, set transport.insecure = true",
            ),
        }
    }
    let kind = fragment.kind.required(sink);
    let url = fragment.url.required(sink);
    let group = fragment.group.or(name.to_string());
    kind?;
    Some(Balancer::Local { url: url?, group: group? })
}

fn host_of(url: &str) -> &str {
    let authority = url.strip_prefix("http://").unwrap_or(url);
    authority.rsplit_once(':').map_or(authority, |(host, _)| host)
}

fn names_localhost(url: &str) -> bool {
    host_of(url).eq_ignore_ascii_case("localhost")
}

fn ip_of(url: &str) -> Option<IpAddr> {
    host_of(url).trim_matches(['[', ']']).parse().ok()
}
