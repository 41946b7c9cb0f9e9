use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::SocketAddr,
    path::Path,
    time::Duration,
};

use ports::{
    ListedHost, ListedState, ProbeSpec,
    supervisor::{EnvironmentFile, KillMode, Limits, StopSignal},
};

use super::*;

fn read(texts: &[(&str, &str)]) -> Result<Settings, Vec<Problem>> {
    let sources: Vec<_> =
        texts.iter().map(|(file, text)| ((*file).to_owned(), (*text).to_owned())).collect();
    parse("/etc/d", &sources)
}

/// Merges `extra` into the example, and asserts the reported problems.
fn assert_problems(extra: &str, expected: &str) {
    let problems = read(&[("10.toml", EXAMPLE), ("20.toml", extra)]).err().unwrap_or_default();
    let messages: Vec<String> = problems.iter().map(ToString::to_string).collect();
    let expected: Vec<&str> =
        expected.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    assert_eq!(messages, expected, "after merging:\n{extra}");
}

fn address(text: &str) -> SocketAddr {
    text.parse().expect("valid address")
}

#[test]
fn example_parses_to_expected_settings() {
    let settings = read(&[("10.toml", EXAMPLE)]).expect("valid example");
    let listed = |host: &str, at: &str, zone: &str, launched| ListedHost {
        host: host.parse().unwrap(),
        address: address(at),
        zone: Some(zone.into()),
        group: None,
        launched,
        state: ListedState::Present,
    };
    let service = Service {
        host_keys: ["balancer", "environment", "port", "probe", "user"].map(String::from).into(),
        beside: None,
        beside_fallback: false,
        first_policy: None,
        sources: Vec::new(),
        readable_by: Vec::new(),
        signatures: None,
        address: address("127.0.0.1:8080"),
        instances: 1,
        instances_at_once: None,
        after: BTreeSet::new(),
        after_limit: Duration::from_secs(60),
        probe: Some(ProbeSpec::Http {
            path: "/healthz".into(),
            status: 200,
            lenient: false,
            visitor: false,
            headers: BTreeMap::from([("Host".into(), "www.example.org".into())]),
            timeout: Duration::from_secs(2),
        }),
        readiness: ports::supervisor::Readiness::Up,
        programs: Programs { user: Some("web".into()), ..Programs::default() },
        balancer: Some(Balancer::Check(CheckBalancer {
            listen: address("127.0.0.1:8079"),
            interval: Duration::from_secs(2),
            fall: 2,
            rise: 2,
            drain: Duration::from_secs(30),
            from: Vec::new(),
        })),
        channel: None,
        environment: BTreeMap::from([("DATABASE_URL".into(), "postgres:///shop".into())]),
        secrets: BTreeMap::new(),
        log_limit_bytes: 16 * 1024 * 1024,
    };
    let expected = Settings {
        system: None,
        metrics: None,
        notify: BTreeMap::new(),
        alarms: Alarms {
            allow: Vec::new(),
            cloudwatch: false,
            programs: BTreeMap::new(),
            headers: Vec::new(),
            poll: DEFAULTS.alarm_poll,
            timeout: DEFAULTS.alarm_timeout,
        },
        access: crate::Access::default(),
        headers: Vec::new(),
        agent: Agent {
            host: "h1".parse().unwrap(),
            state_dir: Path::new("/var/lib/deployinator").into(),
            listen: address("127.0.0.1:7400"),
            advertise: address("127.0.0.1:7400"),
            zone: Some("a".into()),
            log: "info".into(),
            log_format: LogFormat::Text,
        },
        cluster: Cluster { name: "demo".parse().unwrap(), bootstrap_expect: 2, relay_above: 100 },
        transport: Transport { tls: None, insecure: false },
        inventory: Inventory::Static {
            hosts: vec![
                listed("h1", "127.0.0.1:7400", "a", 0),
                listed("h2", "127.0.0.2:7400", "b", 1),
            ],
        },
        store: Store::Directory { keep_releases: 5 },
        timers: DEFAULTS.timers,
        people: BTreeMap::new(),
        services: BTreeMap::from([("web".parse().unwrap(), service)]),
    };
    assert_eq!(settings, expected);
}

#[test]
fn probe_and_balancer_are_optional() {
    let settings = read(&[("10.toml", EXAMPLE), ("20.toml", "[service.job]\nport = 9\n")]).unwrap();
    let job = &settings.services[&"job".parse().unwrap()];
    assert_eq!((&job.probe, &job.balancer), (&None, &None));
}

