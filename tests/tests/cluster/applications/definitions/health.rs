//! The keys `restart_if_hung` and `restart_on_success`.

use rustix::process::{Pid, Signal};

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn hung_process_is_restarted() -> Result<()> {
    let fixture = start(TestFleet::new(1).await?, "").await?;
    fixture.set_policy("stop_grace = '1s'").await?;
    let keys = "port = 8200\nprobe = { kind = 'http', path = '/absent', lenient = true }\nrestart_if_hung = '5s'";
    run_ok(&fixture, &[0], &format!("push {} --wait", release(&fixture, "one", keys)?)).await?;

    let pid = service_pid(&fixture.fleet.agents[0])?;
    tests::signal(Pid::from_raw(pid.try_into()?).context("no pid")?, Signal::STOP)?;
    wait_for_output(&fixture, "events", "restart_if_hung").await?;
    served_release(&fixture, 8200).await?;
    assert_ne!(service_pid(&fixture.fleet.agents[0])?, pid);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn worker_may_end_itself_during_its_soak() -> Result<()> {
    let fixture = start(TestFleet::new(1).await?, "").await?;
    for (name, key, expected) in
        [("one", "", (1, "set restart_on_success")), ("two", "restart_on_success = true", (0, ""))]
    {
        let keys =
            format!("port = 8200\n[service.worker]\ncommand = ['sleep', '2']\nsoak = '7s'\n{key}");
        let push = format!("push {} --service worker --wait", release(&fixture, name, &keys)?);
        expect_exit(&fixture, &[], 0, &push, expected).await?;
    }
    Ok(())
}
