//! Deploys the Elixir application of the NixOS example, built with the machine's own Elixir.

use std::{fs, net::SocketAddr, process::Command};

use anyhow::{Context, Result, ensure};
use demo::{
    fleet::{BESIDE_PORT, SERVICE, SERVICE_PORT},
    load::{Load, LoadOptions},
};
use localbalancer::{GroupOptions, TargetState};
use rustix::process::{Pid, Signal};
use tests::{
    AgentCommand, THINK_TIME, TestFleet, expect_exit, http, poll_until, run_ok, signal,
    wait_for_output,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::{NixGuard, test_nix::TestNix};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/elixir");

/// Builds and signs a release, and returns its store path.
fn build(nix: &TestNix, version: &str, options: &[&str]) -> String {
    let expression = format!("{FIXTURES}/shop.nix");
    let arguments =
        [&[expression.as_str(), "--no-out-link", "--argstr", "version", version], options];
    let path = nix.run("nix-build", &arguments.concat());
    nix.sign(&path, "cache-1");
    path
}

/// One host with a worker, and two blue-green instances of `web`. The release sets the commands and
/// the probe.
async fn start_host(nix: &TestNix) -> Result<TestFleet> {
    let user = if rustix::process::geteuid().is_root() { "user = 'nobody'\n" } else { "" };
    let services = format!("instances = 2\nbeside = {BESIDE_PORT}\n{user}[service.worker]\n{user}");
    let mut fixture = TestFleet::with_service_config(1, &services).await?;
    let options = GroupOptions { health_path: "/up".into(), ..GroupOptions::default() };
    fixture.balancer.as_ref().context("missing balancer")?.configure(SERVICE, options);

    let config = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config);
    let store = format!(
        "kind = 'nix'\nstore_dir = {:?}\nsubstituters = []\ntrusted_public_keys = [{:?}]",
        nix.store_dir(),
        nix.key
    );
    config.replace("kind = \"directory\"", &store)?;
    config.replace("probe = { kind = \"http\", path = \"/healthz\" }\n", "")?;
    config.replace("DEMO_BIND", "BIND")?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    wait_for_output(&fixture, "cluster show", &format!("level {}", model::fleet::SUPPORTED_LEVEL))
        .await?;
    wait_for_output(&fixture, "status", "worker").await?;

    let policy = fixture.dir().join("policy.toml");
    fs::write(&policy, "soak = '200ms'\n[deadlines]\nhealthy = '20s'\n")?;
    let secrets = fixture.dir().join("secrets.env");
    fs::write(&secrets, "SECRET_KEY_BASE=made-up-for-this-test\n")?;
    for service in ["web", "worker"] {
        run_ok(&fixture, &[0], &format!("policy set {} --service {service}", policy.display()))
            .await?;
    }
    run_ok(&fixture, &[0], &format!("secrets import {} --service web", secrets.display())).await?;
    Ok(fixture)
}

/// Evaluates an expression without spaces in the running node of a service's first instance.
async fn rpc(fixture: &TestFleet, service: &str, expression: &str) -> Result<String> {
    let command = format!("run --service {service} -- bin/shop rpc IO.puts({expression})");
    Ok(run_ok(fixture, &[0], &command).await?.trim().to_owned())
}

/// The addresses on which a process listens for TCP connections.
fn listen_addresses(pid: &str) -> Result<Vec<SocketAddr>> {
    let sockets = String::from_utf8(Command::new("ss").args(["-Hltnp"]).output()?.stdout)?;
    let own = sockets.lines().filter(|line| line.contains(&format!("pid={pid},")));
    own.map(|line| Ok(line.split_whitespace().nth(3).context("missing address")?.parse()?))
        .collect()
}

