//! `status` says when a service is down.

use std::fs;

use anyhow::Result;
use demo::releases::Recipe;
use rustix::process::{Pid, Signal};
use tests::{Stage, done, ends_with, says, service_pid, service_pids, signal};

#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_crashes_is_degraded_then_down_and_fails_the_check() -> Result<()> {
    let stage = Stage::formed(2).await?;
    let broken = stage.dir().join("broken");
    let first = format!("[ ! -e '{}' ] || exit 3", broken.display());
    stage.serve(&Recipe { first, ..Recipe::good("release-1") }).await?;
    ends_with(&stage, &[], 0, "status --check", (0, "web  running")).await?;
    fs::write(&broken, "")?;
    for (agent, headline) in
        stage.fleet.agents.iter().zip(["DEGRADED, 1 of 2 in service", "DOWN, 0 of 2 in service"])
    {
        signal(Pid::from_raw(service_pid(agent)?.try_into()?).expect("a pid"), Signal::KILL)?;
        says(&stage, "status", headline).await?;
        ends_with(&stage, &[], 0, "status --check", (1, headline)).await?;
    }
    assert!(done(&stage, &[0], "status --output json").await?.contains(r#""condition":"down""#));
    assert!(fs::read_to_string(&stage.fleet.agents[0].log)?.contains("the service is down on this host"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_command_with_nothing_to_do_fails_only_once_no_instance_serves() -> Result<()> {
    let mut stage = Stage::set_with(1, "instances = 2\n").await?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    let broken = stage.dir().join("broken");
    let first = format!("[ ! -e '{}' ] || exit 3", broken.display());
    let old = stage.serve(&Recipe::good("release-1")).await?.release.expect("a release");
    let new = stage.serve(&Recipe { first, ..Recipe::good("release-2") }).await?.release.expect("a release");
    fs::write(&broken, "")?;
    let results = [(0, "DEGRADED, 0 of 1 in service (1 instance still serves)"), (2, "DOWN, 0 of 1")];
    for (pid, result) in service_pids(&stage.fleet.agents[0]).into_iter().zip(results) {
        signal(Pid::from_raw(pid.try_into()?).expect("a pid"), Signal::KILL)?;
        says(&stage, "status", result.1).await?;
        for command in [
            format!("push {} --wait", new.source),
            format!("push {} --wait --output json", new.source),
            format!("rollback --to {} --wait", new.id),
            format!("watch --release {}", new.id),
        ] {
            ends_with(&stage, &[], 0, &command, result).await?;
        }
    }
    for command in
        [format!("rollback --from {} --wait", old.id), format!("push {}", new.source), "watch".into()]
    {
        ends_with(&stage, &[], 0, &command, (0, "warning: web is DOWN")).await?;
    }
    Ok(())
}
