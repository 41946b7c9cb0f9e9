//! A client that is suspended, and an agent that stops responding.

use std::time::Duration;

use tokio::io::AsyncReadExt as _;

use super::*;

/// Longer than the ping timeouts of the agent and of the client's other connections.
const SUSPENSION: Duration = Duration::from_secs(17);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_suspended_client_keeps_its_command_until_it_is_killed() -> Result<()> {
    let (stage, _) = Stage::serving(1).await?;
    let gate = stage.dir().join("gate");
    let suspended = async |then: &str| {
        let script = format!("echo $$; until [ -e {gate:?} ]; do sleep 0.1; done; {then}");
        let mut child = shell(&stage, &[], &script).spawn()?;
        let pid = first_line(&mut child).await?;
        signal(pid_of(&child)?, Signal::STOP)?;
        anyhow::Ok((child, pid))
    };
    // The first fills every buffer, and the second exits during the suspension.
    let (mut busy, _) = suspended("head -c 20000000 /dev/zero; exit 7").await?;
    let (mut finished, _) = suspended("exit 7").await?;
    let (mut killed, pid) = suspended("exec sleep 600").await?;
    fs::write(&gate, "")?;
    tokio::time::sleep(SUSPENSION).await;

    for (child, bytes) in [(&mut busy, 20_000_000), (&mut finished, 0)] {
        signal(pid_of(child)?, Signal::CONT)?;
        let output = child.stdout.as_mut().context("its output")?;
        assert_eq!(timeout(PATIENCE, output.read_to_end(&mut Vec::new())).await??, bytes);
        assert_eq!(timeout(PATIENCE, child.wait()).await??.code(), Some(7));
    }
    assert!(Path::new("/proc").join(&pid).join("exe").exists());
    killed.kill().await?;
    exits(&pid).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_suspended_client_does_not_keep_the_agent_from_stopping() -> Result<()> {
    let (mut stage, _) = Stage::serving(1).await?;
    let mut child = shell(&stage, &[], "echo $$; exec sleep 600").spawn()?;
    let pid = first_line(&mut child).await?;
    signal(pid_of(&child)?, Signal::STOP)?;
    assert!(stage.fleet.stop(0).await?.success());
    exits(&pid).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn the_client_gives_up_on_an_agent_that_does_not_respond() -> Result<()> {
    let (stage, _) = Stage::serving(1).await?;
    let mut child = shell(&stage, &[], "echo $$; exec sleep 600").spawn()?;
    let pid = first_line(&mut child).await?;
    stage.fleet.signal(0, Signal::STOP)?;
    let ended = timeout(PATIENCE, child.wait()).await;
    stage.fleet.signal(0, Signal::CONT)?;
    assert_eq!(ended??.code(), Some(69));
    exits(&pid).await
}
