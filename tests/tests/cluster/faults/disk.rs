//! Full and read-only state directories.
//!
//! An agent never acts on state that it cannot persist, and reports which file it could not write.
//! The service keeps running, and the rollout resumes once the disk is writable.

mod reserve;

use anyhow::{Context, Result};
use api::v1::{self, HostPhase};
use demo::releases::Recipe;
use tests::{Disk, RolloutUnderLoad, TestFleet, host, policy, poll_until, web, with_own_mounts};

fn slow_release() -> Recipe {
    Recipe { start_ms: 4000, ..Recipe::good("release-2") }
}

/// Whether a hold names this unreachable host, either as the next to update or as using up the
/// budget.
fn reports_silent(status: &v1::StatusResponse, name: &str) -> bool {
    let names_host = |hold: &v1::Hold| {
        hold.name == "host_silent" && hold.host.as_deref() == Some(name)
            || hold.name == "budget_spent" && hold.text.contains(&format!("{name}: unreachable"))
    };
    web(status).is_some_and(|web| web.holds.iter().any(names_host))
}

/// Waits for an agent to exit, and checks that its error names the unwritable file and the cause.
async fn assert_write_failure(fixture: &mut TestFleet, number: usize, cause: &str) -> Result<()> {
    let description = format!("the agent of {} ends", fixture.fleet.agents[number].host);
    let status = poll_until(&description, async || fixture.fleet.take_exit_status(number)).await?;
    assert_eq!(status.code(), Some(1), "the agent exited with {status}");
    let agent = &fixture.fleet.agents[number];
    let log = std::fs::read_to_string(&agent.log)?;
    let last = log.lines().rfind(|line| line.starts_with("deployinatord: "));
    let last = last.with_context(|| format!("no error message in\n{log}"))?;
    assert!(last.contains(cause), "{cause:?} is not in: {last}");
    let state = agent.state.display().to_string();
    assert!(last.contains(&state), "no file of {state} is named: {last}");
    Ok(())
}

/// Breaks the leader's or the slot holder's disk during a rollout, and checks that only its agent
/// exits. Then repairs the disk and restarts the agent.
async fn check_disk_fault(
    on_leader: bool,
    break_disk: fn(&mut Disk) -> Result<()>,
    cause: &str,
) -> Result<()> {
    let (mut fixture, mut disks) = TestFleet::with_disks(3).await?;
    let leader = fixture.leader().await?;
    let mut rollout = RolloutUnderLoad::push(&mut fixture, slow_release(), policy()).await?;
    let holder = rollout.watch.wait_for_phase(HostPhase::Probing).await?;
    let victim = if on_leader { leader } else { fixture.number(&holder)? };
    break_disk(&mut disks[victim])?;
    assert_write_failure(&mut fixture, victim, cause).await?;
    let name = fixture.fleet.agents[victim].host.clone();
    let witness = fixture.other_than(&[victim])?;
    let is_reported = |status: &v1::StatusResponse| !status.stale && reports_silent(status, &name);
    fixture.wait_at(witness, "a hold names the host whose agent ended", is_reported).await?;
    tests::service_pid(&fixture.fleet.agents[victim]).context("the service should keep running")?;
    // A restarted agent, as under systemd, must fail the same way. The agent's database shrank when
    // it was closed, so first use up the space that this freed.
    break_disk(&mut disks[victim])?;
    fixture.fleet.start(victim)?;
    assert_write_failure(&mut fixture, victim, cause).await?;
    disks[victim].repair()?;
    fixture.fleet.start(victim)?;
    rollout.assert_outcome(&mut fixture).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn holder_exits_on_full_disk_and_resumes_later() -> Result<()> {
    with_own_mounts(|| {
        check_disk_fault(false, |disk| disk.fill_including_reserve(), "No space left on device")
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn leader_exits_on_full_disk_and_is_replaced() -> Result<()> {
    with_own_mounts(|| {
        check_disk_fault(true, |disk| disk.fill_including_reserve(), "No space left on device")
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn holder_exits_on_read_only_disk_and_resumes_later() -> Result<()> {
    with_own_mounts(|| {
        check_disk_fault(false, |disk| disk.make_read_only(""), "Read-only file system")
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn staging_waits_for_disk_space() -> Result<()> {
    with_own_mounts(|| async {
        let (mut fixture, mut disks) = TestFleet::with_disks(3).await?;
        // Enough for the small files of an agent and its keeper, not for a release.
        disks[1].fill_inodes_leaving(4)?;
        let mut rollout = RolloutUnderLoad::push(&mut fixture, slow_release(), policy()).await?;
        let is_reported = |status: &v1::StatusResponse| {
            host(status, "h2")
                .is_some_and(|host| host.stage_trouble().contains("No space left on device"))
                && web(status).is_some_and(|web| {
                    web.holds.iter().any(|hold| hold.name == "staging" && hold.text.contains("h2"))
                })
        };
        fixture
            .fleet
            .wait_for("a hold says why h2 has not staged", tests::WAIT_TIMEOUT, is_reported)
            .await?;
        // Fill the disk before freeing inodes, or staging could succeed in between.
        disks[1].fill_leaving(32 << 20)?;
        disks[1].free_inodes()?;
        let is_reported = |status: &v1::StatusResponse| {
            host(status, "h2").is_some_and(|host| host.stage_trouble().contains("of free space"))
        };
        fixture
            .fleet
            .wait_for("h2 says how much it needs", tests::WAIT_TIMEOUT, is_reported)
            .await?;
        disks[1].repair()?;
        rollout.watch = fixture.watch(&rollout.push);
        rollout.assert_outcome(&mut fixture).await?;
        Ok(())
    })
    .await
}
