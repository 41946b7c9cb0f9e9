//! Authentication and authorization of people and hosts.

mod bans;
mod certificates;
mod compromised_host;
mod defaults;
mod forwarding;
mod joint_pushes;
mod limits;
mod output;
mod people;
mod sources;
mod stock_clients;

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::Path,
};

use anyhow::{Context, Result, ensure};
use api::v1::{
    self, agent_client::AgentClient, deployinator_client::DeployinatorClient,
    peer_client::PeerClient,
};
use demo::{programs::Released, releases::Recipe, trust};
use serde_json::json;
use tests::{TestFleet, WAIT_TIMEOUT, expect_exit, policy, poll_until, run_cli, run_ok};
use tonic::{Code, transport::Endpoint};

/// Creates a person's key and certificate in `folder`. Returns the variables that make the CLI use
/// them.
fn person(fixture: &TestFleet, name: &str, folder: &str) -> Result<Vec<(String, String)>> {
    let folder = fixture.dir().join(folder);
    trust::person(name, &folder)?;
    Ok(vec![("DEPLOYINATOR_TLS".into(), folder.display().to_string())])
}

/// The audit lines of one agent for one call.
fn audit_lines(fixture: &TestFleet, number: usize, call: &str) -> Result<Vec<serde_json::Value>> {
    let log = fs::read_to_string(&fixture.fleet.agents[number].log)?;
    let lines = log.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    Ok(lines.filter(|line| line["audit"] == call).collect())
}

/// Starts all agents, and waits for their cluster.
async fn start_fleet(mut fixture: TestFleet) -> Result<TestFleet> {
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    Ok(fixture)
}

/// A release whose `bin/serve` is this script.
fn script_release(fixture: &TestFleet, name: &str, script: &str) -> Result<String> {
    let root = fixture.dir().join(name);
    fs::create_dir_all(root.join("bin"))?;
    fs::write(root.join("bin/serve"), format!("#!/bin/sh\n{script}\n"))?;
    fs::set_permissions(root.join("bin/serve"), fs::Permissions::from_mode(0o755))?;
    Ok(root.display().to_string())
}

/// Runs the CLI with the certificate in `folder`, or without one.
async fn run_with_certificate(
    fixture: &TestFleet,
    folder: Option<&Path>,
    arguments: &str,
) -> Result<(i32, String)> {
    let mut command = tokio::process::Command::from(fixture.fleet.cli());
    match folder {
        Some(folder) => command.env("DEPLOYINATOR_TLS", folder),
        None => command.env_remove("DEPLOYINATOR_TLS"),
    };
    let output = command.args(arguments.split(' ')).kill_on_drop(true).output();
    let output = tokio::time::timeout(WAIT_TIMEOUT, output)
        .await
        .context("waited until the command exited")??;
    let text = [output.stdout, output.stderr].concat();
    Ok((
        output.status.code().context("missing exit code")?,
        String::from_utf8_lossy(&text).into_owned(),
    ))
}

