//! Masking of secrets, tokens and control characters in commands and logs.

use std::fs;

use anyhow::{Result, ensure};
use demo::releases::Recipe;
use tests::{
    FileServer, TestFleet, WebServer, expect_exit, pack_release, poll_until, run_cli, run_ok,
    wait_for_output,
};

use super::{audit_lines, script_release, start_fleet};

/// Collects all output that a viewer or an admin can get, and the agent's log.
async fn all_output(fixture: &TestFleet) -> Result<String> {
    let backup = fixture.dir().join("backup");
    let _ = fs::remove_file(&backup);
    run_ok(fixture, &[0], &format!("cluster backup --to {}", backup.display())).await?;
    let mut all = fs::read_to_string(backup)? + &fs::read_to_string(&fixture.fleet.agents[0].log)?;
    for command in ["status", "status --details", "history", "history --details", "events", "logs"]
    {
        for output in ["text", "json"] {
            all += &run_cli(fixture, &[0], &format!("{command} --output {output}")).await?.1;
        }
    }
    Ok(all)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn output_masks_secrets_and_control_characters() -> Result<()> {
    let fixture = TestFleet::headless(1, "")?;
    let file = fixture.dir().join("web.env");
    fs::write(&file, "DATABASE_URL=postgres://shop:made-up-password@db/shop\n")?;
    let daemon = tests::AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config);
    daemon.replace("[service.web]", &format!("[service.web]\nenvironment_files = [{file:?}]"))?;
    let fixture = start_fleet(fixture).await?;
    let script =
        r#"printf 'cannot reach %s \033[2J\r::error::a ##[error]b\n' "$DATABASE_URL"; exit 1"#;
    let push = format!(
        "push {} --wait --reason why\x1b[2K\nforged\u{9b}",
        script_release(&fixture, "bad", script)?
    );
    let push_output = expect_exit(&fixture, &[], 0, &push, (1, "cannot reach [secret]")).await?;
    fs::write(&file, "DATABASE_URL=rotated-since\n")?;
    let all = push_output + &all_output(&fixture).await?;
    ensure!(!all.contains("made-up-password"), "{all}");
    // Leave the backup out of the check for control characters, because it is never printed to a
    // terminal.
    let shown = all.replace(&fs::read_to_string(fixture.dir().join("backup"))?, "");
    for raw in ["\x1b", "\r", "\nforged", "\u{9b}", "##["] {
        ensure!(!shown.contains(raw), "{raw:?} is in {shown}");
    }
    wait_for_output(&fixture, "history --details", "engineer (as ann): why^[[2K^Jforged")
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn url_token_is_used_but_redacted() -> Result<()> {
    let files = FileServer::start().await?;
    let channel = WebServer::start().await?;
    files.require_token("made-up-token");
    let fixture = TestFleet::with_service_config(
        2,
        &format!("channel = {{ url = '{}?key=made-up-token' }}\n", channel.url()),
    )
    .await?;
    let fixture = start_fleet(fixture).await?;
    let address = files.put(&pack_release(&fixture, "release-1").await?.1)?;
    let refused = expect_exit(
        &fixture,
        &[],
        0,
        &format!("push {address}?private_token=made-up-token2"),
        (5, "401"),
    )
    .await?;
    let pushed = expect_exit(
        &fixture,
        &[],
        0,
        &format!("push {address}?private_token=made-up-token --wait"),
        (0, "warning: the address has a token"),
    )
    .await?;
    ensure!(audit_lines(&fixture, 0, "Fetch")?[0]["source"] == format!("{address}?redacted"));
    // A rollback to a release id needs the release's full URL, including the token, at whichever
    // agent is called.
    let first = fixture.history_at(0).await?.remove(0).target.unwrap_or_default();
    fixture.serve(&Recipe::good("release-2")).await?;
    for at in 0..2 {
        run_ok(&fixture, &[at], &format!("rollback --to {} --wait", first.id)).await?;
    }
    let all = refused + &pushed + &all_output(&fixture).await?;
    ensure!(!all.contains("made-up-token") && all.contains("?redacted"), "{all}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn store_headers_apply_to_archives_and_channels() -> Result<()> {
    let files = FileServer::start().await?;
    files.require_token("made-up-token");
    let fixture = TestFleet::with_service_config(
        1,
        &format!("channel = {{ url = '{}/releases/stable', poll = '100ms' }}\n", files.url()),
    )
    .await?;
    let headers = fixture.dir().join("headers");
    let pointer = fixture.dir().join("stable");
    fs::write(&headers, "Private-Token: made-up-token\n")?;
    fs::write(&pointer, files.put(&pack_release(&fixture, "release-1").await?.1)?)?;
    files.put(&pointer)?;
    let daemon = tests::AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config);
    daemon.replace(
        "[store]",
        &format!("[store]\nheaders = [{{ url = '{}/', file = {headers:?} }}]", files.url()),
    )?;
    let fixture = start_fleet(fixture).await?;
    poll_until("the release runs", async || fixture.served_releases().await.ok()).await?;
    ensure!(!all_output(&fixture).await?.contains("made-up-token"));
    Ok(())
}