#[test]
fn tcp_probe_requires_only_its_kind() {
    let extra = "[service.job]\nport = 9\nprobe = { kind = \"tcp\" }\n";
    let settings = read(&[("10.toml", EXAMPLE), ("20.toml", extra)]).unwrap();
    let probe = settings.services[&"job".parse().unwrap()].probe.clone();
    assert_eq!(probe, Some(ProbeSpec::Tcp { timeout: Duration::from_secs(2) }));
}

#[test]
fn grpc_and_command_probes_are_parsed() {
    let extra = r#"
        [service.a]
        port = 9
        probe = { kind = "grpc" }
        [service.b]
        port = 10
        probe = { kind = "grpc", service = "shop.v1.Cart", timeout = "1s" }
        [service.c]
        port = 11
        probe = { kind = "command", command = ["/usr/bin/check", "--deep", "a b"] }
    "#;
    let settings = read(&[("10.toml", EXAMPLE), ("20.toml", extra)]).unwrap();
    let probe = |name: &str| settings.services[&name.parse().unwrap()].probe.clone();
    let second = Duration::from_secs(1);
    let two_seconds = Duration::from_secs(2);
    assert_eq!(probe("a"), Some(ProbeSpec::Grpc { service: None, timeout: two_seconds }));
    assert_eq!(
        probe("b"),
        Some(ProbeSpec::Grpc { service: Some("shop.v1.Cart".into()), timeout: second })
    );
    let argv = ["/usr/bin/check", "--deep", "a b"].map(str::to_owned).to_vec();
    assert_eq!(probe("c"), Some(ProbeSpec::Command { argv, timeout: two_seconds }));
}

#[test]
fn later_files_override_keys_and_replace_lists() {
    let extra = "service.web.port = 81\n\
                inventory.hosts = [{ host = \"h1\", address = \"127.0.0.1:7400\" }]\n\
                cluster.bootstrap_expect = 1\n";
    let settings = read(&[("10.toml", EXAMPLE), ("20.toml", extra)]).expect("valid configuration");
    let web = &settings.services[&"web".parse().unwrap()];
    assert_eq!(web.address, address("127.0.0.1:81"));
    assert!(web.balancer.is_some(), "keys that are not overridden are kept");
    let Inventory::Static { hosts } = &settings.inventory else { panic!("{settings:?}") };
    assert_eq!(hosts.len(), 1);
}

#[test]
fn zone_defaults_to_inventory_entry() {
    let text = EXAMPLE.replacen("zone = \"a\"\n", "", 1);
    assert_eq!(read(&[("10.toml", &text)]).unwrap().agent.zone.as_deref(), Some("a"));
}

#[test]
fn all_missing_keys_are_reported() {
    let problems = read(&[("10.toml", "[service.web]\nprobe = {}\nbalancer = {}\n")]).unwrap_err();
    let messages: Vec<String> = problems.iter().map(ToString::to_string).collect();
    let expected = [
        "/etc/d: agent.host: is required",
        "/etc/d: agent.listen: is required",
        "/etc/d: inventory.kind: is required",
        "/etc/d: inventory.hosts: is required",
        "/etc/d: cluster.name: is required",
        "/etc/d: store.kind: is required",
        "10.toml: service.web.probe.kind: is required",
        "10.toml: service.web.balancer.kind: is required",
    ];
    assert_eq!(messages, expected);
}

#[test]
fn invalid_toml_does_not_hide_other_problems() {
    let problems = read(&[
        ("10.toml", "[agent]\nhost = h1\nlisten = \"127.0.0.1:1\"\n"),
        ("15.toml", "[agent]\nlog = \"info\"\nlog = \"debug\"\n"),
        ("20.toml", "[service.web]\nport = 0\n[transport]\ncolour = 1\n"),
    ])
    .unwrap_err();
    let messages: Vec<String> = problems.iter().map(ToString::to_string).collect();
    assert!(messages[0].starts_with("10.toml:2: "), "{messages:#?}");
    assert!(messages[1].starts_with("15.toml:3: duplicate key"), "{messages:#?}");
    let rest = [
        "20.toml: transport.colour: unknown key; valid keys: tls, ca, insecure",
        "20.toml: service.web.port: must be 1 to 65535",
    ];
    assert_eq!(messages[2..], rest, "unparsable files must not cause missing-key errors");
}

#[test]
fn integer_overflow_is_reported_with_line() {
    let problems =
        read(&[("10.toml", "[service.web]\nport = 99999999999999999999999\n")]).unwrap_err();
    assert_eq!((problems.len(), problems[0].line), (1, Some(2)), "{problems:?}");
}