async fn assert_finishes_request_after_sigterm(fixture: &TestFleet) -> Result<()> {
    let port = rpc(fixture, "web", "Application.get_env(:shop,:port)").await?.parse()?;
    let address = SocketAddr::new(fixture.fleet.agents[0].address.ip(), port);
    let pid = Pid::from_raw(rpc(fixture, "web", "System.pid()").await?.parse()?)
        .context("missing pid")?;
    let mut in_flight = TcpStream::connect(address).await?;
    in_flight.write_all(b"POST / HTTP/1.1\r\ncontent-length: 2\r\n\r\na").await?;
    // Connections are accepted in order, so a response to this request proves that `in_flight` has
    // been accepted.
    http(address, "GET /").await?;
    signal(pid, Signal::TERM)?;
    poll_until("the port is closed", async || TcpStream::connect(address).await.err()).await?;
    in_flight.write_all(b"b").await?;
    let mut response = String::new();
    in_flight.read_to_string(&mut response).await?;
    ensure!(response.starts_with("HTTP/1.1 200"), "{response}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn elixir_example_fails_no_request() -> Result<()> {
    let nix = NixGuard(TestNix::new());
    fs::write(nix.path("etc/nix.conf"), "sandbox = false\nbuild-users-group =\nsubstituters =\n")?;
    let plain = build(&nix, "1.0.0", &["--arg", "withConsole", "false"]);
    let good = build(&nix, "1.0.1", &[]);
    let broken = build(&nix, "1.0.2", &["--arg", "broken", "true"]);
    let fixture = start_host(&nix).await?;
    let balancer = fixture.balancer.as_ref().context("missing balancer")?;
    let balancer_address = balancer.data_address();

    run_ok(&fixture, &[0], &format!("push {plain} --wait")).await?;
    assert_eq!(http(balancer_address, "GET /").await?.1, "shop 1.0.0 secret=present\n");

    let options = LoadOptions {
        long_workers: 0,
        upload_workers: 0,
        think_time: THINK_TIME,
        ..LoadOptions::new(balancer_address)
    };
    let load = Load::start_for_test(options);
    let pushed = run_ok(&fixture, &[0], &format!("push {good} --wait")).await?;
    // The test host's configuration overrides the release's port, which causes the only expected
    // warning.
    let is_expected =
        |line: &str| line.contains("h1 overrides the release's settings of web: port.");
    assert!(pushed.lines().filter(|line| line.contains("warning")).all(is_expected), "{pushed}");
    let serving =
        balancer.targets(SERVICE).into_iter().filter(|it| it.state == TargetState::InService);
    assert_eq!(serving.filter(|it| it.address.port() >= BESIDE_PORT).count(), 2);
    assert_eq!(
        run_ok(&fixture, &[0], "run --service web -- cat tmp/migrated").await?.trim(),
        "1.0.1"
    );

    // During a blue-green restart, the same release runs on both ports, and both copies share its
    // writable folder.
    run_ok(&fixture, &[0], "restart --service web --wait").await?;
    let port = SERVICE_PORT.to_string();
    let is_new = async || {
        rpc(&fixture, "web", "System.get_env(\"PORT\")").await.ok().filter(|it| *it == port)
    };
    poll_until("rpc reaches the new process", is_new).await?;

    expect_exit(&fixture, &[], 0, &format!("push {broken} --wait"), (1, "503")).await?;
    assert_eq!(http(balancer_address, "GET /").await?.1, "shop 1.0.1 secret=present\n");
    let totals = load.stop().await;
    assert!(totals.requests > 0 && totals.failed == 0, "{totals:?}");

    for (service, sockets) in [("web", 2), ("worker", 1)] {
        assert_eq!(rpc(&fixture, service, "Application.get_env(:shop,:role)").await?, service);
        assert_eq!(rpc(&fixture, service, "Shop.version()").await?, "1.0.1");
        assert_eq!(rpc(&fixture, service, ":file.native_name_encoding()").await?, "utf8");
        assert_eq!(
            rpc(&fixture, service, "Node.get_cookie()").await?.len(),
            48,
            "the cookie is not random"
        );
        let addresses = listen_addresses(&rpc(&fixture, service, "System.pid()").await?)?;
        assert!(
            addresses.len() == sockets && addresses.iter().all(|it| it.ip().is_loopback()),
            "{addresses:?}"
        );
    }
    assert!(!fs::exists(format!("{good}/tmp"))?, "the release wrote into the store");
    assert_finishes_request_after_sigterm(&fixture).await
}

#[test]
fn example_passes_its_format_and_type_checks() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let output = Command::new(format!("{FIXTURES}/check.sh")).arg(scratch.path()).output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
    );
    Ok(())
}