#[tokio::test(flavor = "multi_thread")]
async fn certificate_determines_allowed_commands() -> Result<()> {
    let (fixture, _) = TestFleet::serving(3).await?;
    let folder = |name: &str| fixture.dir().join(name);
    trust::person("guest", &folder("guest"))?;
    // A foreign CA issues a certificate with the same fleet and person names.
    let untrusted_ca = tls::Authority::new(&"demo".parse()?)?;
    untrusted_ca.issue(tls::Kind::Person, &trust::PERSON.parse()?, 30, &folder("stranger"))?;
    // The client still trusts the real agents, so the refusal has to come from them.
    fs::copy(folder("guest").join("ca.crt"), folder("ca.crt"))?;
    let mixed = fs::read_to_string(folder("guest").join("ca.crt"))?
        + &fs::read_to_string(folder("stranger").join("ca.crt"))?;
    fs::write(folder("stranger").join("ca.crt"), mixed)?;

    let engineer = folder(trust::PERSON);
    let host = folder("h1.tls");
    for (caller, arguments, code, expected) in [
        (Some(&engineer), "policy show web", 0, ""),
        (Some(&engineer), "hosts drain h3 --wait", 0, ""),
        (Some(&engineer), "hosts admit h3 --wait", 0, ""),
        (Some(&folder("guest")), "status --details", 0, "rollout slots"),
        (
            Some(&folder("guest")),
            "restart web",
            5,
            "guest is known here as viewer, and this needs deployer",
        ),
        (Some(&folder("guest")), "cluster backup --to fleet.backup", 5, "this needs admin"),
        (Some(&host), "status --details", 0, "rollout slots"),
        (Some(&host), "restart web", 5, "host h1 is known here as viewer"),
        (Some(&folder("stranger")), "status", 5, "not signed by the CA that is trusted here"),
        (None, "status", 5, "is plaintext, and this agent accepts only TLS"),
        (None, "watch web", 5, "is plaintext, and this agent accepts only TLS"),
    ] {
        let (actual, text) =
            run_with_certificate(&fixture, caller.map(std::path::PathBuf::as_path), arguments)
                .await?;
        ensure!(
            actual == code && text.contains(expected),
            "`{arguments}` as {caller:?} exited with {actual}: {text}"
        );
    }
    let state = &fixture.fleet.agents[0].state;
    for private in ["tls", "agent.sock"] {
        assert_eq!(
            state.join(private).metadata()?.mode() & 0o077,
            0,
            "a service can open {private}"
        );
    }
    for (arguments, code) in [
        ("status", 0),
        ("hosts drain h1", 0),
        ("hosts admit h1", 0),
        ("hosts drain h2", 5),
        ("restart", 5),
    ] {
        let (actual, text) = run_with_certificate(
            &fixture,
            None,
            &format!("{arguments} --agent {}/agent.sock", state.display()),
        )
        .await?;
        ensure!(actual == code, "`{arguments}` as root on h1 exited with {actual}: {text}");
    }
    let events = run_ok(&fixture, &[0], "events").await?;
    ensure!(events.contains("engineer"), "events should name the caller: {events}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn host_cannot_follow_or_propose_as_another() -> Result<()> {
    let (fixture, _) = TestFleet::serving(3).await?;
    let cluster = tests::cluster_show(&fixture, 0).await?.cluster;
    let address = fixture.fleet.agents[0].address;
    let mut second =
        AgentClient::new(trust::connect_as(fixture.fleet.credentials_of(1)?, address).await?);
    let person = trust::connect(address).await?;

    for (host, expected) in [("h2", None), ("h1", Some(Code::PermissionDenied))] {
        let request = v1::FollowRequest {
            version: 1,
            cluster: cluster.clone(),
            host: host.into(),
            ..Default::default()
        };
        let refused = second.follow(request.clone()).await.err().map(|status| status.code());
        assert_eq!(refused, expected, "follow for {host}");

        let report = format!(
            r#"{{"report":{{"host":"{host}","service":"web","report":{{"runs":{{"release":null}}}}}}}}"#
        );
        let plan = r#"{"silent":{"host":"h3"}}"#.to_owned();
        for (proposer, mutation) in [("h2", &report), ("h1", &report), ("h1", &plan)] {
            let command =
                format!(r#"{{"proposer":"{proposer}/test","sequence":1,"at":0,"act":{mutation}}}"#);
            let request = v1::ProposeRequest {
                warrant: None,
                may_relay: false,
                version: 1,
                cluster: cluster.clone(),
                command: command.into_bytes(),
            };
            let refused = second.propose(request).await.err().map(|status| status.code());
            let is_allowed = proposer == "h2" && host == "h2";
            assert_eq!(
                refused == Some(Code::PermissionDenied),
                !is_allowed,
                "{proposer} proposes {mutation}: {refused:?}"
            );
        }
    }
    let request =
        v1::FollowRequest { version: 1, cluster, host: trust::PERSON.into(), ..Default::default() };
    let refused = AgentClient::new(person).follow(request).await.err().map(|status| status.code());
    assert_eq!(refused, Some(Code::PermissionDenied), "a person must not act as an agent");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn leader_refuses_messages_impersonating_a_host() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(2).await?;
    let leader = fixture.leader().await?;
    let other = fixture.other_than(&[leader])?;
    let cluster = tests::cluster_show(&fixture, leader).await?.cluster;
    let channel = trust::connect_as(
        fixture.fleet.credentials_of(other)?,
        fixture.fleet.agents[leader].address,
    );
    let channel = channel.await?;
    let hosts = [other, leader].map(|number| fixture.fleet.agents[number].host.clone());

    let sightings = hosts.clone().map(|host| v1::SightRequest {
        version: 1,
        cluster: cluster.clone(),
        host,
        sightings: "{}".into(),
        ..Default::default()
    });
    let mut client = AgentClient::new(channel.clone());
    let [own, foreign] = sightings;
    client.sight(own).await?;
    assert_eq!(client.sight(foreign).await.unwrap_err().code(), Code::PermissionDenied);

    let reports = hosts.clone().map(|host| {
        let report = json!({ "host": host, "service": "web", "report": { "staged": { "release": "none" } } });
        let command = json!({ "proposer": format!("{host}/test"), "sequence": 1, "at": 0, "act": { "report": report } });
        v1::ProposeRequest { version: 1, cluster: cluster.clone(), command: command.to_string().into(), ..Default::default() }
    });
    let [own, foreign] = reports;
    client.propose(own).await?;
    assert_eq!(client.propose(foreign).await.unwrap_err().code(), Code::PermissionDenied);

    let forged = v1::PeerRequest { from: format!("{}.1", hosts[1]), ..Default::default() };
    assert_eq!(
        PeerClient::new(channel).exchange(forged).await.unwrap_err().code(),
        Code::PermissionDenied
    );
    Ok(())
}

/// Upgrades a host and gives it a certificate. It still uses plaintext with hosts that have none.
async fn enable_tls(fixture: &mut TestFleet, number: usize) -> Result<()> {
    fixture.fleet.stop(number).await?;
    let agent = &mut fixture.fleet.agents[number];
    agent.program = None;
    let tls = fixture.dir().join(format!("{}.tls", fixture.fleet.agents[number].host));
    let agent = &fixture.fleet.agents[number];
    trust::host(&agent.host, &tls)?;
    let text = fs::read_to_string(&agent.config)?;
    let before = text.split("\n[transport]").next().unwrap_or_default();
    let after = format!(
        "{before}\n[transport]\ntls = \"{}\"\ninsecure = true\n[people.{}]\nrole = \"admin\"\n",
        tls.display(),
        trust::PERSON
    );
    fs::write(&agent.config, after)?;
    fixture.fleet.start(number)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an older release"]
async fn first_release_fleet_migrates_to_tls() -> Result<()> {
    let mut fixture = TestFleet::plaintext(4).await?;
    let old = Released::FIRST.agent()?;
    fixture.fleet.agents.iter_mut().for_each(|agent| agent.program = Some(old.clone()));
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    let pids = fixture.pids().await?;

    trust::person(trust::PERSON, &fixture.dir().join("admin"))?;
    let admin =
        [("DEPLOYINATOR_TLS".to_owned(), fixture.dir().join("admin").display().to_string())];

    // Migrate one host at a time. No host is cut off, and no service restarts.
    for number in 0..4 {
        enable_tls(&mut fixture, number).await?;
        let name = fixture.fleet.agents[number].host.clone();
        poll_until(&format!("{name} is reachable again"), async || {
            let cluster = tests::cluster_show(&fixture, number)
                .await
                .ok()
                .filter(|cluster| !cluster.stale)?;
            cluster.hosts.iter().any(|host| host.host == name && host.level > 1).then_some(())
        })
        .await?;
        if number == 1 {
            let refused = expect_exit(&fixture, &admin, 0, "cluster require-tls", (5, ""));
            refused
                .await
                .context("require-tls should be refused while it would cut off older agents")?;
            let source = fixture.release(&Recipe::good("release-2"))?;
            let push = fixture.push_at(3, &source, Some(policy())).await??;
            let ended = fixture.watch(&push).wait_for_end().await?;
            ensure!(
                ended.exit_code == 0,
                "the rollout should succeed with TLS on only two hosts: {ended:#?}"
            );
        }
    }
    ensure!(fixture.pids().await? != pids, "release 2 should be running");
    let pids = fixture.pids().await?;
    let (code, text) = run_cli(&fixture, &[0], "status").await?;
    ensure!(
        code == 5 && text.contains("accepts only TLS"),
        "users should now need a certificate: {text}"
    );

    // Agent calls from a host's own address may use plaintext until `cluster require-tls`.
    let [first, second] = [0, 1].map(|number| fixture.fleet.agents[number].address);
    let plain = Endpoint::from_shared(format!("http://{first}"))?
        .local_address(Some(second.ip()))
        .connect_lazy();
    let request = v1::HoldsRequest {
        version: 1,
        cluster: tests::cluster_show(&fixture, 0).await?.cluster,
        name: "demo".into(),
    };
    let as_agent = async || {
        AgentClient::new(plain.clone())
            .holds(request.clone())
            .await
            .err()
            .map(|status| status.code())
    };
    assert_eq!(as_agent().await, None);
    let restart = v1::RestartRequest { service: "web".into(), by: None };
    let refused = DeployinatorClient::new(plain.clone()).restart(restart).await;
    assert_eq!(refused.err().map(|status| status.code()), Some(Code::Unauthenticated));
    let mutation = r#"{"require_tls":{"required":true,"by":{"name":"","reason":""}}}"#;
    let command =
        format!(r#"{{"proposer":"h2/test","sequence":1,"at":0,"act":{mutation}}}"#).into();
    let proposal = v1::ProposeRequest {
        version: 1,
        cluster: request.cluster.clone(),
        command,
        ..Default::default()
    };
    let refused = AgentClient::new(plain.clone()).propose(proposal).await;
    assert_eq!(refused.err().map(|status| status.code()), Some(Code::PermissionDenied));
    poll_until("TLS is required", async || {
        expect_exit(&fixture, &admin, 0, "cluster require-tls", (0, "")).await.ok()
    })
    .await?;
    poll_until("plaintext is refused", async || {
        as_agent().await.filter(|code| *code == Code::Unauthenticated)
    })
    .await?;

    let second = fixture.release(&Recipe::good("release-3"))?;
    let push = poll_until("the fleet accepts a push", async || {
        fixture.push_at(0, &second, None).await.ok()?.ok()
    })
    .await?;
    let ended = fixture.watch(&push).wait_for_end().await?;
    ensure!(ended.exit_code == 0, "{ended:#?}");
    ensure!(fixture.pids().await? != pids, "release 3 should be running");
    Ok(())
}
