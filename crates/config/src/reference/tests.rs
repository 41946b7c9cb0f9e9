use std::{collections::BTreeSet, path::Path};

use toml::Value;

use super::*;

/// A configuration template that sets every key.
const ALL_KEYS: &str = r#"
    [agent]
    host = "h1"
    state_dir = "/state"
    listen = "127.0.0.1:7400"
    advertise = "127.0.0.1:7400"
    zone = "a"
    log = "info"
    log_format = "json"
    [cluster]
    name = "c"
    bootstrap_expect = 1
    relay_above = 100
    [transport]
    TLS
    insecure = false
    [people.NAME]
    role = "admin"
    aws = "arn:aws:iam::123456789012:role/Admin"
    services = ["web"]
    oidc = { issuer = "https://ci.example", claims = { CLAIM = "x", project_id = "1" } }
lifetime = "1h"
[access]
unlisted = "none"
local_accounts = "root"
[store]
headers = [{ url = "https://files.example/", file = "/h" }]
kind = "nix"
    keep_releases = 2
    substituters = ["https://cache.example.com"]
    trusted_public_keys = ["cache-1:AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="]
    nix_bin = "/n"
    store_dir = "/s"
    [system]
    kind = "nixos"
    name = "web"
    drain = "always"
    unguarded_boot = false
    ignore_units = ["*-wait-online.service"]
    witnesses = 1
    ssh = [{ user = "root", key = "ssh-ed25519 AAAAC3" }]
    ssh_port = 22
    deadlines = { activate = "1s", confirm = "1s", boot = "1s" }
    sources = ["/srv"]
    signatures = { people = 1, signers = "/s" }
    channel = { url = "s3://releases/system", poll = "10s" }
    unsigned_channel = false
    [metrics]
    listen = "127.0.0.1:7401"
    [notify.NAME]
    url_file = "/u"
    format = "webhook"
    secret_file = "/s"
    events = ["ended"]
    after = "1s"
    [alarms]
    allow = ["https://prometheus.example"]
    cloudwatch = true
    poll = "1s"
    timeout = "1s"
    headers = [{ url = "https://prometheus.example/", file = "/h" }]
    program.NAME = { command = ["/bin/true"], timeout = "1s" }
    [timers]
    heartbeat = "1s"
    election_min = "2s"
    election_max = "3s"
    sighting = "1s"
    silent_after = "3s"
    [service.NAME]
    port = 80
    instances = 2
instances_at_once = 1
    after = []
    after_limit = "1s"
    address = "127.0.0.1"
    ready = "notify"
    user = "u"
    command = ["bin/worker", "-q"]
    before_migrate = ["/bin/backup"]
    run = true
    jobs = false
    group = "g"
metadata = false
mounts = ["/srv/media:/media:rw"]
sources = ["/srv"]
working_directory = "/w"
    environment_files = ["/e"]
    stop_signal = "SIGQUIT"
    kill_mode = "mixed"
    socket = "held"
    limits = { open_files = 1024, core_bytes = 0, processes = 10, memory_bytes = 1048576, cpu_weight = 1 }
    readable_by = ["proxy"]
    beside_fallback = true
    first_policy = "/etc/deployinator/policies/web.toml"
    log_limit_bytes = 65536
    PROBE
    BALANCER
    channel = { url = "s3://releases/web", poll = "10s" }
    signatures = { people = 2, signers = "/etc/deployinator/allowed_signers" }
    environment = { VARIABLE = "x" }
    secrets = { VARIABLE = "ssm:/x" }
"#;

/// Probes that together use every probe key.
const PROBES: [&str; 3] = [
    r#"probe = { kind = "http", path = "/", status = 204, lenient = false, visitor = true, headers = { HEADER = "x" }, timeout = "1s" }"#,
    r#"probe = { kind = "grpc", service = "x" }"#,
    r#"probe = { kind = "command", command = ["/bin/true"] }"#,
];

/// Each kind of balancer, with all its keys.
const BALANCERS: [&str; 4] = [
    r#"balancer = { kind = "check", port = 79, address = "::", interval = "1s", fall = 2, rise = 2, drain = "1s", from = ["::1"] }"#,
    r#"balancer = { kind = "program", command = ["/bin/true"], timeout = "1s" }"#,
    r#"balancer = { kind = "local", url = "http://localhost:1", group = "g" }"#,
    r#"balancer = { kind = "aws", target_groups = [{ arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:targetgroup/web/0123456789abcdef", port = 8080 }] }"#,
];

