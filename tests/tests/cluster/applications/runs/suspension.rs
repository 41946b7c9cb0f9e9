//! A client that is suspended, and an agent that stops responding.

use std::time::Duration;

use tokio::io::AsyncReadExt as _;

use super::*;

/// Longer than the ping timeouts of the agent and of the client's other connections.
const SUSPENSION: Duration = Duration::from_secs(17);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn suspended_client_keeps_command_until_killed() -> Result<()> {
    let (fixture, _) = TestFleet::serving(1).await?;
    let gate = fixture.dir().join("gate");
    let spawn_suspended = async |script_tail: &str| {
        let script = format!("echo $$; until [ -e {gate:?} ]; do sleep 0.1; done; {script_tail}");
        let mut child = shell(&fixture, &[], &script).spawn()?;
        let pid = first_line(&mut child).await?;
        signal(pid_of(&child)?, Signal::STOP)?;
        anyhow::Ok((child, pid))
    };
    // The output of `busy` fills every buffer. The command of `finished` exits while its client is
    // suspended.
    let (mut busy, _) = spawn_suspended("head -c 20000000 /dev/zero; exit 7").await?;
    let (mut finished, _) = spawn_suspended("exit 7").await?;
    let (mut killed, pid) = spawn_suspended("exec sleep 600").await?;
    fs::write(&gate, "")?;
    tokio::time::sleep(SUSPENSION).await;

    for (child, bytes) in [(&mut busy, 20_000_000), (&mut finished, 0)] {
        signal(pid_of(child)?, Signal::CONT)?;
        let output = child.stdout.as_mut().context("missing stdout")?;
        assert_eq!(timeout(WAIT_TIMEOUT, output.read_to_end(&mut Vec::new())).await??, bytes);
        assert_eq!(timeout(WAIT_TIMEOUT, child.wait()).await??.code(), Some(7));
    }
    assert!(Path::new("/proc").join(&pid).join("exe").exists());
    killed.kill().await?;
    wait_for_exit(&pid).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn suspended_client_does_not_block_agent_shutdown() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(1).await?;
    let mut child = shell(&fixture, &[], "echo $$; exec sleep 600").spawn()?;
    let pid = first_line(&mut child).await?;
    signal(pid_of(&child)?, Signal::STOP)?;
    assert!(fixture.fleet.stop(0).await?.success());
    wait_for_exit(&pid).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn client_times_out_on_unresponsive_agent() -> Result<()> {
    let (fixture, _) = TestFleet::serving(1).await?;
    let mut child = shell(&fixture, &[], "echo $$; exec sleep 600").spawn()?;
    let pid = first_line(&mut child).await?;
    fixture.fleet.signal(0, Signal::STOP)?;
    let ended = timeout(WAIT_TIMEOUT, child.wait()).await;
    fixture.fleet.signal(0, Signal::CONT)?;
    assert_eq!(ended??.code(), Some(69));
    wait_for_exit(&pid).await
}
