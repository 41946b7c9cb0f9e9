//! Raft files that were damaged while their agent was stopped.

use anyhow::{Context, Result, ensure};
use api::v1;
use demo::releases::Recipe;
use tests::{
    AgentCommand, TestFleet, client, cluster_show, host, keeper_of, policy, poll_until, run_cli,
    run_ok, service_pid, test_operator, wait_for_new_cluster,
};

/// Corrupts a file's contents. `None` deletes the file.
type Damage = fn(Vec<u8>) -> Option<Vec<u8>>;

const DAMAGES: [(&str, Damage); 6] = [
    ("deleted", |_| None),
    ("empty", |_| Some(Vec::new())),
    ("truncated in the first page", |bytes| Some(bytes[..100].to_vec())),
    ("truncated in the middle", |bytes| Some(bytes[..bytes.len() / 2].to_vec())),
    ("corrupt header", |mut bytes| {
        bytes[..16].iter_mut().for_each(|byte| *byte ^= 0x5a);
        Some(bytes)
    }),
    ("flipped bits", |mut bytes| {
        bytes.iter_mut().skip(4096).step_by(331).for_each(|byte| *byte ^= 1);
        Some(bytes)
    }),
];

/// Starts an agent, waits for it to fail, and returns its new log output.
async fn start_and_expect_failure(fixture: &mut TestFleet, number: usize) -> Result<String> {
    let log = fixture.fleet.agents[number].log.clone();
    let before = std::fs::read_to_string(&log).unwrap_or_default().len();
    fixture.fleet.start(number)?;
    let status =
        poll_until("the agent exits", async || fixture.fleet.take_exit_status(number)).await?;
    ensure!(!status.success(), "the agent exited with {status}");
    Ok(std::fs::read_to_string(&log)?.split_off(before))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn damaged_voter_reports_the_file_and_rejoins() -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(3).await?;
    let load = fixture.load()?;
    let leader = fixture.leader().await?;
    let number = fixture.other_than(&[leader])?;
    let agent = &fixture.fleet.agents[number];
    let name = agent.host.clone();
    let state = agent.state.clone();
    let processes = (keeper_of(agent)?, service_pid(agent)?);
    let file = state.join("raft").join("raft.redb");
    fixture.fleet.stop(number).await?;
    let intact = std::fs::read(&file)?;
    for (description, damage) in DAMAGES {
        match damage(intact.clone()) {
            Some(bytes) => std::fs::write(&file, bytes)?,
            None => std::fs::remove_file(&file)?,
        }
        let log = start_and_expect_failure(&mut fixture, number).await?;
        let last = log.lines().last().unwrap_or_default();
        let remedy = format!("`deployinatord reset-cluster --state-dir {}`", state.display());
        ensure!(
            last.contains(&file.display().to_string()) && last.contains(&remedy),
            "{description}: {log}"
        );
    }
    let agent = &fixture.fleet.agents[number];
    assert_eq!(
        (keeper_of(agent)?, service_pid(agent)?),
        processes,
        "the service should keep running"
    );

    // The agent can rejoin with the restored file, or as a new node after a reset.
    std::fs::write(&file, &intact)?;
    fixture.fleet.start(number)?;
    fixture.wait_at(number, "the agent is back", |status| !status.stale).await?;
    fixture.fleet.kill(number)?;
    std::fs::write(&file, &intact[..intact.len() / 2])?;
    start_and_expect_failure(&mut fixture, number).await?;
    let request =
        v1::RemoveHostRequest { host: name.clone(), by: test_operator("its Raft file is damaged") };
    client(fixture.fleet.agents[leader].address).await?.remove_host(request).await?;
    for file_name in ["identity.json", "forming.json", "peers.json"] {
        std::fs::remove_file(state.join(file_name))?;
    }
    std::fs::remove_dir_all(state.join("raft"))?;
    fixture.fleet.start(number)?;
    let release = first.release.context("missing release")?.id;
    let serves = |status: &v1::StatusResponse| {
        host(status, &name).is_some_and(|host| {
            host.change.is_none()
                && host.current.as_ref().is_some_and(|current| current.id == release)
                && host.availability() == v1::Availability::In
        })
    };
    fixture.wait_at(leader, "the new node's host is in service", serves).await?;
    let agent = &fixture.fleet.agents[number];
    assert_eq!(
        (keeper_of(agent)?, service_pid(agent)?),
        processes,
        "the service should keep running"
    );
    let push = fixture
        .push_at(number, &fixture.release(&Recipe::good("release-2"))?, Some(policy()))
        .await??;
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);
    fixture.wait_until_all_serve(&push.release.context("missing release")?.id).await?;
    let totals = load.stop().await;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    Ok(())
}

