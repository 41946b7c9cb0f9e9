//! Reads the output of `firewall-cmd --list-all-zones`. Only what a zone accepts is read.

use std::{collections::BTreeMap, ops::RangeInclusive, str::SplitWhitespace};

use super::{Rule, network, tcp_ports};

pub(super) fn parse(zones: &str) -> Vec<Rule> {
    in_use(zones).flat_map(zone).collect()
}

/// The zones of the interfaces that are not in the default one.
pub(super) fn other_zones(zones: &str) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for zone in in_use(zones).filter(|zone| !heading(zone).contains("(default")) {
        let name = heading(zone).split(' ').next().unwrap_or_default();
        found.extend(
            field(zone, "interfaces").map(|interface| (interface.to_owned(), name.to_owned())),
        );
    }
    found
}

fn in_use(zones: &str) -> impl Iterator<Item = &str> {
    zones.split("\n\n").filter(|zone| heading(zone).contains('('))
}

/// A line such as `public (default, active)`.
fn heading(zone: &str) -> &str {
    zone.trim_start().lines().next().unwrap_or_default()
}

fn field<'a>(zone: &'a str, name: &str) -> SplitWhitespace<'a> {
    let line = zone.lines().find_map(|line| line.trim().strip_prefix(name)?.strip_prefix(':'));
    line.unwrap_or_default().split_whitespace()
}

fn zone(text: &str) -> Vec<Rule> {
    let field = |name| field(text, name);
    let ports = field("ports").filter_map(tcp_ports).chain(field("services").filter_map(service));
    let mut accepted: Vec<Rule> =
        ports.map(|ports| Rule { ports: Some(ports), ..Rule::default() }).collect();
    accepted.extend(text.lines().filter_map(rich_rule));
    if field("target").any(|target| target == "ACCEPT") {
        accepted.push(Rule::default());
    }
    if heading(text).contains("(default") {
        return accepted.into_iter().map(|rule| Rule { default_zone_only: true, ..rule }).collect();
    }
    let mut rules = Vec::new();
    for rule in accepted {
        rules.extend(
            field("interfaces")
                .map(|name| Rule { interface: Some(name.to_owned()), ..rule.clone() }),
        );
        let sources = field("sources").filter_map(network);
        rules.extend(
            sources.map(|source| Rule { from: rule.from.or(Some(source)), ..rule.clone() }),
        );
    }
    rules
}

fn service(name: &str) -> Option<Vec<RangeInclusive<u16>>> {
    match name {
        "http" => Some(vec![80..=80]),
        "https" => Some(vec![443..=443]),
        _ => None,
    }
}

/// Reads a line such as `rule family="ipv4" source address="10.0.0.2" port port="8080"
/// protocol="tcp" accept`.
fn rich_rule(line: &str) -> Option<Rule> {
    let line = line.trim().strip_prefix("rule ")?.strip_suffix(" accept")?;
    let value = |key: &str| line.split_once(&format!("{key}=\""))?.1.split('"').next();
    let is_tcp = value("protocol").or_else(|| value("protocol value")).is_none_or(|it| it == "tcp");
    if !is_tcp
        || ["NOT", "ipset=", "mac=", "icmp-", "source-port"].iter().any(|word| line.contains(word))
    {
        return None;
    }
    let ports = match (value("port port"), value("service name")) {
        (Some(port), _) => Some(tcp_ports(port)?),
        (None, Some(name)) => Some(service(name)?),
        (None, None) => None,
    };
    Some(Rule { ports, from: value("source address").and_then(network), ..Rule::default() })
}
