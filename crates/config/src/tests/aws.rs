//! AWS settings, and defaults from instance metadata.

use std::net::IpAddr;

use super::*;
use crate::{AddressKind, Ec2, Instance, TargetGroup};

const EC2: &str = r#"
    transport.insecure = true
    [agent]
    listen = "0.0.0.0:7400"
    [cluster]
    name = "prod"
    [inventory]
    kind = "ec2"
    tags = { "deployinator:cluster" = "prod", role = ["web", "job"] }
    [store]
    kind = "directory"
    [service.web]
    port = 8080
    instances = 2
    [service.web.balancer]
    kind = "aws"
    target_groups = [
        { arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:targetgroup/web/0123456789abcdef" },
        { arn = "arn:aws-cn:elasticloadbalancing:eu-west-1:123456789012:targetgroup/tls/0123456789abcdef", port = 8443 },
    ]
"#;

fn instance(address: &str) -> Instance {
    Instance {
        host: "i-0abc".parse().unwrap(),
        address: address.parse::<IpAddr>().unwrap(),
        zone: Some("eu-west-1a".into()),
    }
}

fn parse_extra(instance: &Instance, extra: &str) -> Result<Settings, Vec<Problem>> {
    let sources =
        [("10.toml".to_owned(), EC2.to_owned()), ("20.toml".to_owned(), extra.to_owned())];
    parse_with("/etc/d", &sources, Some(instance))
}

fn loaded(extra: &str) -> Loaded {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("10.toml"), EC2).unwrap();
    std::fs::write(folder.path().join("20.toml"), extra).unwrap();
    load(folder.path()).expect("valid configuration")
}

fn messages(problems: Result<Settings, Vec<Problem>>) -> Vec<String> {
    problems.expect_err("expected problems").iter().map(ToString::to_string).collect()
}

#[test]
fn host_identity_comes_from_instance_metadata() {
    let settings = parse_extra(&instance("10.0.0.7"), "").unwrap();
    assert_eq!(settings.agent.host.as_str(), "i-0abc");
    assert_eq!(settings.agent.advertise, address("10.0.0.7:7400"));
    assert_eq!(settings.agent.zone.as_deref(), Some("eu-west-1a"));
    let tags = BTreeMap::from([
        ("deployinator:cluster".to_owned(), vec!["prod".to_owned()]),
        ("role".to_owned(), vec!["web".to_owned(), "job".to_owned()]),
    ]);
    let poll = Duration::from_secs(30);
    let ec2 = Ec2 { tags, address: AddressKind::PrivateIpv4, port: 7400, region: None, poll };
    assert_eq!(settings.inventory, Inventory::Ec2(ec2));
    let web = &settings.services[&"web".parse().unwrap()];
    assert_eq!(web.address, address("10.0.0.7:8080"), "the service uses the instance's address");
    let Some(Balancer::Aws { groups }) = &web.balancer else { panic!("{web:?}") };
    let [first, second] = &groups[..] else { panic!("{groups:?}") };
    let TargetGroup { region, name, port, .. } = first;
    assert_eq!((region.as_str(), name.as_str(), *port), ("eu-west-1", "web", 8080));
    assert_eq!((second.name.as_str(), second.port), ("tls", 8443));
}

#[test]
fn files_override_instance_metadata() {
    let extra = "agent = { host = \"h9\", advertise = \"10.9.9.9:9\", zone = \"z\" }\ninventory.port = 7500\n";
    let Loaded::Complete(settings) = loaded(extra) else { panic!("expected complete settings") };
    assert_eq!(settings.agent.host.as_str(), "h9");
    assert_eq!(settings.agent.advertise, address("10.9.9.9:9"));
    assert_eq!(settings.agent.zone.as_deref(), Some("z"));
    let settings = parse_extra(&instance("10.0.0.7"), "inventory.port = 7500").unwrap();
    assert_eq!(
        settings.agent.advertise,
        address("10.0.0.7:7500"),
        "the inventory's port is advertised"
    );
}

