//! `status` says when a service is down.

use std::fs;

use anyhow::Result;
use demo::releases::Recipe;
use rustix::process::{Pid, Signal};
use tests::{Stage, done, ends_with, says, service_pid, signal};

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
