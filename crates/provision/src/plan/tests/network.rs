use super::{
    sites::{SHOP, with_caddy},
    *,
};
use crate::{check::firewalls::commands, inspect::firewall::Firewall};

/// Hosts that SSH reaches by IPv6.
fn dual_stack(hosts: usize) -> Fleet {
    let mut fleet = Fleet::default().with_new_hosts(hosts);
    for (index, host) in fleet.hosts.iter_mut().enumerate() {
        let number = index + 1;
        let addresses = [
            ("172.17.0.1".to_owned(), "docker0"),
            (format!("10.0.0.{number}"), "eth0"),
            (format!("2001:db8::{number}"), "eth0"),
        ];
        host.facts.addresses =
            addresses.map(|(ip, name)| (ip.parse().unwrap(), name.to_owned())).into();
        host.facts.ssh_address = Some(host.facts.addresses[2].0);
    }
    fleet
}

pub(super) fn with_ufw(mut fleet: Fleet, rules: &str) -> Fleet {
    for host in &mut fleet.hosts {
        host.facts.firewall = Some(Firewall::ufw(rules));
        host.facts.ssh_client = "198.51.100.7".parse().ok();
    }
    fleet
}

fn addresses(fleet: &Fleet, host: usize) -> [String; 2] {
    let agent = fleet.plan(WEB).unwrap().remove(host).settings.agent;
    [agent.advertise, agent.listen].map(|address| address.to_string())
}

#[test]
fn new_fleet_advertises_ipv4_and_listens_dual_stack() {
    let mut fleet = dual_stack(2);
    fleet.findings.routes.insert("h1".parse().unwrap(), Route::SshAddress);
    assert_eq!(addresses(&fleet, 0), ["10.0.0.1:7100", "[::]:7100"]);
    assert_eq!(web(&fleet.plan(WEB).unwrap()[0]).address.to_string(), "10.0.0.1:8080");
}

#[test]
fn ipv6_stays_if_ipv4_cannot_work() {
    let check = |change: fn(&mut Fleet)| {
        let mut fleet = dual_stack(2);
        change(&mut fleet);
        assert_eq!(addresses(&fleet, 1)[0], "[2001:db8::2]:7100");
        assert!(
            fleet.plan(WEB).unwrap()[1].setup.warnings.concat().contains("must listen on IPv6")
        );
    };
    check(|fleet| fleet.findings.needs_ipv6 = true);
    check(|fleet| fleet.hosts[0].facts.addresses[1].0 = [100, 64, 0, 1].into());
    check(|fleet| fleet.hosts[0].facts.addresses[1].0 = [10, 0, 0, 2].into());
    check(|fleet| {
        let second = fleet.hosts.pop().unwrap();
        fleet.findings.needs_ipv6 = true;
        fleet.apply();
        fleet.findings.needs_ipv6 = false;
        fleet.hosts.push(second);
    });
}

#[test]
fn only_new_agent_listens_on_all_addresses() {
    let mut fleet = Fleet::running(1).with_new_hosts(1);
    fleet.hosts[1].requested_address = Some([10, 88, 0, 2].into());
    assert_eq!(addresses(&fleet, 1), ["10.88.0.2:7100", "10.88.0.2:7100"]);
    fleet.findings.routes =
        fleet.hosts.iter().map(|host| (host.name(), Route::SshAddress)).collect();
    assert_eq!(addresses(&fleet, 0), ["10.0.0.1:7100", "10.0.0.1:7100"]);
    assert_eq!(addresses(&fleet, 1), ["10.88.0.2:7100", "0.0.0.0:7100"]);
}

#[test]
fn service_ports_are_opened_only_to_the_front_host() {
    let fleet = with_ufw(with_caddy(Fleet::default().with_new_hosts(2), "2.6.2"), "");
    let plans = fleet.plan(SHOP).unwrap();
    assert_eq!(commands(&plans[0]), ["ufw allow 80,443,7100/tcp"]);
    assert_eq!(
        commands(&plans[1]),
        ["ufw allow 7100/tcp", "ufw allow proto tcp from 10.0.0.1 to any port 8079,8080,8180"]
    );
}

#[test]
fn source_restriction_on_agent_port_is_kept() {
    let rules = "7100/tcp ALLOW IN 198.51.100.7\n7100/tcp ALLOW IN 10.0.0.2";
    let plans = with_ufw(Fleet::running(2).with_new_hosts(1), rules).plan("").unwrap();
    assert_eq!(commands(&plans[0]), ["ufw allow proto tcp from 10.0.0.3 to any port 7100"]);
}

#[test]
fn public_service_port_warns() {
    let warnings = |rules| {
        let mut fleet = with_ufw(with_caddy(Fleet::default().with_new_hosts(1), "2.6.2"), rules);
        fleet.hosts[0].facts.ssh_address = Some([203, 0, 113, 1].into());
        fleet.plan(SHOP).unwrap()[0].setup.warnings.concat()
    };
    assert!(warnings("8080/tcp ALLOW IN Anywhere").contains("ufw lets anyone bypass Caddy"));
    assert_eq!(warnings("8080/tcp ALLOW IN 10.0.0.0/8"), "");
}

#[test]
fn a_rule_that_denies_a_port_is_never_overridden() {
    let plan = &with_ufw(Fleet::default().with_new_hosts(2), "7100/tcp DENY IN Anywhere")
        .plan(WEB)
        .unwrap()[0];
    assert!(plan.setup.openings.is_empty());
    assert_eq!(plan.setup.forbidden_ports, [7100].into());
}

/// Hosts behind NAT with a second, private network.
fn with_eth1(mut fleet: Fleet) -> Fleet {
    for (number, host) in (1..).zip(&mut fleet.hosts) {
        let addresses = [([10, 0, 0, number], "eth0"), ([192, 168, 0, number], "eth1")];
        host.facts.addresses = addresses.map(|(ip, name)| (ip.into(), name.to_owned())).into();
    }
    fleet.hosts[0].requested_address = Some([192, 168, 0, 1].into());
    fleet
}

#[test]
fn private_interface_rule_does_not_open_web_ports() {
    let fleet = with_eth1(with_caddy(Fleet::default().with_new_hosts(1), "2.6.2"));
    let plan = &with_ufw(fleet, "Anywhere on eth1 ALLOW IN Anywhere").plan(SHOP).unwrap()[0];
    assert_eq!(commands(plan), ["ufw allow 80,443/tcp"]);
    assert_eq!(plan.setup.warnings, [""; 0]);
}

#[test]
fn host_outside_private_network_warns() {
    let mut fleet = with_eth1(Fleet::default().with_new_hosts(1));
    fleet.apply();
    let warnings = with_eth1(fleet.with_new_hosts(1)).whole_plan("").unwrap().warnings_to_confirm;
    assert!(warnings.concat().contains("add `--address 192.168.0.2`"), "{warnings:?}");
}
