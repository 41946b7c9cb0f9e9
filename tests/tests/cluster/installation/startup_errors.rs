//! Errors that keep an agent from starting. It reports the cause and the fix, and leaves state and
//! services alone.

use std::{fs, net::TcpListener, path::Path, process::Command};

use anyhow::{Context, Result};
use demo::{programs::Programs, releases::Recipe, trust};
use tests::{AgentCommand, TestFleet, client, policy, poll_until, service_pid, web};

/// A configured fleet that was never started, and the command for its first agent.
fn unstarted_fleet(hosts: usize) -> Result<(TestFleet, AgentCommand)> {
    let fixture = TestFleet::headless(hosts, "")?;
    let daemon = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config);
    Ok((fixture, daemon))
}

#[track_caller]
fn assert_contains_all(output: &str, expected: &[&str]) {
    for word in expected {
        assert!(output.contains(word), "{word:?} is not in {output:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_config_reports_all_problems() -> Result<()> {
    let (fixture, daemon) = unstarted_fleet(1)?;
    daemon.replace("bootstrap_expect = 1", "bootstrap_expect = 0\nbootstrap = true")?;
    daemon.replace("port = 8100", "port = 810000")?;
    daemon.replace("heartbeat = \"200ms\"", "heartbeat = \"200\"")?;
    let file = daemon.config.display().to_string();
    let result = daemon.run_to_exit().await?;
    assert_eq!(result.code, 64, "{result:#?}");
    for key in
        ["cluster.bootstrap_expect", "cluster.bootstrap", "service.web.port", "timers.heartbeat"]
    {
        let is_reported =
            result.output.lines().any(|line| line.contains(&format!("{file}: {key}: ")));
        assert!(is_reported, "{key} is not reported: {}", result.output);
    }
    assert!(!fixture.fleet.agents[0].state.exists(), "the state directory must not be created");

    fs::write(&daemon.config, "[agent\n")?;
    let result = daemon.run_to_exit().await?;
    assert_eq!(result.code, 64, "{result:#?}");
    assert_contains_all(&result.output, &[&format!("{file}:1")]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn build_without_aws_refuses_aws_settings() -> Result<()> {
    let (fixture, mut daemon) = unstarted_fleet(1)?;
    // If the program is an AWS build by mistake, the test must fail without reaching AWS.
    let closed_endpoints = ["AWS_EC2_METADATA_SERVICE_ENDPOINT", "AWS_ENDPOINT_URL"]
        .map(|name| (name, "http://127.0.0.1:1"));
    let empty_files =
        ["AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"].map(|name| (name, "/dev/null"));
    daemon.environment.extend(
        closed_endpoints
            .into_iter()
            .chain(empty_files)
            .map(|(name, value)| (name.into(), value.into())),
    );
    let plain = fs::read_to_string(&daemon.config)?;
    let arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:targetgroup/api/1";
    let services = format!(
        "{plain}\n[service.api]\nport = 9\nchannel.url = 's3://releases/api'\nsecrets.A = 'ssm:/a'\n\
         balancer = {{ kind = 'aws', target_groups = [{{ arn = '{arn}' }}] }}\n"
    );
    let address = fixture.fleet.agents[0].address;
    let ec2 = format!(
        "agent.listen = '{address}'\ncluster.name = 'c'\nstore.kind = 'directory'\nservice.web.port = 80\n\
         transport.tls = 'aws'\ninventory = {{ kind = 'ec2', tags = {{ a = 'b' }} }}"
    );
    // A missing certificate, as in a build sandbox, must not hide the refusal.
    fs::remove_dir_all(fixture.dir().join("h1.tls"))?;
    for (text, keys) in [
        (
            services.as_str(),
            &["balancer.kind = \"aws\"", "channel.url", "service.NAME.secrets"][..],
        ),
        (ec2.as_str(), &["inventory.kind = \"ec2\""]),
    ] {
        fs::write(&daemon.config, text)?;
        let assert_refused = |result: tests::AgentExit| {
            assert_eq!(result.code, 64, "{result:#?}");
            assert_contains_all(&result.output, keys);
            let refusals = result.output.lines().filter(|line| line.starts_with("deployinatord: "));
            assert_eq!(refusals.count(), keys.len(), "{result:#?}");
        };
        assert_refused(daemon.check().await?);
        assert_refused(daemon.run_to_exit().await?);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn plaintext_beyond_loopback_requires_insecure() -> Result<()> {
    let (_fixture, daemon) = unstarted_fleet(1)?;
    let text = fs::read_to_string(&daemon.config)?;
    let address = text
        .split("listen = \"")
        .nth(1)
        .and_then(|rest| rest.split(':').next())
        .context("missing listen address")?;
    let (before, after) = text.split_once("[transport]").context("missing transport table")?;
    let after = after.split_once("[people").context("missing people table")?.1;
    let plaintext = format!("{before}[people{after}");
    fs::write(&daemon.config, plaintext.replace(address, "192.0.2.1"))?;
    let result = daemon.run_to_exit().await?;
    assert_eq!(result.code, 64, "{result:#?}");
    assert_contains_all(
        &result.output,
        &["agent.listen", "loopback", "transport.tls", "transport.insecure"],
    );

    let allowed = fs::read_to_string(&daemon.config)? + "\n[transport]\ninsecure = true\n";
    fs::write(&daemon.config, allowed)?;
    let result = daemon.run_to_exit().await?;
    assert_eq!(result.code, 1, "the agent should fail only when it binds the address: {result:#?}");
    assert_contains_all(&result.output, &["neither encrypted nor authenticated", "192.0.2.1"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn unusable_state_directory_is_refused() -> Result<()> {
    let (mut fixture, daemon) = unstarted_fleet(1)?;
    let state = fixture.fleet.agents[0].state.clone();
    let name = state.display().to_string();

    fs::write(&state, "a file")?;
    let result = daemon.run_to_exit().await?;
    assert_eq!(result.code, 1, "{result:#?}");
    assert_contains_all(&result.output, &[&name, "not writable"]);
    fs::remove_file(&state)?;

    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let result = daemon.run_to_exit().await?;
    assert_eq!(result.code, 1, "{result:#?}");
    assert_contains_all(&result.output, &[&name, "in use by another agent", "stop that one first"]);
    fixture.fleet.stop(0).await?;

    let identity = state.join("identity.json");
    let original = fs::read_to_string(&identity)?;
    let cases = [
        (original.replace("\"format\": 1", "\"format\": 999"), vec!["format 999", "newer"]),
        (
            original.replace("\"h1\"", "\"h7\""),
            vec!["belongs to host h7", "this is h1", "its own directory"],
        ),
        (
            original[..original.len() / 2].to_owned(),
            vec!["identity.json", "damaged", "cannot be repaired automatically"],
        ),
    ];
    for (text, expected) in cases {
        fs::write(&identity, &text)?;
        let result = daemon.run_to_exit().await?;
        assert_eq!(result.code, 1, "{result:#?}");
        assert_contains_all(&result.output, &expected);
        assert_eq!(fs::read_to_string(&identity)?, text, "the file must be unchanged");
    }
    fs::write(&identity, &original)?;
    fixture.fleet.start(0)?;
    fixture.fleet.wait_until_formed().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn damaged_state_stops_agent_but_not_service() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(1).await?;
    let pids = fixture.pids().await?;
    fixture.fleet.stop(0).await?;
    let agent = &fixture.fleet.agents[0];
    let daemon = AgentCommand::new(fixture.agent_program(), &agent.config);
    let state = agent.state.clone();
    for (file, hint) in [
        ("forming.json", "move its state directory aside"),
        ("services/web/ledger.json", "move its state directory aside"),
        ("raft/raft.redb", "deployinatord reset-cluster"),
    ] {
        let path = state.join(file);
        let original = fs::read(&path).with_context(|| format!("read {}", path.display()))?;
        for damaged in [&original[..original.len() / 2], b"no such thing\n"] {
            fs::write(&path, damaged)?;
            // The second start fails the same way, because the first repaired nothing.
            for _ in 0..2 {
                let result = daemon.run_to_exit().await?;
                assert_eq!(result.code, 1, "{file}: {result:#?}");
                assert_contains_all(&result.output, &[file, "damaged", hint]);
                assert_eq!(service_pid(agent)?, pids["h1"], "the service should keep running");
            }
        }
        fs::write(&path, original)?;
    }
    fixture.fleet.start(0)?;
    assert_eq!(
        fixture.pids().await?,
        pids,
        "the agent should adopt its service once the files are restored"
    );
    let source = fixture.release(&Recipe::good("release-2"))?;
    let push = fixture.push(&source, policy()).await?;
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn address_in_use_is_reported() -> Result<()> {
    let (fixture, daemon) = unstarted_fleet(1)?;
    let address = fixture.fleet.agents[0].address;
    let _taken = TcpListener::bind(address)?;
    let result = daemon.run_to_exit().await?;
    assert_eq!(result.code, 1, "{result:#?}");
    assert_contains_all(&result.output, &[&address.to_string(), "in use"]);
    Ok(())
}

fn log_of(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn cluster_name_mismatch_prevents_joining() -> Result<()> {
    let mut fixture = TestFleet::headless(2, "")?;
    let other_agent = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[1].config);
    other_agent.replace("name = \"demo\"", "name = \"elsewhere\"")?;
    fixture.fleet.start_all()?;
    for number in 0..2 {
        let agent = &fixture.fleet.agents[number];
        let other = &fixture.fleet.agents[1 - number].host;
        let log = agent.log.clone();
        let is_reported = || {
            log_of(&log).lines().any(|line| {
                line.contains("cluster") && line.contains("elsewhere") && line.contains("demo")
            })
        };
        poll_until(&format!("the log of {} has both cluster names", agent.host), async || {
            is_reported().then_some(())
        })
        .await?;
        let mut client = client(agent.address).await?;
        let refusal = client
            .status(api::v1::StatusRequest { service: None, brief: false })
            .await
            .expect_err("the agent has no cluster");
        assert_eq!(tests::exit_code_of(&refusal), Some(69), "{refusal:?}");
        assert!(
            refusal.message().contains(other),
            "the error should name the missing host: {refusal:?}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn duplicate_host_id_is_refused() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let pids = fixture.pids().await?;
    let duplicate = fixture.fleet.add()?;
    let imposter =
        AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[duplicate].config);
    // The new host calls itself h1, with its own state directory and address. Its inventory omits
    // the real h1.
    let text = fs::read_to_string(&imposter.config)?;
    let line = text
        .lines()
        .find(|line| line.contains("host = \"h1\""))
        .context("missing h1 in the list")?;
    fs::write(
        &imposter.config,
        text.replace(&format!("{line}\n"), "").replace("\"h4\"", "\"h1\""),
    )?;
    // It also has a certificate for that name.
    trust::host("h1", &fixture.dir().join("h4.tls"))?;
    fixture.fleet.start(duplicate)?;
    let log = fixture.fleet.agents[duplicate].log.clone();
    let is_reported = || {
        log_of(&log).lines().any(|line| line.contains("h1") && line.contains("rejected this host"))
    };
    poll_until("the duplicate logs its rejection", async || is_reported().then_some(())).await?;
    let status = fixture.fleet.status_of(0).await?;
    let hosts = &web(&status).context("missing service")?.hosts;
    assert_eq!(hosts.len(), 3, "{hosts:#?}");
    let first = fixture.fleet.agents[0].address.to_string();
    assert!(hosts.iter().any(|host| host.host == "h1" && host.address == first), "{hosts:#?}");
    assert_eq!(service_pid(&fixture.fleet.agents[0])?, pids["h1"]);

    let source = fixture.release(&Recipe::good("release-2"))?;
    let push = fixture.push(&source, policy()).await?;
    let result = fixture.watch_without(&push, &[duplicate]).wait_for_end().await?;
    assert_eq!(result.exit_code, 0, "{result:#?}");
    assert!(
        service_pid(&fixture.fleet.agents[duplicate]).is_err(),
        "the duplicate must not start the service"
    );
    Ok(())
}

#[test]
fn reset_cluster_succeeds_with_closed_output() -> Result<()> {
    let state = tempfile::tempdir()?;
    fs::write(state.path().join("lock"), "")?;
    fs::write(state.path().join("forming.json"), "damaged")?;
    let (reader, writer) = std::io::pipe()?;
    drop(reader);

    let mut reset = Command::new(Programs::find()?.agent);
    reset.args(["reset-cluster", "--state-dir"]).arg(state.path());
    let output = reset.stdout(writer).output()?;

    assert!(output.status.success(), "{output:?}");
    assert!(!state.path().join("forming.json").exists());
    Ok(())
}