#[test]
fn invalid_values_are_reported() {
    assert_problems(
        r#"
        [agent]
        host = "no spaces"
        state_dir = "state"
        listen = "localhost:7400"
        advertise = "127.0.0.1:0"
        zone = ""
        log = " "
        log_format = 1
        [cluster]
        name = ""
        bootstrap_expect = 0
        [transport]
        insecure = "yes"
        [inventory]
        kind = "consul"
        hosts = "h1"
        [store]
        kind = "s3"
        keep_releases = 1
        [timers]
        heartbeat = "0s"
        sighting = 5
        "#,
        r#"
        20.toml: agent.host: may contain only letters, digits, `-`, `_` and `.`
        20.toml: agent.state_dir: must be an absolute path
        20.toml: agent.listen: must be an IP address and a port, such as "127.0.0.1:7400"
        20.toml: agent.advertise: must have a port other than 0
        20.toml: agent.zone: must not be empty
        20.toml: agent.log: must not be empty
        20.toml: agent.log_format: must be "text" or "json"
        20.toml: cluster.name: must not be empty
        20.toml: cluster.bootstrap_expect: must be 1 to 10000
        20.toml: transport.insecure: must be true or false, not a string
        20.toml: inventory.kind: must be "static" or "ec2" or "program"
        20.toml: inventory.hosts: must be a list of tables, such as [{ host = "h1", … }]
        20.toml: store.kind: must be "directory" or "nix"
        20.toml: store.keep_releases: must be 2 to 1000
        20.toml: timers.heartbeat: must be 10ms to 10m
        20.toml: timers.sighting: must be a string with a unit, such as "5s", not a whole number
        "#,
    );
}

#[test]
fn unknown_keys_are_rejected_at_any_depth() {
    assert_problems(
        r#"
        agnet = {}
        [agent]
        lisen = "127.0.0.1:1"
        [service.web]
        prt = 1
        [service.web.probe]
        expect = 200
        [service.web.balancer]
        groop = "x"
        "#,
        r#"
        20.toml: agent.lisen: unknown key; did you mean "listen"?
        20.toml: service.web.probe.expect: unknown key; valid keys: kind, timeout, path, status, lenient, visitor, headers, service, command
        20.toml: service.web.balancer.groop: unknown key; did you mean "group"?
        20.toml: service.web.prt: unknown key; did you mean "port"?
        20.toml: agnet: unknown key; did you mean "agent"?
        "#,
    );
}

#[test]
fn policy_keys_are_rejected_with_hint() {
    assert_problems(
        "policy = {}\nsoak = \"5s\"\n[service.web]\nmax_unavailable = 1\ndeadlines = { stage = \"1s\" }\n",
        "20.toml: service.web.deadlines: is a policy key; move it to a policy file, and pass that with --policy when you push
         20.toml: service.web.max_unavailable: is a policy key; move it to a policy file, and pass that with --policy when you push
         20.toml: policy: is a policy key; move it to a policy file, and pass that with --policy when you push
         20.toml: soak: is a policy key; move it to a policy file, and pass that with --policy when you push",
    );
}

#[test]
fn table_and_value_mismatch_is_reported() {
    assert_problems(
        "agent.host = { name = \"h1\" }\nstore = \"directory\"\nservice.web = 80\n",
        "20.toml: agent.host: must be a quoted string, not a table
         20.toml: store: must be a table, not a string
         20.toml: service.web: must be a table, not a whole number; keys belong under [service.NAME]
         20.toml: store.kind: is required",
    );
}

mod access;
mod aws;
mod balancers;
mod beside;
mod channel;
mod gates;
mod kinds;
mod monitoring;
mod relations;
mod system;

#[test]
fn held_socket_rejects_tcp_probe() {
    assert_problems(
        "[service.db]\nport = 5432\nsocket = 'held'\nprobe.kind = 'tcp'\n",
        "20.toml: service.db.socket: a \"tcp\" probe always passes with socket activation; use another probe.kind",
    );
}