#[test]
fn partial_config_lists_keys_needing_metadata() {
    let Loaded::Partial(partial) = loaded("agent.zone = \"z\"\ninventory.address = \"ipv6\"\n")
    else {
        panic!("expected partial settings")
    };
    assert_eq!(partial.keys, ["agent.host", "agent.advertise"]);
    assert_eq!(partial.address, AddressKind::Ipv6);
    assert_eq!(
        partial.complete(&instance("fd00::7")).unwrap().agent.advertise,
        address("[fd00::7]:7400")
    );
    let sources = [("10.toml".to_owned(), EC2.to_owned())];
    assert_eq!(
        messages(parse("/etc/d", &sources)),
        [
            "10.toml: agent.listen: is not an address that other hosts can reach; set agent.advertise to one",
            "10.toml: agent.host: is required"
        ],
        "without instance metadata"
    );
}

#[test]
fn plaintext_off_loopback_requires_insecure() {
    let extra = "transport.insecure = false\nagent.listen = \"127.0.0.7:7400\"\n";
    parse_extra(&instance("127.0.0.7"), extra).expect("loopback needs no TLS");
    let problems = messages(parse_extra(&instance("10.0.0.7"), extra));
    assert_eq!(problems.len(), 1, "{problems:?}");
    assert!(
        problems[0].starts_with("10.toml: agent.advertise: must be a loopback address"),
        "{problems:?}"
    );
}

#[test]
fn keys_of_the_other_kind_are_refused() {
    let extra = "inventory.hosts = []\nservice.web.balancer.url = \"http://127.0.0.1:1\"\n";
    assert_eq!(
        messages(parse_extra(&instance("10.0.0.7"), extra)),
        [
            "20.toml: inventory.hosts: applies only to kind = \"static\"",
            "20.toml: service.web.balancer.url: applies only to kind = \"local\""
        ]
    );
    assert_problems(
        "inventory.tags = { a = \"b\" }\ninventory.poll = \"5s\"\nservice.web.balancer.target_groups = []\n",
        "20.toml: inventory.tags: applies only to kind = \"ec2\"
         20.toml: inventory.poll: applies only to kind = \"ec2\" or \"program\"
         20.toml: service.web.balancer.target_groups: must name 1 to 16 target groups
         20.toml: service.web.balancer.target_groups: applies only to kind = \"aws\"",
    );
}

#[test]
fn tags_and_target_groups_are_checked() {
    let extra = r#"
        inventory.tags = { "role" = [], a = 1, b = "x*" }
        service.web.balancer.target_groups = [
            { arn = "arn:aws:elasticloadbalancing:eu-west-1:1:loadbalancer/app/web/1" },
            { arn = "arn:aws:elasticloadbalancing:eu-west-1:1:targetgroup/web/1", port = 65535 },
            { arn = "arn:aws:elasticloadbalancing:eu-west-1:1:targetgroup/web/1" },
            { arn = "arn:aws:elasticloadbalancing:eu-west-2:1:targetgroup/web/2" },
            { port = 1 },
        ]
    "#;
    let groups = "20.toml: service.web.balancer.target_groups";
    assert_eq!(
        messages(parse_extra(&instance("10.0.0.7"), extra)),
        [
            "20.toml: inventory.tags.a: must be a quoted string, not a whole number; use a list for several values".into(),
            "20.toml: inventory.tags.b: \"x*\" contains an EC2 wildcard; list the exact values".into(),
            "20.toml: inventory.tags.role: must have 1 to 200 values".into(),
            format!("{groups}[0].arn: must be the ARN of a target group: arn:aws:elasticloadbalancing:REGION:ACCOUNT:targetgroup/NAME/ID"),
            format!("{groups}[2].arn: arn:aws:elasticloadbalancing:eu-west-1:1:targetgroup/web/1 is already used by service.web.balancer.target_groups[1].arn"),
            format!("{groups}[3].arn: must be in region eu-west-1, like the other target groups"),
            format!("{groups}[1].port: leaves no room for 2 instances: the highest port is 65535"),
            format!("{groups}[4].arn: is required"),
        ]
    );
}

#[test]
fn empty_tag_filter_is_rejected() {
    let text =
        EC2.replacen("{ \"deployinator:cluster\" = \"prod\", role = [\"web\", \"job\"] }", "{}", 1);
    let sources = [("10.toml".to_owned(), text)];
    assert_eq!(
        messages(parse_with("/etc/d", &sources, Some(&instance("10.0.0.7")))),
        [
            "10.toml: inventory.tags: must name at least one tag, or the fleet would include every instance in the account"
        ]
    );
}
