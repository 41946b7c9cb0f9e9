//! Keys that are valid individually, but conflict with each other.

use super::*;

const LOOPBACK: &str = "must be a loopback address: without TLS, traffic could be read or modified in transit; set transport.tls, or transport.insecure = true on a trusted network";

#[test]
fn plaintext_stays_on_loopback_unless_it_is_allowed() {
    let extra = r#"
        agent.listen = "0.0.0.0:7400"
        agent.advertise = "10.0.0.1:7400"
        inventory.hosts = [{ host = "h1", address = "10.0.0.1:7400" }, { host = "h2", address = "10.0.0.2:7400" }]
        service.api = { port = 8, balancer = { kind = "local", url = "http://10.0.0.9:7500" } }
        [service.job]
        port = 9
        balancer = { kind = "local", url = "http://balancer.example:80" }
    "#;
    let keys = [
        "agent.listen",
        "agent.advertise",
        "inventory.hosts[0].address",
        "inventory.hosts[1].address",
    ];
    let problems = read(&[("10.toml", EXAMPLE), ("20.toml", extra)]).unwrap_err();
    for key in keys {
        let expected = format!("20.toml: {key}: {LOOPBACK}");
        assert!(
            problems.iter().any(|problem| problem.to_string() == expected),
            "{expected}\nin {problems:#?}"
        );
    }
    let balancers = [
        ("service.job.balancer.url", "a host name cannot be verified"),
        ("service.api.balancer.url", "plaintext traffic could be read"),
    ];
    let assert_balancers_reported = |problems: &[Problem]| {
        for (key, text) in balancers {
            let is_reported =
                problems.iter().any(|problem| problem.key == key && problem.text.contains(text));
            assert!(is_reported, "{key}: {text}\nin {problems:#?}");
        }
    };
    assert_eq!(problems.len(), keys.len() + balancers.len(), "{problems:#?}");
    assert_balancers_reported(&problems);

    // TLS covers only the agents' connections, not those to balancers.
    let tls = format!("transport.tls = \"/tls\"\n{extra}");
    let problems = read(&[("10.toml", EXAMPLE), ("20.toml", &tls)]).unwrap_err();
    assert_eq!(problems.len(), balancers.len(), "{problems:#?}");
    assert_balancers_reported(&problems);

    let insecure = format!("transport.insecure = true\n{extra}");
    let settings =
        read(&[("10.toml", EXAMPLE), ("20.toml", &insecure)]).expect("insecure allows plaintext");
    assert!(settings.transport.insecure);
    let web = &settings.services[&"web".parse().unwrap()];
    assert_eq!(web.address, address("10.0.0.1:8080"), "a service must not inherit 0.0.0.0");
}

#[test]
fn unspecified_address_cannot_be_advertised() {
    assert_problems(
        r#"
        transport.insecure = true
        agent.listen = "0.0.0.0:7400"
        inventory.hosts = [{ host = "h1", address = "0.0.0.0:7400" }]
        cluster.bootstrap_expect = 1
        "#,
        "20.toml: agent.listen: is not an address that other hosts can reach; set agent.advertise to one
         20.toml: inventory.hosts[0].address: is not an address that other hosts can reach",
    );
}

#[test]
fn inventory_rejects_duplicates_and_mismatches() {
    assert_problems(
        r#"
        inventory.hosts = [
            { host = "h1", address = "127.0.0.9:7400", zone = "b" },
            { host = "h2", address = "127.0.0.2:7400" },
            { host = "h2", address = "127.0.0.3:7400" },
            { host = "h3", address = "127.0.0.2:7400", port = 1 },
            { address = "127.0.0.4:7400" },
            { host = "h5" },
            "h6",
        ]
        "#,
        r#"
        20.toml: inventory.hosts[6]: must be a table, not a string
        20.toml: inventory.hosts[3].port: unknown key; valid keys: host, address, zone
        20.toml: inventory.hosts[0].address: must be 127.0.0.1:7400, the address that this host advertises
        20.toml: inventory.hosts[0].zone: must be "a", to match this host's agent.zone
        20.toml: inventory.hosts[2].host: h2 is already used by inventory.hosts[1].host
        20.toml: inventory.hosts[3].address: 127.0.0.2:7400 is already used by inventory.hosts[1].address
        20.toml: inventory.hosts[4].host: is required
        20.toml: inventory.hosts[5].address: is required
        "#,
    );
}

#[test]
fn inventory_must_list_this_host_once() {
    assert_problems(
        "agent.host = \"h9\"",
        "10.toml: inventory.hosts: must list this host, h9 at 127.0.0.1:7400",
    );
    assert_problems(
        "inventory.hosts = []\ncluster.bootstrap_expect = 1",
        "20.toml: inventory.hosts: must list this host, h1 at 127.0.0.1:7400
         20.toml: cluster.bootstrap_expect: must be 1 to 0: a cluster cannot form with more hosts than inventory.hosts lists",
    );
    assert_problems(
        r#"inventory.hosts = [{ host = "h1", address = "127.0.0.1:7400" }, { host = "h1", address = "127.0.0.1:7400" }]"#,
        "20.toml: inventory.hosts[1].address: 127.0.0.1:7400 is already used by inventory.hosts[0].address
         20.toml: inventory.hosts[1].host: h1 is already used by inventory.hosts[0].host",
    );
}