#[test]
fn process_settings_are_parsed_and_validated() {
    let extra = "[service.web]\nuser = \"www\"\ngroup = \"33\"\nworking_directory = \"/srv\"\n\
                stop_signal = \"SIGQUIT\"\nkill_mode = \"mixed\"\nenvironment_files = [\"/etc/a\", \"-/etc/b\"]\nlimits = { open_files = 1024, core_bytes = 0 }\n";
    let settings = read(&[("10.toml", EXAMPLE), ("20.toml", extra)]).unwrap();
    let file = |path: &str, optional| EnvironmentFile { path: path.into(), optional };
    let expected = Programs {
        metadata: None,
        user: Some("www".into()),
        group: Some("33".into()),
        working_directory: Some("/srv".into()),
        environment_files: vec![file("/etc/a", false), file("/etc/b", true)],
        stop_signal: StopSignal::Quit,
        kill_mode: KillMode::Mixed,
        holds_socket: false,
        limits: Limits { open_files: Some(1024), core_bytes: Some(0), ..Limits::default() },
        ..Programs::default()
    };
    assert_eq!(settings.services[&"web".parse().unwrap()].programs, expected);
    assert_problems(
        "[service.web]\nuser = \"a b\"\ngroup = 33\nworking_directory = \"srv\"\nstop_signal = \"TERM\"\nkill_mode = \"none\"\n\
         environment_files = [\"-etc/b\"]\nready = \"yes\"\nlimits = { open_files = 9, memory = 1 }\nenvironment = { NOTIFY_SOCKET = \"@a\" }\nsecrets = { PASSWORD = \"hunter2\" }\n",
        "
        20.toml: service.web.ready: must be \"up\" or \"notify\"
        20.toml: service.web.user: must be a name or a number in quotes, without spaces, `:` or `/`
        20.toml: service.web.group: must be a quoted string, not a whole number
        20.toml: service.web.working_directory: must be an absolute path
        20.toml: service.web.environment_files: \"-etc/b\" must be an absolute path, with `-` before it if the file may be missing
        20.toml: service.web.stop_signal: must be \"SIGTERM\" or \"SIGINT\" or \"SIGQUIT\" or \"SIGHUP\" or \"SIGUSR1\" or \"SIGUSR2\" or \"SIGWINCH\"
        20.toml: service.web.kill_mode: must be \"control-group\" or \"mixed\"
        20.toml: service.web.limits.open_files: must be 256 to 1073741824
        20.toml: service.web.limits.memory: unknown key; valid keys: open_files, core_bytes, processes, memory_bytes, cpu_weight
        20.toml: service.web.environment.NOTIFY_SOCKET: is set by Deployinator itself
        20.toml: service.web.secrets.PASSWORD: must be ssm:/NAME (Parameter Store), secretsmanager:NAME, or the ARN of either; append #KEY to select one JSON value of a Secrets Manager secret
        ",
    );
}

#[test]
fn terraform_generated_config_is_valid() {
    let terraform = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../terraform");
    let text =
        |file: &str| fs::read_to_string(terraform.join(file)).expect("read the Terraform fixture");
    // The host-specific keys, which Terraform does not write.
    let host = "[agent]\nhost = \"h1\"\nstate_dir = \"/var/lib/deployinator\"\nadvertise = \"10.0.0.1:7100\"\n";
    let fleet = text("fleet/tests/fleet.toml");
    let service = text("service/tests/service.toml");
    let settings = read(&[("host", host), ("fleet", &fleet), ("service", &service)])
        .expect("valid configuration");
    assert_eq!(settings.services[&"web".parse().unwrap()].secrets.len(), 2);
    let nix = text("fleet/tests/nix.toml");
    read(&[("host", host), ("fleet", &fleet), ("nix", &nix)]).expect("valid configuration");
    read(&[("host", host), ("fleet", &fleet), ("system", &text("fleet/tests/system.toml"))])
        .expect("valid configuration");
}

#[test]
fn command_must_be_relative_and_hook_absolute() {
    for (line, problem) in [
        ("command = ['/bin/sh']", "relative to the release"),
        ("command = ['bin/../../x']", "relative to the release"),
        ("command = ['.']", "relative to the release"),
        ("command = []", "the program first"),
        ("before_migrate = ['backup']", "must be an absolute path"),
    ] {
        let files = [
            ("1.toml".into(), crate::EXAMPLE.into()),
            ("2.toml".into(), format!("[service.web]\n{line}")),
        ];
        let error = format!("{:?}", crate::parse("dir", &files).unwrap_err());
        assert!(error.contains(problem), "{line}: {error}");
    }
}

#[test]
fn a_deeply_nested_file_is_refused() {
    let key = ["a"; 78].join(".");
    let text = format!("{key}={}1{}", format!("{{{key}=").repeat(78), "}".repeat(78));
    assert_problems(&text, "20.toml:1: keys and values are nested more than 128 levels deep");
    assert!(policy(&text, "policy.toml").is_err());
}
