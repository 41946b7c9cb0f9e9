//! Who may speak to agents, and for whom.

mod bans;
mod broken_host;
mod certificates;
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
    self, agent_client::AgentClient, deployinator_client::DeployinatorClient, peer_client::PeerClient,
};
use demo::{programs::Released, releases::Recipe, trust};
use serde_json::json;
use tests::{PATIENCE, Stage, done, ends_with, policy, typed, within};
use tonic::{Code, transport::Endpoint};

/// Makes a new key and certificate for a person in `folder`. Returns the environment of a command line that uses it.
fn person(stage: &Stage, name: &str, folder: &str) -> Result<Vec<(String, String)>> {
    let folder = stage.dir().join(folder);
    trust::person(name, &folder)?;
    Ok(vec![("DEPLOYINATOR_TLS".into(), folder.display().to_string())])
}

/// The audit lines of one agent for one call.
fn audited(stage: &Stage, number: usize, call: &str) -> Result<Vec<serde_json::Value>> {
    let log = fs::read_to_string(&stage.fleet.agents[number].log)?;
    let lines = log.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    Ok(lines.filter(|line| line["audit"] == call).collect())
}

/// Starts all agents, and waits for their cluster.
async fn started(mut stage: Stage) -> Result<Stage> {
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    Ok(stage)
}

/// A release whose `bin/serve` is this script.
fn script_release(stage: &Stage, name: &str, script: &str) -> Result<String> {
    let root = stage.dir().join(name);
    fs::create_dir_all(root.join("bin"))?;
    fs::write(root.join("bin/serve"), format!("#!/bin/sh\n{script}\n"))?;
    fs::set_permissions(root.join("bin/serve"), fs::Permissions::from_mode(0o755))?;
    Ok(root.display().to_string())
}

/// `deployinator ARGUMENTS` with the certificate in this folder, or with none.
async fn asked(stage: &Stage, folder: Option<&Path>, arguments: &str) -> Result<(i32, String)> {
    let mut command = tokio::process::Command::from(stage.fleet.cli());
    match folder {
        Some(folder) => command.env("DEPLOYINATOR_TLS", folder),
        None => command.env_remove("DEPLOYINATOR_TLS"),
    };
    let output = command.args(arguments.split(' ')).kill_on_drop(true).output();
    let output = tokio::time::timeout(PATIENCE, output).await.context("waited until the command ended")??;
    let said = [output.stdout, output.stderr].concat();
    Ok((output.status.code().context("an exit code")?, String::from_utf8_lossy(&said).into_owned()))
}

