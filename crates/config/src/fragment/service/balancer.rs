//! Parses a service's `balancer` table.

use std::{net::IpAddr, time::Duration};

use ipnet::IpNet;
use toml::Value;

use crate::{
    section::{Field, Section},
    values::{duration, host_command, label, number, one_of, program_timeout, text, texts},
};

pub(crate) struct BalancerFragment {
    pub(crate) kind: Field<BalancerKind>,
    pub(crate) url: Field<String>,
    pub(crate) group: Field<String>,
    pub(crate) target_groups: Field<Vec<GroupFragment>>,
    pub(crate) check: CheckFragment,
    pub(crate) command: Field<Vec<String>>,
    pub(crate) timeout: Field<Duration>,
}

pub(crate) struct CheckFragment {
    pub(crate) port: Field<u16>,
    pub(crate) address: Field<IpAddr>,
    pub(crate) interval: Field<Duration>,
    pub(crate) fall: Field<u32>,
    pub(crate) rise: Field<u32>,
    pub(crate) drain: Field<Duration>,
    pub(crate) from: Field<Vec<IpNet>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BalancerKind {
    Check,
    Program,
    Aws,
    Local,
}

pub(crate) struct GroupFragment {
    pub(crate) arn: Field<Arn>,
    pub(crate) port: Field<u16>,
}

/// A parsed target group ARN.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Arn {
    pub(crate) text: String,
    pub(crate) region: String,
    pub(crate) name: String,
}

const KINDS: [(&str, BalancerKind); 4] = [
    ("check", BalancerKind::Check),
    ("program", BalancerKind::Program),
    ("aws", BalancerKind::Aws),
    ("local", BalancerKind::Local),
];

/// Maximum number of target groups per service.
const GROUPS_LIMIT: usize = 16;

pub(super) fn read(mut section: Section<'_>) -> BalancerFragment {
    let fragment = BalancerFragment {
        kind: section.read("kind", one_of(KINDS)),
        url: section.read("url", url),
        group: section.read("group", label),
        target_groups: section
            .list("target_groups")
            .map(|sections| sections.into_iter().map(group).collect::<Vec<_>>()),
        check: check(&mut section),
        command: section.read("command", host_command),
        timeout: section.read("timeout", program_timeout),
    };
    if let Some((groups, place)) = fragment.target_groups.given()
        && !(1..=GROUPS_LIMIT).contains(&groups.len())
    {
        section.sink().at(place, format!("must name 1 to {GROUPS_LIMIT} target groups"));
    }
    only_for(&fragment, &section);
    section.finish(|_| None);
    fragment
}

fn check(section: &mut Section<'_>) -> CheckFragment {
    CheckFragment {
        port: section.read("port", number(1..=u16::MAX)),
        address: section.read("address", |value| {
            text(value)?.parse().map_err(|_| "must be an IP address, such as \"0.0.0.0\"".to_owned())
        }),
        interval: section.read("interval", duration(Duration::from_millis(100)..=Duration::from_secs(300))),
        fall: section.read("fall", number(1..=20)),
        rise: section.read("rise", number(1..=20)),
        drain: section.read("drain", duration(Duration::ZERO..=Duration::from_secs(3600))),
        from: section.read("from", networks),
    }
}

fn networks(value: &Value) -> Result<Vec<IpNet>, String> {
    let network = |text: &String| {
        let parsed = text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
        parsed.map_err(|_| format!("{text:?} must be an IP address or a network, such as \"10.0.0.0/24\""))
    };
    let networks: Vec<IpNet> = texts(value)?.iter().map(network).collect::<Result<_, _>>()?;
    if networks.is_empty() {
        return Err("must not be empty; omit it if the balancer runs on this host".into());
    }
    Ok(networks)
}

/// Reports the keys that do not apply to a balancer of this kind.
fn only_for(fragment: &BalancerFragment, section: &Section<'_>) {
    let Some((kind, _)) = fragment.kind.given() else { return };
    let CheckFragment { port, address, interval, fall, rise, drain, from } = &fragment.check;
    let check = [
        port.place(),
        address.place(),
        interval.place(),
        fall.place(),
        rise.place(),
        drain.place(),
        from.place(),
    ];
    for (word, only) in KINDS.into_iter().filter(|(_, only)| only != kind) {
        let places: &[_] = match only {
            BalancerKind::Check => &check,
            BalancerKind::Program => &[fragment.command.place(), fragment.timeout.place()],
            BalancerKind::Aws => &[fragment.target_groups.place()],
            BalancerKind::Local => &[fragment.url.place(), fragment.group.place()],
        };
        for place in places.iter().flatten() {
            section.sink().at(place, format!("applies only to kind = {word:?}"));
        }
    }
}

fn group(mut section: Section<'_>) -> GroupFragment {
    let fragment =
        GroupFragment { arn: section.read("arn", arn), port: section.read("port", number(1..=u16::MAX)) };
    section.finish(|_| None);
    fragment
}

fn arn(value: &Value) -> Result<Arn, String> {
    let text = text(value)?;
    let right =
        "must be the ARN of a target group: arn:aws:elasticloadbalancing:REGION:ACCOUNT:targetgroup/NAME/ID";
    let mut parts = text.split(':');
    let mut next = || parts.next().unwrap_or_default();
    let (arn, partition, service, region, account, what) = (next(), next(), next(), next(), next(), next());
    let rest = parts.next();
    let named: Vec<&str> = what.split('/').collect();
    let fits = |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
    let ["targetgroup", name, id] = named[..] else { return Err(right.into()) };
    let all = [partition, region, account, name, id];
    if arn == "arn" && service == "elasticloadbalancing" && rest.is_none() && all.into_iter().all(fits) {
        return Ok(Arn { region: region.to_owned(), name: name.to_owned(), text: text.clone() });
    }
    Err(right.into())
}

/// Parses `http://HOST:PORT`, and strips an optional trailing slash.
fn url(value: &Value) -> Result<String, String> {
    let url = text(value)?;
    let right = "must be http://HOST:PORT, with nothing after it";
    let Some(authority) = url.strip_prefix("http://").map(|rest| rest.strip_suffix('/').unwrap_or(rest))
    else {
        return Err(right.into());
    };
    let Some((host, port)) = authority.rsplit_once(':') else { return Err(right.into()) };
    let inner = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let host_fits = match inner {
        Some(v6) => v6.parse::<std::net::Ipv6Addr>().is_ok(),
        None => {
            !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
        }
    };
    let port_fits =
        port.bytes().all(|byte| byte.is_ascii_digit()) && port.parse::<u16>().is_ok_and(|p| p > 0);
    if host_fits && port_fits { Ok(format!("http://{authority}")) } else { Err(right.into()) }
}
