//! The rules of a host's ufw or firewalld, as far as they concern incoming TCP.
//!
//! Other programs can add rules that these two do not list. So only a test connection shows that a
//! port is closed.

mod firewalld;
mod ufw;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::IpAddr,
    ops::RangeInclusive,
};

use ipnet::IpNet;

use super::facts::decode_hex;
use crate::Report;

/// The most ports that ufw takes in one rule.
const MAX_PORTS: usize = 15;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Ufw,
    Firewalld,
}

/// An active firewall.
#[derive(Debug, Clone)]
pub(crate) struct Firewall {
    pub(crate) kind: Kind,
    /// The first match decides. Without one, the connection is denied.
    rules: Vec<Rule>,
    /// The zones of the interfaces that are not in the default zone of firewalld.
    zones: BTreeMap<String, String>,
}

/// A field that is `None` matches everything.
#[derive(Debug, Clone, Default)]
struct Rule {
    denies: bool,
    ports: Option<Vec<RangeInclusive<u16>>>,
    from: Option<IpNet>,
    to: Option<IpNet>,
    interface: Option<String>,
    /// It applies only to the interfaces of the default zone.
    default_zone_only: bool,
}

/// The source, destination and interface of an incoming connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Path<'a> {
    /// `None` is any visitor.
    pub(crate) from: Option<IpAddr>,
    pub(crate) to: IpAddr,
    pub(crate) interface: Option<&'a str>,
}

/// TCP ports to allow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Opening {
    pub(crate) ports: BTreeSet<u16>,
    /// `None` is everyone.
    pub(crate) from: Option<IpAddr>,
    /// `None` is the default zone.
    pub(crate) zone: Option<String>,
}

impl Firewall {
    pub(crate) fn parse(report: &Report) -> Option<Self> {
        let text = |key| report.get(key).and_then(decode_hex);
        text("ufw")
            .map(|it| Self::ufw(&it))
            .or_else(|| text("firewalld").map(|it| Self::firewalld(&it)))
    }

    /// From the output of `ufw status verbose`.
    pub(crate) fn ufw(status: &str) -> Self {
        Self { kind: Kind::Ufw, rules: ufw::parse(status), zones: BTreeMap::new() }
    }

    /// From the output of `firewall-cmd --list-all-zones`.
    pub(crate) fn firewalld(zones: &str) -> Self {
        Self {
            kind: Kind::Firewalld,
            rules: firewalld::parse(zones),
            zones: firewalld::other_zones(zones),
        }
    }

    pub(crate) fn admits(&self, port: u16, path: Path<'_>) -> bool {
        self.first_match(port, path).is_some_and(|rule| !rule.denies)
    }

    /// Whether an explicit rule denies the connection. Adding an allow rule is no remedy then: it
    /// would come after the user's deny rule and have no effect, or it would replace that rule.
    pub(crate) fn forbids(&self, port: u16, path: Path<'_>) -> bool {
        self.first_match(port, path).is_some_and(|rule| rule.denies)
    }

    fn first_match(&self, port: u16, path: Path<'_>) -> Option<&Rule> {
        let mut rules =
            self.rules.iter().filter(|rule| !rule.default_zone_only || self.zone(path).is_none());
        rules.find(|rule| rule.matches(port, path))
    }

    pub(crate) fn zone(&self, path: Path<'_>) -> Option<&String> {
        self.zones.get(path.interface?)
    }

    /// Whether the user has decided who may reach this port.
    pub(crate) fn has_rule_for(&self, port: u16) -> bool {
        let is_general = |rule: &Rule| rule.from.is_none_or(|from| from.prefix_len() == 0);
        self.rules.iter().any(|rule| {
            rule.ports.is_some() && rule.has_port(port) && (!rule.denies || is_general(rule))
        })
    }
}

impl Rule {
    fn has_port(&self, port: u16) -> bool {
        self.ports.as_ref().is_none_or(|ranges| ranges.iter().any(|range| range.contains(&port)))
    }

    fn matches(&self, port: u16, path: Path<'_>) -> bool {
        let is_source = |network: IpNet| match path.from {
            Some(from) => network.contains(&from),
            None => network.prefix_len() == 0 && network.addr().is_ipv4() == path.to.is_ipv4(),
        };
        self.has_port(port)
            && self.from.is_none_or(is_source)
            && self.to.is_none_or(|network| network.contains(&path.to))
            && self.interface.as_deref().is_none_or(|name| path.interface == Some(name))
    }
}

impl Opening {
    /// The arguments of `ufw allow`, one text for each rule.
    pub(crate) fn ufw_rules(&self) -> Vec<String> {
        let ports: Vec<String> = self.ports.iter().map(u16::to_string).collect();
        let rule = |ports: &[String]| match self.from {
            Some(from) => format!("proto tcp from {from} to any port {}", ports.join(",")),
            None => format!("{}/tcp", ports.join(",")),
        };
        ports.chunks(MAX_PORTS).map(rule).collect()
    }

    /// The shell commands that open these ports.
    pub(crate) fn commands(&self, kind: Kind) -> Vec<String> {
        if kind == Kind::Ufw {
            return self.ufw_rules().iter().map(|rule| format!("ufw allow {rule}")).collect();
        }
        let option = |port: &u16| match self.from {
            Some(from) => {
                let family = if from.is_ipv4() { "ipv4" } else { "ipv6" };
                format!(
                    "--add-rich-rule='rule family={family} source address={from} port port={port} protocol=tcp accept'"
                )
            }
            None => format!("--add-port={port}/tcp"),
        };
        // `firewall-cmd --reload` would drop the user's temporary rules.
        let zone = self.zone.as_ref().map(|zone| format!(" --zone={zone}")).unwrap_or_default();
        let both = |option: String| {
            [
                format!("firewall-cmd{zone} {option}"),
                format!("firewall-cmd --permanent{zone} {option}"),
            ]
        };
        self.ports.iter().map(option).flat_map(both).collect()
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Ufw { "ufw" } else { "firewalld" })
    }
}