/// Resets a host by hand, as the manual of release 0.4.0 describes.
fn reset_manually(fixture: &TestFleet, number: usize) -> Result<()> {
    let state = &fixture.fleet.agents[number].state;
    for file in ["identity.json", "forming.json", "peers.json"] {
        std::fs::remove_file(state.join(file)).with_context(|| format!("remove {file}"))?;
    }
    Ok(std::fs::remove_dir_all(state.join("raft"))?)
}

/// Truncates a stopped agent's Raft file, and returns the output of its next start.
async fn damage_and_start(fixture: &TestFleet, number: usize) -> Result<String> {
    let agent = &fixture.fleet.agents[number];
    let file = agent.state.join("raft").join("raft.redb");
    let intact = std::fs::read(&file)?;
    std::fs::write(&file, &intact[..intact.len() / 2])?;
    let ended = AgentCommand::new(fixture.agent_program(), &agent.config).run_to_exit().await?;
    ensure!(ended.code == 1, "{ended:#?}");
    Ok(ended.output)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn damaged_sole_voter_recovers_from_a_backup() -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(1).await?;
    let old_cluster = cluster_show(&fixture, 0).await?.cluster;
    let agent = &fixture.fleet.agents[0];
    let processes = (keeper_of(agent)?, service_pid(agent)?);
    let file = fixture.dir().join("fleet.backup").display().to_string();
    run_ok(&fixture, &[0], &format!("cluster backup --to {file}")).await?;
    fixture.fleet.stop(0).await?;
    let output = damage_and_start(&fixture, 0).await?;
    ensure!(output.contains("`deployinatord reset-cluster "), "{output}");

    reset_manually(&fixture, 0)?;
    fixture.fleet.start(0)?;
    fixture.fleet.wait_until_formed().await?;
    let empty_cluster = cluster_show(&fixture, 0).await?.cluster;
    ensure!(empty_cluster != old_cluster);
    run_ok(
        &fixture,
        &[0],
        &format!("cluster recover --from {file} --lost h1 --reason damaged --yes"),
    )
    .await?;
    wait_for_new_cluster(&fixture, 0, &empty_cluster).await?;
    fixture.wait_until_all_serve(&first.release.context("missing release")?.id).await?;
    let agent = &fixture.fleet.agents[0];
    assert_eq!(
        (keeper_of(agent)?, service_pid(agent)?),
        processes,
        "the service should keep running"
    );
    assert_eq!(fixture.migration_count("release-1"), 1, "the migration should not run again");
    let push = fixture.serve(&Recipe::good("release-2")).await?;
    fixture.wait_until_all_serve(&push.release.context("missing release")?.id).await?;
    assert_eq!(fixture.history_at(0).await?.len(), 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn damaged_majority_recovers_from_the_survivor() -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(3).await?;
    let old_cluster = cluster_show(&fixture, 0).await?.cluster;
    let pids = fixture.pids().await?;
    for number in [1, 2] {
        fixture.fleet.stop(number).await?;
        let output = damage_and_start(&fixture, number).await?;
        let name = &fixture.fleet.agents[number].host;
        ensure!(output.contains(&format!("Run this on {name}")), "{output}");
    }
    let (code, text) = run_cli(&fixture, &[0], "hosts remove h2 --reason damaged --yes").await?;
    ensure!(code == 69, "removal should fail without a majority: {code}: {text}");
    poll_until("the cluster is rebuilt", async || {
        run_ok(&fixture, &[0], "cluster recover --lost h2 h3 --reason damaged --yes").await.ok()
    })
    .await?;
    let new_cluster = wait_for_new_cluster(&fixture, 0, &old_cluster).await?;
    for number in [1, 2] {
        let name = fixture.fleet.agents[number].host.clone();
        run_ok(&fixture, &[0], &format!("hosts remove {name} --reason damaged --yes")).await?;
        reset_manually(&fixture, number)?;
        fixture.fleet.start(number)?;
        assert_eq!(wait_for_new_cluster(&fixture, number, &old_cluster).await?, new_cluster);
    }
    let voters = async || (cluster_show(&fixture, 0).await.ok()?.voters.len() == 3).then_some(());
    poll_until("three hosts vote again", voters).await?;
    fixture.wait_until_all_serve(&first.release.context("missing release")?.id).await?;
    assert_eq!(fixture.pids().await?, pids, "the services should keep running");
    Ok(())
}