/// Each kind of inventory, with all its keys.
const INVENTORIES: [&str; 3] = [
    r#"inventory = { kind = "program", command = ["/bin/true"], timeout = "1s" }"#,
    r#"inventory = { kind = "static", hosts = [{ host = "h1", address = "127.0.0.1:7400", zone = "a" }] }"#,
    r#"inventory = { kind = "ec2", tags = { TAG = "prod" }, address = "ipv6", port = 7400, region = "eu-west-1", poll = "1m" }"#,
];

fn collect_keys(value: &Value, name: &str, keys: &mut BTreeSet<String>) {
    match value {
        Value::Table(table) => {
            for (key, value) in table {
                collect_keys(
                    value,
                    &if name.is_empty() { key.clone() } else { format!("{name}.{key}") },
                    keys,
                );
            }
        }
        Value::Array(items) => {
            keys.insert(name.to_owned());
            items
                .iter()
                .filter(|item| item.is_table())
                .for_each(|item| collect_keys(item, &format!("{name}[]"), keys));
        }
        _ => {
            keys.insert(name.to_owned());
        }
    }
}

#[test]
fn reference_lists_exactly_the_parsed_keys() {
    let mut parsed = BTreeSet::new();
    let first = (PROBES[0], BALANCERS[0], INVENTORIES[0]);
    let probes = PROBES.map(|probe| (probe, first.1, first.2));
    let balancers = BALANCERS.map(|balancer| (first.0, balancer, first.2));
    let inventories = INVENTORIES.map(|inventory| (first.0, first.1, inventory));
    for (probe, balancer, inventory) in probes.into_iter().chain(balancers).chain(inventories) {
        let text = ALL_KEYS.replace("PROBE", probe).replace("BALANCER", balancer);
        let tls =
            if inventory.contains("ec2") { "tls = ['aws', '/t']\nca = '/c'" } else { "tls = '/t'" };
        let text = format!("{inventory}\n{}", text.replace("TLS", tls));
        crate::parse("dir", &[("all.toml".into(), text.clone())])
            .expect("every key should be accepted");
        collect_keys(&toml::from_str(&text).unwrap(), "", &mut parsed);
    }
    // `beside` conflicts with other keys here, so `tests/beside.rs` covers it.
    parsed.insert("service.NAME.beside".to_owned());
    // The demo's balancer is deliberately undocumented.
    parsed.remove("service.NAME.balancer.url");
    parsed.remove("service.NAME.balancer.group");
    // The program and its arguments are one value.
    parsed.remove("service.NAME.probe.command[]");
    parsed.remove("people.NAME.oidc.claims.project_id");
    let documented: BTreeSet<String> = [
        host(),
        fleet(),
        store::keys(),
        timers(),
        services(),
        system::keys(),
        monitoring::keys(),
        gates::host(),
    ]
    .into_iter()
    .flatten()
    .map(|key| key.name.to_owned())
    .collect();
    assert_eq!(parsed, documented);
}

#[test]
fn the_reference_names_every_key_of_a_policy() {
    let documented: BTreeSet<&str> = policy()
        .iter()
        .map(|key| key.name.split_once(['.', '[']).map_or(key.name, |(table, _)| table))
        .collect();
    assert_eq!(documented, crate::policy::POLICY_KEYS.into_iter().collect());
}

#[test]
fn reference_examples_are_valid() {
    crate::parse("dir", &[("example.toml".into(), EXAMPLE.into())]).expect("valid example");
    crate::policy(POLICY_EXAMPLE, "policy.toml").expect("valid policy example");
}

#[test]
fn configuration_page_is_current() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/configuration.md");
    let page = reference();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&file, &page).expect("failed to write docs/configuration.md");
    }
    let found = std::fs::read_to_string(&file).unwrap_or_default();
    assert!(
        found == page,
        "docs/configuration.md is out of date; to regenerate it: \
         UPDATE_DOCS=1 cargo test -p config"
    );
}