/// An address, or a network in CIDR notation.
fn network(text: &str) -> Option<IpNet> {
    text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))
}

/// Reads a text such as `80,443/tcp`, `8000:8010` or `8000-8010/tcp`. `None` for another protocol.
fn tcp_ports(text: &str) -> Option<Vec<RangeInclusive<u16>>> {
    let range = |part: &str| {
        let (first, last) = part.split_once([':', '-']).unwrap_or((part, part));
        Some(first.parse().ok()?..=last.parse().ok()?)
    };
    text.strip_suffix("/tcp").unwrap_or(text).split(',').map(range).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each case is a port, its source (or `anyone`), the address on `eth0` that it calls, and the
    /// verdict.
    fn check(firewall: &Firewall, cases: &[(u16, &str, &str, bool)]) {
        for &(port, from, to, expected) in cases {
            let path =
                Path { from: from.parse().ok(), to: to.parse().unwrap(), interface: Some("eth0") };
            assert_eq!(firewall.admits(port, path), expected, "{port} from {from}");
        }
    }

    #[test]
    fn ufw_rules_apply_in_order() {
        let status = "Status: active
Logging: on (low)
Default: deny (incoming), allow (outgoing), disabled (routed)
New profiles: skip

To                         Action      From
--                         ------      ----
22/tcp                     LIMIT IN    Anywhere
Anywhere                   DENY IN     10.0.0.66
80,443/tcp (WWW Full)      ALLOW IN    Anywhere                   # the shop
8079,8080:8090/tcp         ALLOW IN    10.0.0.0/24
10.0.0.1 5432              ALLOW IN    10.0.0.2
53/udp                     ALLOW IN    Anywhere
Anywhere on tailscale0     ALLOW IN    Anywhere
9000/tcp on eth0           ALLOW IN    Anywhere
Anywhere                   ALLOW IN    10.0.0.7
10.0.0.1/tcp               ALLOW IN    10.0.0.8/tcp
22/tcp (v6)                ALLOW IN    Anywhere (v6)

25/tcp                     ALLOW OUT   Anywhere";
        let firewall = Firewall::ufw(status);
        check(
            &firewall,
            &[
                (22, "anyone", "10.0.0.1", true),
                (22, "anyone", "fd00::1", true),
                (443, "anyone", "10.0.0.1", true),
                (443, "anyone", "fd00::1", false),
                (443, "10.0.0.66", "10.0.0.1", false),
                (8085, "10.0.0.2", "10.0.0.1", true),
                (8085, "anyone", "10.0.0.1", false),
                (5432, "10.0.0.2", "10.0.0.1", true),
                (5432, "10.0.0.2", "10.0.1.1", false),
                (53, "anyone", "10.0.0.1", false),
                (25, "anyone", "10.0.0.1", false),
                (9000, "anyone", "10.0.0.1", true),
                (7100, "10.0.0.2", "10.0.0.1", false),
                (7100, "10.0.0.7", "10.0.0.1", true),
                (7100, "10.0.0.8", "10.0.0.1", true),
            ],
        );
        assert!(firewall.has_rule_for(8080) && !firewall.has_rule_for(7100));
        check(&Firewall::ufw("Default: allow (incoming)"), &[(1, "anyone", "10.0.0.1", true)]);
    }

    #[test]
    fn inactive_firewalld_zones_are_ignored() {
        let zones = r#"home
  target: default
  ports: 7100/tcp

public (default, active)
  target: default
  interfaces: eth0
  sources:
  services: dhcpv6-client https ssh
  ports: 9000-9010/tcp 53/udp
  rich rules:
	rule family="ipv4" source address="10.0.0.2" port port="8080" protocol="tcp" accept
	rule protocol value="vrrp" accept

trusted (active)
  target: ACCEPT
  interfaces: docker0
  sources: 10.9.0.0/16
"#;
        check(
            &Firewall::firewalld(zones),
            &[
                (443, "anyone", "10.0.0.1", true),
                (80, "anyone", "10.0.0.1", false),
                (9005, "anyone", "fd00::1", true),
                (53, "anyone", "10.0.0.1", false),
                (8080, "10.0.0.2", "10.0.0.1", true),
                (8080, "anyone", "10.0.0.1", false),
                (7100, "10.0.0.2", "10.0.0.1", false),
                (7100, "10.9.0.2", "10.0.0.1", true),
            ],
        );
    }

    #[test]
    fn an_interface_in_another_zone_gets_only_its_rules() {
        let firewall = Firewall::firewalld(
            "public (default)\n  ports: 22/tcp\n\ninternal (active)\n  interfaces: eth0\n  ports: 80/tcp",
        );
        check(&firewall, &[(22, "anyone", "10.0.0.1", false), (80, "anyone", "10.0.0.1", true)]);
        let opening =
            Opening { ports: [7100].into(), from: None, zone: firewall.zones.get("eth0").cloned() };
        assert_eq!(
            opening.commands(Kind::Firewalld)[0],
            "firewall-cmd --zone=internal --add-port=7100/tcp"
        );
    }

    #[test]
    fn a_long_list_of_ports_is_split_for_ufw() {
        let opening =
            Opening { ports: (8000..8016).collect(), from: "10.0.0.1".parse().ok(), zone: None };
        assert_eq!(
            opening.commands(Kind::Ufw)[1],
            "ufw allow proto tcp from 10.0.0.1 to any port 8015"
        );
    }
}
