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
    if let Some((groups, location)) = fragment.target_groups.present()
        && !(1..=GROUPS_LIMIT).contains(&groups.len())
    {
        section.sink().at(location, format!("must name 1 to {GROUPS_LIMIT} target groups"));
    }
    reject_other_kinds_keys(&fragment, &section);
    section.finish(|_| None);
    fragment
}

fn check(section: &mut Section<'_>) -> CheckFragment {
    CheckFragment {
        port: section.read("port", number(1..=u16::MAX)),
        address: section.read("address", |value| {
            text(value)?
                .parse()
                .map_err(|_| "must be an IP address, such as \"0.0.0.0\"".to_owned())
        }),
        interval: section
            .read("interval", duration(Duration::from_millis(100)..=Duration::from_secs(300))),
        fall: section.read("fall", number(1..=20)),
        rise: section.read("rise", number(1..=20)),
        drain: section.read("drain", duration(Duration::ZERO..=Duration::from_secs(3600))),
        from: section.read("from", networks),
    }
}

fn networks(value: &Value) -> Result<Vec<IpNet>, String> {
    let network = |text: &String| {
        let parsed = text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
        parsed.map_err(|_| {
            format!("{text:?} must be an IP address or a network, such as \"10.0.0.0/24\"")
        })
    };
    let networks: Vec<IpNet> = texts(value)?.iter().map(network).collect::<Result<_, _>>()?;
    if networks.is_empty() {
        return Err("must not be empty; omit it if the balancer runs on this host".into());
    }
    Ok(networks)
}

/// Reports the keys that do not apply to a balancer of this kind.
fn reject_other_kinds_keys(fragment: &BalancerFragment, section: &Section<'_>) {
    let Some((kind, _)) = fragment.kind.present() else { return };
    let CheckFragment { port, address, interval, fall, rise, drain, from } = &fragment.check;
    let check = [
        port.location(),
        address.location(),
        interval.location(),
        fall.location(),
        rise.location(),
        drain.location(),
        from.location(),
    ];
    for (kind_name, other_kind) in KINDS.into_iter().filter(|(_, other_kind)| other_kind != kind) {
        let locations: &[_] = match other_kind {
            BalancerKind::Check => &check,
            BalancerKind::Program => &[fragment.command.location(), fragment.timeout.location()],
            BalancerKind::Aws => &[fragment.target_groups.location()],
            BalancerKind::Local => &[fragment.url.location(), fragment.group.location()],
        };
        for location in locations.iter().flatten() {
            section.sink().at(location, format!("applies only to kind = {kind_name:?}"));
        }
    }
}

fn group(mut section: Section<'_>) -> GroupFragment {
    let fragment = GroupFragment {
        arn: section.read("arn", arn),
        port: section.read("port", number(1..=u16::MAX)),
    };
    section.finish(|_| None);
    fragment
}

fn arn(value: &Value) -> Result<Arn, String> {
    let text = text(value)?;
    let expected = "must be the ARN of a target group: arn:aws:elasticloadbalancing:REGION:ACCOUNT:targetgroup/NAME/ID";
    let mut parts = text.split(':');
    let mut next = || parts.next().unwrap_or_default();
    let arn = next();
    let partition = next();
    let service = next();
    let region = next();
    let account = next();
    let resource = next();
    let rest = parts.next();
    let segments: Vec<&str> = resource.split('/').collect();
    let is_valid = |part: &str| {
        !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
    };
    let ["targetgroup", name, id] = segments[..] else { return Err(expected.into()) };
    let all = [partition, region, account, name, id];
    if arn == "arn"
        && service == "elasticloadbalancing"
        && rest.is_none()
        && all.into_iter().all(is_valid)
    {
        return Ok(Arn { region: region.to_owned(), name: name.to_owned(), text: text.clone() });
    }
    Err(expected.into())
}

/// Parses `http://HOST:PORT`, and strips an optional trailing slash.
fn url(value: &Value) -> Result<String, String> {
    let url = text(value)?;
    let expected = "must be http://HOST:PORT, with nothing after it";
    let Some(authority) =
        url.strip_prefix("http://").map(|rest| rest.strip_suffix('/').unwrap_or(rest))
    else {
        return Err(expected.into());
    };
    let Some((host, port)) = authority.rsplit_once(':') else { return Err(expected.into()) };
    let inner = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_valid_host = match inner {
        Some(v6) => v6.parse::<std::net::Ipv6Addr>().is_ok(),
        None => {
            !host.is_empty()
                && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
        }
    };
    let is_valid_port =
        port.bytes().all(|byte| byte.is_ascii_digit()) && port.parse::<u16>().is_ok_and(|p| p > 0);
    if is_valid_host && is_valid_port {
        Ok(format!("http://{authority}"))
    } else {
        Err(expected.into())
    }
}
