//! A save stops its service only for a copy on the host's disk.

use std::{process::Output, time::Duration};

use api::v1::Availability;
use demo::programs::Released;
use tests::{Disk, with_own_mounts};
use tokio::time::sleep;

use super::*;

/// More than the buffers between an agent and a stalled reader hold.
const FILE_BYTES: usize = 20 << 20;
const SAVE: &str = "data save --to - --yes";
const LONG_STOP: &str = "the stop of web lasts for the whole download";

async fn start_with_data(fixture: TestFleet) -> Result<TestFleet> {
    let fixture = start(fixture, &format!("{IDLE}\ndata = 'exclusive'")).await?;
    fs::write(stored(&fixture, 0, "large"), vec![1; FILE_BYTES])?;
    Ok(fixture)
}

/// Nothing reads the archive until [`finish`].
fn begin(mut save: Command) -> Result<Child> {
    Ok(save.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
}

/// Checks the exit code, and that the archive is whole. Returns the messages.
async fn finish(save: Child, code: i32) -> Result<String> {
    let Output { status, stdout, stderr } =
        timeout(WAIT_TIMEOUT, save.wait_with_output()).await??;
    let messages = String::from_utf8(stderr)?;
    assert_eq!(status.code(), Some(code), "{messages}");
    assert!(stdout.split(|byte| *byte != 1).any(|content| content.len() == FILE_BYTES));
    assert!(stdout.ends_with(&[0; 1024]), "the archive is incomplete");
    Ok(messages)
}

async fn wait_for_restart(fixture: &TestFleet) -> Result<()> {
    wait_for_output(fixture, "events web --details", "the transfer has ended").await?;
    let serves = |status: &StatusResponse| {
        tests::host(status, "h1")
            .is_some_and(|host| host.change.is_none() && host.availability() == Availability::In)
    };
    fixture.wait_at(0, "web serves again", serves).await.map(drop)
}

/// Checks that the stalled save keeps the service stopped. Returns its messages.
async fn finish_long_stop(fixture: &TestFleet, mut save: Child) -> Result<String> {
    let mut archive = BufReader::new(save.stdout.take().context("missing output")?);
    // The first bytes come after any copy, and stay in the buffer.
    let head = timeout(WAIT_TIMEOUT, archive.fill_buf()).await??.len();
    let status = run_ok(fixture, &[0], "status web").await?;
    assert!(head > 0 && status.contains("stopped for a data transfer"), "{status}");

    let bytes =
        timeout(WAIT_TIMEOUT, tokio::io::copy(&mut archive, &mut tokio::io::sink())).await??;
    let output = timeout(WAIT_TIMEOUT, save.wait_with_output()).await??;
    assert!(output.status.success() && bytes > FILE_BYTES as u64, "{output:?}");
    Ok(String::from_utf8(output.stderr)?)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn service_runs_and_may_move_during_the_download() -> Result<()> {
    let fixture = start_with_data(TestFleet::headless(1, "")?).await?;
    let mut save = begin(cli(&fixture, SAVE))?;
    wait_for_restart(&fixture).await?;
    // The archive has the file as it was during the stop.
    run_ok(&fixture, &[0], "run web -- truncate -s 1 storage/large").await?;
    run_ok(&fixture, &[0], "data move --to h2 --yes").await?;
    assert!(save.try_wait()?.is_none(), "the download should still be open");

    let messages = finish(save, 0).await?;
    assert!(messages.contains("web has moved to h2"), "{messages}");
    assert!(!messages.contains("warning") && !messages.contains("h1 is in service"), "{messages}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn failed_restart_fails_the_save() -> Result<()> {
    let fixture = start_with_data(TestFleet::headless(1, "")?).await?;
    fixture.set_policy("deadlines.healthy = '5s'").await?;
    fs::write(stored(&fixture, 0, "broken"), "")?;
    let messages = finish(begin(cli(&fixture, SAVE))?, 1).await?;
    assert!(messages.contains("web does not start on h1"), "{messages}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn hold_is_compared_with_the_stop_and_not_with_the_download() -> Result<()> {
    let fixture = start_with_data(TestFleet::headless(1, "")?).await?;
    let set_hold = |seconds: u64| {
        let sites = format!(r#"{{"web": {{"domains": [], "hold": "{seconds}s"}}}}"#);
        fs::write(fixture.fleet.agents[0].state.join("sites.json"), sites)
    };

    // The shortest hold is 3 s, but any stop outlasts this one.
    set_hold(0)?;
    let save = begin(cli(&fixture, SAVE))?;
    let began = std::time::Instant::now();
    wait_for_restart(&fixture).await?;
    let longest = began.elapsed();
    sleep(Duration::from_secs(3)).await;
    let messages = finish(save, 0).await?;
    assert!(messages.contains("setup --service web --hold "), "{messages}");
    let (_, rest) = messages.split_once("web was stopped for ").context(messages.clone())?;
    let seconds: f64 = rest.split(' ').next().unwrap_or_default().parse()?;
    assert!(seconds <= longest.as_secs_f64() + 0.1, "{longest:?}: {messages}");

    set_hold(600)?;
    let messages = finish(begin(cli(&fixture, SAVE))?, 0).await?;
    assert!(!messages.contains("--hold"), "{messages}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn copy_is_deleted_after_a_crash() -> Result<()> {
    with_own_mounts(async || {
        let fixture = TestFleet::headless(1, "")?;
        let _disk = Disk::mount_for(&fixture.fleet.agents[0])?;
        let mut fixture = start_with_data(fixture).await?;
        let state = fixture.fleet.agents[0].state.clone();
        let free = || rustix::fs::statvfs(&state).map_or(0, |disk| disk.f_bavail * disk.f_frsize);
        let without_copy = free() - FILE_BYTES as u64 / 2;

        for victim in [Victim::Command, Victim::Source] {
            let mut save = begin(cli(&fixture, SAVE))?;
            poll_until("the copy exists", async || (free() < without_copy).then_some(())).await?;
            wait_for_restart(&fixture).await?;
            assert_eq!(fs::read_dir(stored(&fixture, 0, ""))?.count(), 1, "the copy has a name");
            match victim {
                Victim::Command => save.kill().await?,
                _ => drop(fixture.fleet.kill(0)?),
            }
            poll_until("the copy is gone", async || (free() > without_copy).then_some(())).await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn save_without_room_stays_stopped_and_says_so() -> Result<()> {
    with_own_mounts(async || {
        let fixture = TestFleet::headless(1, "")?;
        let disk = Disk::mount_for(&fixture.fleet.agents[0])?;
        let fixture = start_with_data(fixture).await?;

        // A run delays the stop, so the room is lost after the host has checked it.
        let script = "echo ready; while test -e storage/wait; do sleep 0.1; done";
        fs::write(stored(&fixture, 0, "wait"), script)?;
        let _run = run_until(&fixture, "run web -- sh storage/wait", "ready").await?;
        let mut save = begin(cli(&fixture, SAVE))?;
        let mut lines = BufReader::new(save.stderr.as_mut().context("missing output")?).lines();
        while !timeout(WAIT_TIMEOUT, lines.next_line())
            .await??
            .context("no wait")?
            .contains("the run")
        {}
        // The archive would fit, but not beside the reserve of 64 MiB.
        disk.fill_leaving(74 << 20)?;
        fs::remove_file(stored(&fixture, 0, "wait"))?;
        let during_the_copy = finish_long_stop(&fixture, save).await?;
        assert!(during_the_copy.contains("web/storage/large: the disk needs"), "{during_the_copy}");

        let before_the_stop = finish_long_stop(&fixture, begin(cli(&fixture, SAVE))?).await?;
        assert!(before_the_stop.contains("own disk: the disk needs"), "{before_the_stop}");
        for messages in [during_the_copy, before_the_stop] {
            assert_eq!(messages.matches(LONG_STOP).count(), 1, "{messages}");
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the last release"]
async fn older_command_line_and_older_agent_stay_stopped() -> Result<()> {
    let old_agent = Released::LAST.agent()?;
    let fixture = start_with_data(TestFleet::headless(1, "")?).await?;
    let current = fixture.fleet.cli();
    let mut old_cli = Command::new(old_agent.with_file_name("deployinator"));
    old_cli.envs(current.get_envs().filter_map(|(name, value)| Some((name, value?))));
    old_cli.env("XDG_CONFIG_HOME", fixture.dir()).args(SAVE.split(' ')).kill_on_drop(true);
    let messages = finish_long_stop(&fixture, begin(old_cli)?).await?;
    assert!(!messages.contains("warning"), "{messages}");
    drop(fixture);

    let mut fixture = TestFleet::headless(1, "")?;
    fixture.fleet.agents[0].program = Some(old_agent);
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config)
        .replace("probe = { kind = \"http\", path = \"/healthz\" }", "")?;
    fixture.fleet.start(0)?;
    wait_for_output(&fixture, "cluster show", &format!("level {}", Released::LAST.level)).await?;
    wait_for_output(&fixture, "status web --details", "h1").await?;
    fixture.set_policy("").await?;
    push(&fixture, "one", &format!("{IDLE}\ndata = 'exclusive'")).await?;
    fs::write(stored(&fixture, 0, "large"), vec![1; FILE_BYTES])?;
    let messages = finish_long_stop(&fixture, begin(cli(&fixture, SAVE))?).await?;
    assert!(messages.contains(LONG_STOP) && messages.contains("older than 0.8.0"), "{messages}");
    Ok(())
}
