//! An outdated copy never passes for the current data.

use super::{super::data_faults, *};

async fn start_on_one_host() -> Result<TestFleet> {
    start(TestFleet::headless(1, "")?, &format!("{IDLE}\ndata = 'one-host'")).await
}

/// Returns the command that pushes a release with these folders.
fn push_command(fixture: &TestFleet, folders: &str, mode: &str) -> Result<String> {
    let root = fixture.dir().join("one");
    let manifest =
        format!("version = 1\n[service.web]\n{IDLE}\npersistent = [{folders}]\ndata = '{mode}'");
    fs::write(root.join("deployinator.toml"), manifest)?;
    Ok(format!("push {} --wait", root.display()))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn what_a_move_leaves_behind_is_named_and_never_saved() -> Result<()> {
    let fixture = start_on_one_host().await?;
    let expect = async |command: &str, result| expect_exit(&fixture, &[], 0, command, result).await;
    fs::write(stored(&fixture, 0, "photo"), "")?;
    run_ok(&fixture, &[0], &push_command(&fixture, "'pages'", "one-host")?).await?;
    fs::write(stored(&fixture, 0, "../pages/index"), "")?;

    expect("data move --to h2 --yes", (0, "data/web/storage")).await?;
    let warnings = expect("hosts remove h1 --reason test", (64, "data/web/storage")).await?;
    assert!(warnings.contains("h1 has an earlier copy"), "{warnings}");
    for flag in ["--yes", "--live"] {
        expect(&format!("data save --host h1 --to - {flag}"), (5, "h2 has the data")).await?;
    }
    expect(&push_command(&fixture, "'pages'", "per-host")?, (0, "also starts on h1"))
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn restore_on_a_former_data_host_revives_no_old_folder() -> Result<()> {
    let mut fixture = start_on_one_host().await?;
    follow_advice(&fixture, "deployinator data save --to FILE").await?;
    run_ok(&fixture, &[0], &push_command(&fixture, "'storage', 'pages'", "one-host")?).await?;
    let page = stored(&fixture, 0, "../pages/old");
    fs::write(&page, "")?;
    run_ok(&fixture, &[0], "data move --to h2 --yes").await?;
    fixture.fleet.destroy_host(1)?;
    wait_for_output(&fixture, "status web", "unreachable").await?;
    let advice = run_ok(&fixture, &[0], "hosts remove h2 --reason test --yes").await?;

    expect_exit(&fixture, &[], 0, "data move --to h1 --yes", (5, "if h2 still has")).await?;
    follow_advice(&fixture, &advice).await?;
    assert!(!page.exists());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn move_fails_if_its_save_ends_first() -> Result<()> {
    let mut fixture = start_on_one_host().await?;
    // The run delays the save, and the notice about the FIFO marks the end of the archive.
    let script = "mkfifo storage/fifo; echo ready; while test -e storage/wait; do sleep 0.1; done";
    fs::write(stored(&fixture, 0, "wait"), script)?;
    let _run = run_until(&fixture, "run web -- sh storage/wait", "ready").await?;
    let mut child = run_until(&fixture, "data move --to h2 --yes", "the run").await?;

    fixture.fleet.signal(1, Signal::STOP)?;
    fs::remove_file(stored(&fixture, 0, "wait"))?;
    read_until(&mut child, "left out").await?;
    fixture.fleet.kill(0)?;
    fixture.fleet.start(0)?;
    fixture.fleet.signal(1, Signal::CONT)?;

    let output = timeout(WAIT_TIMEOUT, child.wait_with_output()).await??;
    assert!(!output.status.success());
    assert!(!String::from_utf8(output.stdout)?.contains("taking over"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn push_waits_for_a_save() -> Result<()> {
    let fixture = start_on_one_host().await?;
    fs::write(stored(&fixture, 0, "large"), vec![1; 60 << 20])?;
    // Nothing reads the archive, so the save stalls.
    let save = data_faults::save(&fixture).await?;
    wait_for_output(&fixture, "status web", "stopped for a data transfer").await?;
    wait_for_output(&fixture, "status", "STOPPED").await?;

    let command = push_command(&fixture, "'storage'", "exclusive")?;
    let end_save = async {
        wait_for_output(&fixture, "status web", "h1 is drained").await?;
        let status = run_ok(&fixture, &[0], "status web").await?;
        drop(save);
        Ok(status)
    };
    let (pushed, status) = tokio::try_join!(run_ok(&fixture, &[0], &command), end_save)?;
    for output in [pushed, status] {
        assert!(!output.contains("needs action") && !output.contains("hosts admit"), "{output}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn check_fails_after_the_log_is_lost_during_a_save() -> Result<()> {
    let mut fixture = start_on_one_host().await?;
    fixture.power_off(1)?;
    fs::write(stored(&fixture, 0, "large"), vec![1; 60 << 20])?;
    let _save = data_faults::save(&fixture).await?;
    wait_for_output(&fixture, "status web", "stopped for a data transfer").await?;
    run_ok(&fixture, &[0], "status --check").await?;

    fixture.fleet.kill(0)?;
    fixture.reset_log(0)?;
    fixture.fleet.start(0)?;
    let expected = (1, "`deployinator hosts admit h1`");
    let check = async || expect_exit(&fixture, &[], 0, "status --check", expected).await.ok();
    poll_until("the check fails", check).await?;
    run_ok(&fixture, &[0], "hosts admit h1 --wait").await?;
    run_ok(&fixture, &[0], "status --check").await.map(drop)
}