#[tokio::test(flavor = "multi_thread")]
async fn everybody_does_what_their_certificate_allows_and_is_told_what_is_missing() -> Result<()> {
    let (stage, _) = Stage::serving(3).await?;
    let folder = |name: &str| stage.dir().join(name);
    trust::person("guest", &folder("guest"))?;
    // Somebody else's CA, which names the same fleet and the same person.
    let stranger = tls::Authority::new(&"demo".parse()?)?;
    stranger.issue(tls::Kind::Person, &trust::PERSON.parse()?, 30, &folder("stranger"))?;
    // Its agents are trusted all the same, so that the agents' refusal is what is tried.
    fs::copy(folder("guest").join("ca.crt"), folder("ca.crt"))?;
    let mixed = fs::read_to_string(folder("guest").join("ca.crt"))?
        + &fs::read_to_string(folder("stranger").join("ca.crt"))?;
    fs::write(folder("stranger").join("ca.crt"), mixed)?;

    let engineer = folder(trust::PERSON);
    let host = folder("h1.tls");
    for (who, arguments, code, says) in [
        (Some(&engineer), "policy show web", 0, ""),
        (Some(&engineer), "hosts drain h3 --wait", 0, ""),
        (Some(&engineer), "hosts admit h3 --wait", 0, ""),
        (Some(&folder("guest")), "status", 0, "rollout slots"),
        (Some(&folder("guest")), "restart web", 5, "guest is known here as viewer, and this needs deployer"),
        (Some(&folder("guest")), "cluster backup --to fleet.backup", 5, "this needs admin"),
        (Some(&host), "status", 0, "rollout slots"),
        (Some(&host), "restart web", 5, "host h1 is known here as viewer"),
        (Some(&folder("stranger")), "status", 5, "not signed by the CA that is trusted here"),
        (None, "status", 5, "is plaintext, and this agent accepts only TLS"),
        (None, "watch web", 5, "is plaintext, and this agent accepts only TLS"),
    ] {
        let (ended, said) = asked(&stage, who.map(std::path::PathBuf::as_path), arguments).await?;
        ensure!(ended == code && said.contains(says), "`{arguments}` as {who:?} ended with {ended}: {said}");
    }
    let state = &stage.fleet.agents[0].state;
    for private in ["tls", "agent.sock"] {
        assert_eq!(state.join(private).metadata()?.mode() & 0o077, 0, "a service can open {private}");
    }
    for (arguments, code) in
        [("status", 0), ("hosts drain h1", 0), ("hosts admit h1", 0), ("hosts drain h2", 5), ("restart", 5)]
    {
        let (ended, said) =
            asked(&stage, None, &format!("{arguments} --agent {}/agent.sock", state.display())).await?;
        ensure!(ended == code, "`{arguments}` as root on h1 ended with {ended}: {said}");
    }
    let events = done(&stage, &[0], "events").await?;
    ensure!(events.contains("engineer"), "who asked is on record: {events}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_host_speaks_for_itself_only() -> Result<()> {
    let (stage, _) = Stage::serving(3).await?;
    let cluster = tests::show(&stage, 0).await?.cluster;
    let at = stage.fleet.agents[0].address;
    let mut second = AgentClient::new(trust::connect_as(stage.fleet.credentials_of(1)?, at).await?);
    let person = trust::connect(at).await?;

    for (host, expected) in [("h2", None), ("h1", Some(Code::PermissionDenied))] {
        let request = v1::FollowRequest { version: 1, cluster: cluster.clone(), host: host.into() };
        let refused = second.follow(request.clone()).await.err().map(|status| status.code());
        assert_eq!(refused, expected, "follow for {host}");

        let report = format!(
            r#"{{"report":{{"host":"{host}","service":"web","report":{{"runs":{{"release":null}}}}}}}}"#
        );
        let plan = r#"{"silent":{"host":"h3"}}"#.to_owned();
        for (proposer, act) in [("h2", &report), ("h1", &report), ("h1", &plan)] {
            let command = format!(r#"{{"proposer":"{proposer}/test","sequence":1,"at":0,"act":{act}}}"#);
            let request = v1::ProposeRequest {
                warrant: None,
                may_relay: false,
                version: 1,
                cluster: cluster.clone(),
                command: command.into_bytes(),
            };
            let refused = second.propose(request).await.err().map(|status| status.code());
            let may = proposer == "h2" && host == "h2";
            assert_eq!(
                refused == Some(Code::PermissionDenied),
                !may,
                "{proposer} proposes {act}: {refused:?}"
            );
        }
    }
    let request = v1::FollowRequest { version: 1, cluster, host: trust::PERSON.into() };
    let refused = AgentClient::new(person).follow(request).await.err().map(|status| status.code());
    assert_eq!(refused, Some(Code::PermissionDenied), "no person is an agent");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_host_speaks_only_for_itself() -> Result<()> {
    let (mut stage, _) = Stage::serving(2).await?;
    let leader = stage.leader().await?;
    let other = stage.other_than(&[leader])?;
    let cluster = tests::show(&stage, leader).await?.cluster;
    let channel = trust::connect_as(stage.fleet.credentials_of(other)?, stage.fleet.agents[leader].address);
    let channel = channel.await?;
    let hosts = [other, leader].map(|number| stage.fleet.agents[number].host.clone());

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

    let from_another = v1::PeerRequest { from: format!("{}.1", hosts[1]), ..Default::default() };
    assert_eq!(
        PeerClient::new(channel).exchange(from_another).await.unwrap_err().code(),
        Code::PermissionDenied
    );
    Ok(())
}

/// Gives a host a certificate. It speaks plaintext still with those that have none.
async fn goes_over(stage: &mut Stage, number: usize) -> Result<()> {
    stage.fleet.stop(number).await?;
    let agent = &mut stage.fleet.agents[number];
    agent.program = None;
    let tls = stage.dir().join(format!("{}.tls", stage.fleet.agents[number].host));
    let agent = &stage.fleet.agents[number];
    trust::host(&agent.host, &tls)?;
    let text = fs::read_to_string(&agent.config)?;
    let before = text.split("\n[transport]").next().unwrap_or_default();
    let after = format!(
        "{before}\n[transport]\ntls = \"{}\"\ninsecure = true\n[people.{}]\nrole = \"admin\"\n",
        tls.display(),
        trust::PERSON
    );
    fs::write(&agent.config, after)?;
    stage.fleet.start(number)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an older release"]
async fn a_fleet_of_the_first_release_goes_over_to_tls_in_the_middle_of_a_rollout() -> Result<()> {
    let mut stage = Stage::plaintext(4).await?;
    let old = Released::FIRST.agent()?;
    stage.fleet.agents.iter_mut().for_each(|agent| agent.program = Some(old.clone()));
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    stage.serve(&Recipe::good("release-1")).await?;
    let pids = stage.pids().await?;

    trust::person(trust::PERSON, &stage.dir().join("admin"))?;
    let admin = [("DEPLOYINATOR_TLS".to_owned(), stage.dir().join("admin").display().to_string())];

    // One after the other, with the others in plaintext: nobody is cut off, and no service is started again.
    for number in 0..4 {
        goes_over(&mut stage, number).await?;
        let name = stage.fleet.agents[number].host.clone();
        within(&format!("{name} is heard of again"), async || {
            let shown = tests::show(&stage, number).await.ok().filter(|shown| !shown.stale)?;
            shown.hosts.iter().any(|host| host.host == name && host.level > 1).then_some(())
        })
        .await?;
        if number == 1 {
            let refused = ends_with(&stage, &admin, 0, "cluster require-tls", (5, ""));
            refused.await.context("older agents would be cut off")?;
            let source = stage.release(&Recipe::good("release-2"))?;
            let push = stage.push_at(3, &source, Some(policy())).await??;
            let ended = stage.watch(&push).ended().await?;
            ensure!(ended.exit_code == 0, "two speak TLS, two do not: {ended:#?}");
        }
    }
    ensure!(stage.pids().await? != pids, "release 2 runs");
    let pids = stage.pids().await?;
    let (code, said) = typed(&stage, &[0], "status").await?;
    ensure!(code == 5 && said.contains("accepts only TLS"), "people need a certificate now: {said}");

    // From a host's own address plaintext may do what agents need, until one command ends that.
    let [first, second] = [0, 1].map(|number| stage.fleet.agents[number].address);
    let plain =
        Endpoint::from_shared(format!("http://{first}"))?.local_address(Some(second.ip())).connect_lazy();
    let question =
        v1::HoldsRequest { version: 1, cluster: tests::show(&stage, 0).await?.cluster, name: "demo".into() };
    let as_agent = async || {
        AgentClient::new(plain.clone()).holds(question.clone()).await.err().map(|status| status.code())
    };
    assert_eq!(as_agent().await, None);
    let restart = v1::RestartRequest { service: "web".into(), by: None };
    let refused = DeployinatorClient::new(plain.clone()).restart(restart).await;
    assert_eq!(refused.err().map(|status| status.code()), Some(Code::Unauthenticated));
    let act = r#"{"require_tls":{"required":true,"by":{"name":"","reason":""}}}"#;
    let command = format!(r#"{{"proposer":"h2/test","sequence":1,"at":0,"act":{act}}}"#).into();
    let proposal =
        v1::ProposeRequest { version: 1, cluster: question.cluster.clone(), command, ..Default::default() };
    let refused = AgentClient::new(plain.clone()).propose(proposal).await;
    assert_eq!(refused.err().map(|status| status.code()), Some(Code::PermissionDenied));
    within("TLS is required", async || {
        ends_with(&stage, &admin, 0, "cluster require-tls", (0, "")).await.ok()
    })
    .await?;
    within("plaintext is refused", async || as_agent().await.filter(|code| *code == Code::Unauthenticated))
        .await?;

    let second = stage.release(&Recipe::good("release-3"))?;
    let push =
        within("the fleet takes a push", async || stage.push_at(0, &second, None).await.ok()?.ok()).await?;
    let ended = stage.watch(&push).ended().await?;
    ensure!(ended.exit_code == 0, "{ended:#?}");
    ensure!(stage.pids().await? != pids, "release 3 runs");
    Ok(())
}
