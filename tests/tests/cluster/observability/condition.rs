//! `status` says when a service is down.

use std::fs;

use anyhow::Result;
use demo::releases::Recipe;
use rustix::process::{Pid, Signal};
use tests::{TestFleet, expect_exit, run_ok, service_pid, service_pids, signal, wait_for_output};

#[tokio::test(flavor = "multi_thread")]
async fn crashes_report_degraded_then_down() -> Result<()> {
    let fixture = TestFleet::formed(2).await?;
    let broken = fixture.dir().join("broken");
    let prelude = format!("[ ! -e '{}' ] || exit 3", broken.display());
    fixture.serve(&Recipe { prelude, ..Recipe::good("release-1") }).await?;
    expect_exit(&fixture, &[], 0, "status --check", (0, "web  running")).await?;
    fs::write(&broken, "")?;
    for (agent, headline) in
        fixture.fleet.agents.iter().zip(["DEGRADED, 1 of 2 in service", "DOWN, 0 of 2 in service"])
    {
        signal(Pid::from_raw(service_pid(agent)?.try_into()?).expect("missing pid"), Signal::KILL)?;
        wait_for_output(&fixture, "status", headline).await?;
        expect_exit(&fixture, &[], 0, "status --check", (1, headline)).await?;
    }
    assert!(
        run_ok(&fixture, &[0], "status --output json").await?.contains(r#""condition":"down""#)
    );
    assert!(
        fs::read_to_string(&fixture.fleet.agents[0].log)?
            .contains("the service is down on this host")
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn no_op_command_fails_only_when_service_is_down() -> Result<()> {
    let mut fixture = TestFleet::with_service_config(1, "instances = 2\n").await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let broken = fixture.dir().join("broken");
    let prelude = format!("[ ! -e '{}' ] || exit 3", broken.display());
    let old = fixture.serve(&Recipe::good("release-1")).await?.release.expect("missing release");
    let new = fixture
        .serve(&Recipe { prelude, ..Recipe::good("release-2") })
        .await?
        .release
        .expect("missing release");
    fs::write(&broken, "")?;
    let results =
        [(0, "DEGRADED, 0 of 1 in service (1 instance still serves)"), (2, "DOWN, 0 of 1")];
    for (pid, expected) in service_pids(&fixture.fleet.agents[0]).into_iter().zip(results) {
        signal(Pid::from_raw(pid.try_into()?).expect("missing pid"), Signal::KILL)?;
        wait_for_output(&fixture, "status", expected.1).await?;
        for command in [
            format!("push {} --wait", new.source),
            format!("push {} --wait --output json", new.source),
            format!("rollback --to {} --wait", new.id),
            format!("watch --release {}", new.id),
        ] {
            expect_exit(&fixture, &[], 0, &command, expected).await?;
        }
    }
    for command in [
        format!("rollback --from {} --wait", old.id),
        format!("push {}", new.source),
        "watch".into(),
    ] {
        expect_exit(&fixture, &[], 0, &command, (0, "warning: web is DOWN")).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn quarantined_release_fails_the_check_until_its_rollback() -> Result<()> {
    let fixture = TestFleet::formed(2).await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    fixture.set_policy("on_failure = 'pause'\nwave_soak = '0s'").await?;
    // The release starts on one host only.
    let prelude = format!("mkdir '{}' || exit 3", fixture.dir().join("started").display());
    let source = fixture.release(&Recipe { prelude, ..Recipe::good("release-2") })?;
    expect_exit(&fixture, &[], 0, &format!("push {source} --wait"), (3, "")).await?;
    wait_for_output(&fixture, "status", "serves a wrong release of web").await?;
    expect_exit(&fixture, &[], 0, "status --check", (1, "is quarantined")).await?;

    run_ok(&fixture, &[0], "abort").await?;
    tests::poll_until("the rollback ends", async || {
        let status = run_ok(&fixture, &[0], "status").await.ok()?;
        assert!(!status.contains("wrong release"), "{status}");
        status.contains("web  running").then_some(())
    })
    .await
}
