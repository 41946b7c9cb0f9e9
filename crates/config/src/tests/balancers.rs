//! Balancers and inventories that need no cloud, and `~` in paths.

use super::*;

const CHECK: &str = "kind = 'check', port = 8999, interval = '2s', fall = 3, rise = 2";

fn api_service(lines: &str) -> Service {
    let extra = format!("[service.api]\nport = 9000\n{lines}");
    let mut settings = read(&[("10.toml", EXAMPLE), ("20.toml", &extra)]).unwrap();
    settings.services.remove(&"api".parse::<model::ServiceName>().unwrap()).unwrap()
}

#[test]
fn responder_defaults_to_service_address() {
    let expected = CheckBalancer {
        listen: address("127.0.0.9:8999"),
        interval: Duration::from_secs(2),
        fall: 3,
        rise: 2,
        drain: Duration::from_secs(30),
        from: Vec::new(),
    };
    let default = api_service(&format!("address = '127.0.0.9'\nbalancer = {{ {CHECK} }}"));
    assert_eq!(default.balancer, Some(Balancer::Check(expected.clone())));
    let custom = api_service(&format!(
        "balancer = {{ {CHECK}, address = '::', from = ['10.0.0.0/24', '::1'] }}"
    ));
    let from = vec!["10.0.0.0/24".parse().unwrap(), "::1/128".parse().unwrap()];
    assert_eq!(
        custom.balancer,
        Some(Balancer::Check(CheckBalancer { listen: address("[::]:8999"), from, ..expected }))
    );
}

#[test]
fn invalid_balancer_keys_are_reported() {
    assert_problems(
        &format!(
            "[service.a]\nport = 8998\ninstances = 2\nbalancer = {{ {CHECK} }}
             [service.b]\nport = 9100\nbalancer = {{ kind = 'check', from = ['lb.example'], command = ['x'] }}
             [service.c]\nport = 9200\nbalancer = {{ kind = 'program', command = ['bin/lb'], fall = 2 }}"
        ),
        r#"
        20.toml: service.b.balancer.from: "lb.example" must be an IP address or a network, such as "10.0.0.0/24"
        20.toml: service.b.balancer.command: applies only to kind = "program"
        20.toml: service.c.balancer.command: the program must be an absolute path, or a name to look up in PATH
        20.toml: service.c.balancer.fall: applies only to kind = "check"
        20.toml: service.a.balancer.port: 8999 is already used by service.a.port
        20.toml: service.b.balancer.port: is required
        20.toml: service.b.balancer.interval: is required
        20.toml: service.b.balancer.fall: is required
        20.toml: service.b.balancer.rise: is required
        "#,
    );
}

#[test]
fn a_tilde_is_the_home_directory_in_every_path() {
    let home = std::env::home_dir().expect("missing home directory");
    let text = "agent = { host = 'h1', listen = '127.0.0.1:7400', state_dir = '~/state' }
        cluster.name = 'c'\nstore.kind = 'directory'\ntransport.tls = '~/tls'
        inventory = { kind = 'program', command = ['~/hosts', '~/list', '~x'] }
        [service.web]
        working_directory = '~'\nenvironment_files = ['-~/env']\nsources = ['~/builds']
        probe = { kind = 'command', command = ['~/probe'] }";
    let settings = read(&[("10.toml", text)]).unwrap();
    let in_home = |name: &str| home.join(name).to_str().unwrap().to_owned();
    assert_eq!(settings.agent.state_dir, home.join("state"));
    assert_eq!(settings.transport.tls.unwrap().folder, Some(home.join("tls")));
    let program = Program {
        command: vec![in_home("hosts"), in_home("list"), "~x".into()],
        timeout: Duration::from_secs(10),
    };
    assert_eq!(
        settings.inventory,
        Inventory::Program { program, poll: Duration::from_secs(30), port: 7400 }
    );
    let web = settings.services.values().next().unwrap();
    assert_eq!(web.programs.working_directory.as_ref(), Some(&home));
    assert_eq!(
        web.programs.environment_files,
        [EnvironmentFile { path: home.join("env"), optional: true }]
    );
    assert_eq!(web.sources, [in_home("builds")]);
    assert!(
        matches!(&web.probe, Some(ProbeSpec::Command { argv, .. }) if argv[..] == [in_home("probe")])
    );
}
