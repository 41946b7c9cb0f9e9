//! Hosts that return with more than the cluster's log has.

use std::{fs, process::Command};

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal};
use tests::{TestFleet, cluster_show, expect_exit, poll_until, service_pid, signal};

use super::small_fleets::fixture::Site;

async fn run_when_accepted(site: &Site, command: &str) -> Result<String> {
    poll_until(command, async || site.run(command).await.ok()).await
}

async fn wait_for_question(fixture: &TestFleet, agent: usize, ahead: usize) -> Result<()> {
    let hint = format!("`deployinator cluster choose --host h{} --reason WHY`", ahead + 1);
    let check = async || expect_exit(fixture, &[], agent, "status --check", (1, &hint)).await.ok();
    poll_until("the check fails with the choice", check).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn newer_disk_waits_and_can_be_chosen() -> Result<()> {
    let mut site = Site::start(2).await?;
    let voter = site.fixture.leader().await?;
    let learner = 1 - voter;
    site.power_off(learner)?;
    site.run(&format!("hosts exclude h{} --reason down --yes", learner + 1)).await?;
    site.deploy().await?;
    site.rotate_secret().await?;

    site.fixture.fleet.kill(voter)?;
    site.power_on(learner)?;
    run_when_accepted(&site, &format!("cluster recover --lost h{} --reason lost --yes", voter + 1))
        .await?;
    site.fixture.fleet.start(voter)?;
    wait_for_question(&site.fixture, learner, voter).await?;
    expect_exit(&site.fixture, &[], learner, "restart", (5, "has a newer state of web")).await?;
    let exclude = format!("hosts exclude h{} --reason odd", voter + 1);
    expect_exit(&site.fixture, &[], learner, &exclude, (64, "are discarded")).await?;

    let agent = &site.fixture.fleet.agents[voter];
    let pid = service_pid(agent)?;
    signal(Pid::from_raw(pid.try_into()?).context("missing pid")?, Signal::KILL)?;
    poll_until("the service restarts", async || service_pid(agent).ok().filter(|it| *it != pid))
        .await?;
    site.reboot(voter).await?;
    wait_for_question(&site.fixture, learner, voter).await?;

    site.run(&format!("cluster choose --host h{} --reason newer --yes", voter + 1)).await?;
    site.follow_hints().await?;
    site.deploy().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn running_follower_notices_restored_voters() -> Result<()> {
    let mut site = Site::start(4).await?;
    let cluster = cluster_show(&site.fixture, 0).await?;
    let voters: Vec<usize> = cluster
        .voters
        .iter()
        .map(|voter| site.fixture.number(&voter.host))
        .collect::<Result<_>>()?;
    let follower = (0..4).find(|host| !voters.contains(host)).context("all hosts vote")?;
    let dir = site.fixture.dir().to_owned();
    let snapshot = |voter: usize| dir.join(format!("snapshot-{voter}"));

    for &voter in &voters {
        site.fixture.fleet.kill(voter)?;
    }
    for &voter in &voters {
        ensure!(
            Command::new("cp")
                .arg("-a")
                .arg(site.state_dir(voter))
                .arg(snapshot(voter))
                .status()?
                .success()
        );
        site.fixture.fleet.start(voter)?;
    }
    run_when_accepted(&site, "thaw").await?;
    site.deploy().await?;

    for &voter in &voters {
        site.power_off(voter)?;
    }
    for &voter in &voters {
        fs::rename(site.state_dir(voter), dir.join(format!("lost-{voter}")))?;
        fs::rename(snapshot(voter), site.state_dir(voter))?;
        site.power_on(voter)?;
    }
    poll_until("the follower exits", async || site.fixture.fleet.take_exit_status(follower))
        .await?;
    site.fixture.fleet.start(follower)?;
    wait_for_question(&site.fixture, voters[0], follower).await?;

    site.run(&format!("cluster choose --host h{} --reason newer --yes", follower + 1)).await?;
    site.follow_hints().await
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_host_keeps_its_secrets_until_they_are_revoked() -> Result<()> {
    let mut site = Site::start(2).await?;
    let voter = site.fixture.leader().await?;
    let removed = 1 - voter;
    let name = format!("h{}", removed + 1);
    site.power_off(removed)?;
    run_when_accepted(&site, &format!("hosts remove {name} --reason dead --yes")).await?;

    site.power_on(removed)?;
    poll_until("the host serves without a grant", async || {
        let status = site.fixture.fleet.status_of(voter).await.ok()?;
        (tests::web(&status)?.capacity().serving == 2).then_some(())
    })
    .await?;
    assert!(site.stored_values(removed)?.contains(&site.password));

    site.run(&format!("secrets revoke {name}")).await?;
    let is_deleted =
        async || (!site.stored_values(removed).ok()?.contains(&site.password)).then_some(());
    poll_until("the value is deleted", is_deleted).await
}
