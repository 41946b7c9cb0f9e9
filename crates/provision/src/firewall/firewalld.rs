//! Reads the output of `firewall-cmd --list-all-zones`. Only what a zone accepts is read.

use super::{Rule, network, tcp_ports};

pub(super) fn parse(zones: &str) -> Vec<Rule> {
    let is_in_use = |zone: &&str| zone.trim_start().lines().next().is_some_and(|name| name.contains('('));
    zones.split("\n\n").filter(is_in_use).flat_map(zone).collect()
}

fn zone(text: &str) -> Vec<Rule> {
    let field = |name: &str| {
        let line = text.lines().find_map(|line| line.trim().strip_prefix(name)?.strip_prefix(':'));
        line.unwrap_or_default().split_whitespace()
    };
    let ports = field("ports").filter_map(tcp_ports).chain(field("services").filter_map(service));
    let mut accepted: Vec<Rule> = ports.map(|ports| Rule { ports: Some(ports), ..Rule::default() }).collect();
    accepted.extend(text.lines().filter_map(rich_rule));
    if field("target").any(|target| target == "ACCEPT") {
        accepted.push(Rule::default());
    }
    // The default zone also gets every interface that is in no other.
    if text.trim_start().lines().next().is_some_and(|name| name.contains("(default")) {
        return accepted;
    }
    let mut rules = Vec::new();
    for rule in accepted {
        rules.extend(
            field("interfaces").map(|name| Rule { interface: Some(name.to_owned()), ..rule.clone() }),
        );
        let sources = field("sources").filter_map(network);
        rules.extend(sources.map(|source| Rule { from: rule.from.or(Some(source)), ..rule.clone() }));
    }
    rules
}

fn service(name: &str) -> Option<Vec<std::ops::RangeInclusive<u16>>> {
    match name {
        "http" => Some(vec![80..=80]),
        "https" => Some(vec![443..=443]),
        _ => None,
    }
}

/// Reads a line such as `rule family="ipv4" source address="10.0.0.2" port port="8080" protocol="tcp" accept`.
fn rich_rule(line: &str) -> Option<Rule> {
    let line = line.trim().strip_prefix("rule ")?.strip_suffix(" accept")?;
    let value = |key: &str| line.split_once(&format!("{key}=\""))?.1.split('"').next();
    if value("protocol").is_some_and(|it| it != "tcp") || line.contains("NOT") || line.contains("ipset=") {
        return None;
    }
    let ports = match (value("port port"), value("service name")) {
        (Some(port), _) => Some(tcp_ports(port)?),
        (None, Some(name)) => Some(service(name)?),
        (None, None) => None,
    };
    Some(Rule { ports, from: value("source address").and_then(network), ..Rule::default() })
}
