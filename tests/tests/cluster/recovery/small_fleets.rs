//! Fleets without a cluster backup recover from a lost log or a lost voter.

pub(crate) mod fixture;

use std::{fs, process::Command};

use anyhow::{Context, Result};
use tests::{
    cluster_show, expect_exit, poll_until, run_cli, service_pids, wait_for_new_cluster,
    wait_for_output,
};

use self::fixture::Site;

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_adopts_releases_and_secrets() -> Result<()> {
    let mut site = Site::start(2).await?;
    site.deploy().await?;
    site.import("NEXT=staged-value", "--stage").await?;
    site.wait_for_checkpoints(|summary| summary["staged_secrets"]["NEXT"].is_object()).await?;
    let policy = site.run("policy show").await?;
    let load = site.fixture.load()?;

    site.damage_logs(&[0, 1])?;
    site.follow_hints().await?;
    assert_eq!(load.stop().await.failed, 0);
    assert!(site.run("status").await?.contains("Gone are the history, approvals"));
    assert_eq!(site.run("policy show").await?, policy);

    site.run("rollback --wait").await?;
    site.deploy().await?;
    assert_eq!(site.variable(1, "NEXT")?.as_deref(), Some("staged-value"));
    assert!(!site.run("status").await?.contains("log was lost"));
    site.rotate_secret().await?;
    let is_deleted = async || (!site.stored_values(0).ok()?.contains("first-value")).then_some(());
    poll_until("the old value is deleted", is_deleted).await?;
    site.follow_hints().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn host_without_checkpoints_is_adopted_from_its_ledger() -> Result<()> {
    let mut site = Site::start(1).await?;
    site.damage_logs(&[0])?;
    fs::remove_file(site.state_dir(0).join("checkpoints.json"))?;
    site.follow_hints().await?;
    assert!(
        site.run("status").await?.contains("the gates, alarms and rollback target of web are gone")
    );
    site.deploy().await?;
    site.follow_hints().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn older_backup_keeps_the_adopted_release_and_secrets() -> Result<()> {
    let mut site = Site::start(2).await?;
    let backup = site.fixture.dir().join("fleet.backup").display().to_string();
    site.run(&format!("cluster backup --to {backup}")).await?;
    let voter = cluster_show(&site.fixture, 0).await?.leader.context("missing leader")?;
    site.rotate_secret().await?;
    site.deploy().await?;
    site.damage_logs(&[0, 1])?;
    site.follow_hints().await?;

    site.run(&format!("cluster recover --from {backup} --lost {voter} --reason lost --yes"))
        .await?;
    site.follow_hints().await?;
    assert_eq!(site.fixture.history_at(0).await?.len(), 1);
    assert!(!site.run("secrets list").await?.contains("cannot get"));
    site.deploy().await?;
    site.follow_hints().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn restore_on_a_reset_host_keeps_release_and_secrets() -> Result<()> {
    let mut site = Site::start(2).await?;
    let backup = site.fixture.dir().join("fleet.backup").display().to_string();
    site.run(&format!("cluster backup --to {backup}")).await?;
    site.rotate_secret().await?;
    site.deploy().await?;
    let voter = site.fixture.leader().await?;
    site.power_off(voter)?;
    site.fixture.fleet.kill(1 - voter)?;
    fs::remove_dir_all(site.state_dir(1 - voter).join("raft"))?;
    assert_eq!(reset(&site, 1 - voter)?.0, 0);
    site.fixture.fleet.start(1 - voter)?;

    let restore =
        format!("cluster recover --from {backup} --lost h{} --reason lost --yes", voter + 1);
    poll_until("the agent restores the backup", async || site.run(&restore).await.ok()).await?;
    site.follow_hints().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn older_backup_keeps_the_migration_of_a_service_removed_without_files() -> Result<()> {
    let mut site = Site::start(1).await?;
    let backup = site.fixture.dir().join("fleet.backup").display().to_string();
    site.run(&format!("cluster backup --to {backup}")).await?;
    site.deploy().await?;
    site.run("stop --reason test --yes --wait").await?;

    let config = site.fixture.fleet.agents[0].config.clone();
    let declared = fs::read_to_string(&config)?;
    fs::write(&config, declared.replace("service.web", "service.other"))?;
    site.fixture.fleet.kill(0)?;
    site.fixture.fleet.start(0)?;
    wait_for_output(&site.fixture, "status", "no host has it in its configuration").await?;
    site.run("remove web --delete-data --yes").await?;

    site.fixture.fleet.kill(0)?;
    fs::remove_dir_all(site.state_dir(0).join("raft"))?;
    assert_eq!(reset(&site, 0)?.0, 0);
    fs::write(&config, declared)?;
    site.fixture.fleet.start(0)?;
    let restore = format!("cluster recover --from {backup} --lost h1 --reason lost --yes");
    poll_until("the agent restores the backup", async || site.run(&restore).await.ok()).await?;

    wait_for_output(&site.fixture, "status", "a migration with downtime may have broken").await?;
    assert!(service_pids(&site.fixture.fleet.agents[0]).is_empty());
    let migrations = site.run("migration show web").await?;
    assert_eq!(migrations.matches("succeeded").count(), 2, "{migrations}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn drained_hosts_and_stopped_services_stay_down() -> Result<()> {
    let mut site = Site::start(2).await?;
    site.run("hosts drain h2 --reason test --wait").await?;
    site.run("stop --reason test --yes --wait").await?;
    site.wait_for_checkpoints(|summary| summary["is_stopped"] == true).await?;
    for host in [0, 1] {
        site.fixture.fleet.kill(host)?;
        fs::remove_dir_all(site.state_dir(host).join("raft"))?;
        assert_eq!(reset(&site, host)?.0, 0);
    }
    site.fixture.fleet.start_all()?;
    wait_for_output(&site.fixture, "status --details", "held by h1, h2").await?;
    assert!(site.fixture.fleet.agents.iter().all(|agent| service_pids(agent).is_empty()));

    site.run("start --wait").await?;
    assert!(service_pids(&site.fixture.fleet.agents[1]).is_empty());
    site.run("hosts admit h2 --wait").await?;
    site.record_processes().await?;
    site.follow_hints().await
}

#[tokio::test(flavor = "multi_thread")]
async fn second_host_takes_over_and_the_old_voter_joins_it() -> Result<()> {
    let mut site = Site::start(2).await?;
    let voter = site.fixture.leader().await?;
    let old = cluster_show(&site.fixture, voter).await?.cluster;
    site.deploy().await?;
    site.power_off(voter)?;
    let hint = format!("cluster recover --lost h{} ", voter + 1);
    let status = expect_exit(&site.fixture, &[], 1 - voter, "status", (69, &hint)).await?;
    assert!(status.contains("web  running dir-"), "{status}");
    let (_, logs) = run_cli(&site.fixture, &[1 - voter], "logs").await?;
    assert!(logs.contains("listening"), "{logs}");

    site.follow_hints().await?;
    assert_eq!(site.fixture.history_at(1 - voter).await?.len(), 2);
    site.deploy().await?;
    site.power_on(voter)?;
    wait_for_new_cluster(&site.fixture, voter, &old).await?;
    site.follow_hints().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn restarted_voter_waits_for_its_peer_to_time_out() -> Result<()> {
    let mut site = Site::start(2).await?;
    let voter = site.fixture.leader().await?;
    let peer = site.fixture.fleet.agents[1 - voter].address.to_string();
    let file = site.state_dir(voter).join("peers.json");
    poll_until("the voter records its peer", async || {
        fs::read_to_string(&file).ok().filter(|it| it.contains(&peer))
    })
    .await?;
    site.fixture.fleet.kill(voter)?;
    site.fixture.fleet.signal(1 - voter, rustix::process::Signal::STOP)?;
    site.fixture.fleet.start(voter)?;
    let commit = async || tests::run_ok(&site.fixture, &[voter], "freeze --reason test").await.ok();
    poll_until("the voter continues alone", commit).await?;
    let log = fs::read_to_string(&site.fixture.fleet.agents[voter].log)?;
    assert!(log.contains("assuming that it has not replaced this cluster"), "{log}");
    site.fixture.fleet.signal(1 - voter, rustix::process::Signal::CONT)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn reset_voter_is_recovered_from_the_second_host() -> Result<()> {
    let mut site = Site::start(2).await?;
    site.deploy().await?;
    let voter = site.fixture.leader().await?;
    site.damage_logs(&[voter])?;
    site.follow_hints().await?;
    assert_eq!(site.fixture.history_at(voter).await?.len(), 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn joining_host_survives_an_unannounced_change_of_cluster() -> Result<()> {
    let mut site = Site::start(2).await?;
    let voter = site.fixture.leader().await?;
    let other = site.fixture.other_than(&[voter])?;
    let old = cluster_show(&site.fixture, voter).await?.cluster;

    // Without its only voter, the old cluster can never add the host again.
    restart_without_cluster(&mut site, voter)?;
    let is_joining =
        async || (cluster_show(&site.fixture, voter).await.ok()?.cluster == old).then_some(());
    poll_until("the host begins to join the old cluster", is_joining).await?;

    // Unlike a recovered cluster, one that the other host forms alone is never announced.
    let config = &site.fixture.fleet.agents[other].config;
    let text = fs::read_to_string(config)?.replace("bootstrap_expect = 2", "bootstrap_expect = 1");
    let voter_entry = format!("{{ host = \"h{}\"", voter + 1);
    let lines: Vec<&str> = text.lines().filter(|line| !line.contains(&voter_entry)).collect();
    fs::write(config, lines.join("\n"))?;
    restart_without_cluster(&mut site, other)?;

    let log = &site.fixture.fleet.agents[voter].log;
    let has_noticed =
        async || fs::read_to_string(log).ok()?.contains("changed their cluster").then_some(());
    poll_until("the host notices the new cluster", has_noticed).await?;
    cluster_show(&site.fixture, voter).await.context("the agent should still answer")?;
    let text = fs::read_to_string(log)?;
    assert!(text.contains("stop this agent, run `deployinatord reset-cluster"), "{text}");

    // An agent that is only restarted exits with the same hint.
    site.fixture.fleet.stop(voter).await?;
    site.fixture.fleet.start(voter)?;
    site.follow_hints().await
}

fn restart_without_cluster(site: &mut Site, host: usize) -> Result<()> {
    site.damage_logs(&[host])?;
    site.fixture.fleet.kill(host)?;
    let (code, error) = reset(site, host)?;
    assert_eq!(code, 0, "{error}");
    site.fixture.fleet.start(host)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn host_without_a_log_shows_its_services_and_takes_over() -> Result<()> {
    let mut site = Site::start(4).await?;
    let backup = site.fixture.dir().join("fleet.backup").display().to_string();
    site.run(&format!("cluster backup --to {backup}")).await?;
    let names: Vec<String> =
        cluster_show(&site.fixture, 0).await?.voters.into_iter().map(|voter| voter.host).collect();
    let voters = names.iter().map(|name| site.fixture.number(name)).collect::<Result<Vec<_>>>()?;
    let survivor = site.fixture.other_than(&voters)?;
    voters.iter().try_for_each(|voter| site.power_off(*voter))?;
    let lost = format!("--lost {}", names.join(" "));
    let status = expect_exit(&site.fixture, &[], survivor, "status", (69, &lost)).await?;
    assert!(status.contains("web  running dir-"), "{status}");
    expect_exit(&site.fixture, &[], survivor, "logs", (0, "listening")).await?;

    site.follow_hints().await?;
    site.run(&format!("cluster recover --from {backup} {lost} --reason lost --yes")).await?;
    site.follow_hints().await?;
    site.deploy().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn reset_refuses_an_intact_log() -> Result<()> {
    let mut site = Site::start(1).await?;
    site.fixture.fleet.kill(0)?;
    let (code, error) = reset(&site, 0)?;
    assert!(code == 1 && error.contains("log is intact"), "{error}");
    site.fixture.fleet.start(0)?;
    site.follow_hints().await?;
    assert_eq!(site.fixture.history_at(0).await?.len(), 1);
    Ok(())
}

fn reset(site: &Site, host: usize) -> Result<(i32, String)> {
    let mut command = Command::new(site.fixture.agent_program());
    let output =
        command.args(["reset-cluster", "--state-dir"]).arg(site.state_dir(host)).output()?;
    Ok((output.status.code().context("missing exit code")?, String::from_utf8(output.stderr)?))
}