#[test]
fn bootstrap_expect_cannot_exceed_inventory() {
    assert_problems(
        "cluster.bootstrap_expect = 3",
        "20.toml: cluster.bootstrap_expect: must be 1 to 2: a cluster cannot form with more hosts than inventory.hosts lists",
    );
}

#[test]
fn timers_are_checked_against_each_other() {
    assert_problems("timers.heartbeat = \"500ms\"", "");
    assert_problems("timers.election_min = \"500ms\"", "");
    assert_problems(
        "timers.heartbeat = \"501ms\"",
        "20.toml: timers.heartbeat: election_min (1s) must be at least twice heartbeat (501ms)",
    );
    // Raft counts in whole milliseconds.
    assert_problems(
        "timers.election_max = \"1s 500us\"",
        "20.toml: timers.election_max: election_max (1s 500us) must be above election_min (1s)",
    );
    assert_problems(
        "timers.election_min = \"2s\"",
        "20.toml: timers.election_min: election_max (2s) must be above election_min (2s)",
    );
    assert_problems(
        "timers = { election_min = \"3s\", election_max = \"1s\", heartbeat = \"2s\" }",
        "20.toml: timers.election_min: election_min (3s) must be at least twice heartbeat (2s)
         20.toml: timers.election_max: election_max (1s) must be above election_min (3s)",
    );
    assert_problems(
        "timers.silent_after = \"2s\"",
        "20.toml: timers.silent_after: silent_after (2s) must be more than twice sighting (1s)",
    );
    assert_problems("timers.silent_after = \"2001ms\"", "");
}

#[test]
fn duplicate_ports_are_rejected() {
    assert_problems(
        "[service.job]\nport = 8080\n[service.other]\nport = 7400\n[service.else]\nport = 7400\naddress = \"127.0.0.7\"",
        "20.toml: service.other.port: 7400 is already used by service.else.port
         20.toml: service.other.port: 7400 is already used by agent.listen
         10.toml: service.web.port: 8080 is already used by service.job.port",
    );
}

#[test]
fn instance_ports_must_not_collide() {
    assert_problems("service.web.instances = 3\n[service.job]\nport = 8083\n", "");
    assert_problems(
        r#"
        agent.listen = "127.0.0.1:8091"
        inventory.hosts = [{ host = "h1", address = "127.0.0.1:8091" }]
        cluster.bootstrap_expect = 1
        service.web.instances = 3
        [service.more]
        port = 8082
        instances = 9
        [service.most]
        port = 65500
        instances = 37
        [service.elsewhere]
        port = 8090
        instances = 2
        address = "127.0.0.7"
        [service.none]
        port = 1
        instances = 0
        "#,
        r#"
        20.toml: service.none.instances: must be 1 to 64
        20.toml: service.more.instances: instance 8 would listen on port 8090, which is already used by service.elsewhere.port
        20.toml: service.most.instances: the last of 37 instances would need port 65536, but the maximum is 65535
        "#,
    );
    assert_problems(
        "service.job.port = 7399\nservice.job.instances = 2\nservice.last.port = 8079\nservice.last.instances = 2\nservice.web.balancer.port = 9",
        "20.toml: service.job.instances: instance 1 would listen on port 7400, which is already used by agent.listen
         10.toml: service.web.port: 8080 is already used by service.last.port",
    );
}

#[test]
fn dependencies_must_be_local_and_acyclic() {
    let extra = "service.web.after = [\"db\", \"cache\"]\nservice.web.after_limit = \"5s\"\n\
                [service.db]\nport = 1\nafter = [\"cache\"]\n[service.cache]\nport = 2\n";
    let settings = read(&[("10.toml", EXAMPLE), ("20.toml", extra)]).expect("acyclic dependencies");
    let service = |name: &str| &settings.services[&name.parse().unwrap()];
    assert_eq!(service("web").after, ["cache", "db"].map(|name| name.parse().unwrap()).into());
    let limits = (service("web").after_limit, service("db").after_limit);
    assert_eq!(limits, (Duration::from_secs(5), Duration::from_secs(60)));
    assert_problems(
        "service.web.after = [\"dp\"]",
        "20.toml: service.web.after: dp is not a service on this host; there are no others",
    );
    assert_problems(
        r#"
        service.web.after = ["b"]
        [service.a]
        port = 1
        after = ["a", "web", "x"]
        [service.b]
        port = 2
        after = ["c", "a"]
        [service.c]
        port = 3
        after = ["b"]
        [service.d]
        port = 4
        after = "web"
        [service.e]
        port = 5
        after = ["no name", "web"]
        [service.f]
        port = 6
        after = ["web", "web"]
        after_limit = "2h"
        "#,
        r#"
        20.toml: service.d.after: must be a list of services, such as ["db-proxy"], not a string
        20.toml: service.e.after: "no name": may contain only letters, digits, `-`, `_` and `.`
        20.toml: service.f.after: lists web twice
        20.toml: service.f.after_limit: must be 0s to 1h
        20.toml: service.a.after: must not include the service itself
        20.toml: service.a.after: x is not a service on this host; the others are: b, c, d, e, f, web
        20.toml: service.a.after: has a dependency cycle: a after web after b after a
        20.toml: service.b.after: has a dependency cycle: b after c after b
        "#,
    );
}
