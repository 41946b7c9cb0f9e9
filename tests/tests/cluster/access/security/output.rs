//! Masking of secrets, tokens and control characters in commands and logs.

use std::fs;

use anyhow::{Result, ensure};
use demo::releases::Recipe;
use tests::{Files, Stage, Web, done, ends_with, packed, says, typed, within};

use super::{audited, script_release, started};

/// All that a viewer or an admin can get of the fleet, and the agent's log.
async fn everything(stage: &Stage) -> Result<String> {
    let backup = stage.dir().join("backup");
    let _ = fs::remove_file(&backup);
    done(stage, &[0], &format!("cluster backup --to {}", backup.display())).await?;
    let mut all = fs::read_to_string(backup)? + &fs::read_to_string(&stage.fleet.agents[0].log)?;
    for command in ["status", "history", "events", "logs"] {
        for output in ["text", "json"] {
            all += &typed(stage, &[0], &format!("{command} --output {output}")).await?.1;
        }
    }
    Ok(all)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_failed_program_shows_no_secret_and_no_text_acts_on_the_terminal() -> Result<()> {
    let stage = Stage::headless(1, "")?;
    let file = stage.dir().join("web.env");
    fs::write(&file, "DATABASE_URL=postgres://shop:made-up-password@db/shop\n")?;
    let daemon = tests::OneDaemon::new(stage.agent_program(), &stage.fleet.agents[0].config);
    daemon.replace("[service.web]", &format!("[service.web]\nenvironment_files = [{file:?}]"))?;
    let stage = started(stage).await?;
    let script = r#"printf 'cannot reach %s \033[2J\r::error::a ##[error]b\n' "$DATABASE_URL"; exit 1"#;
    let push =
        format!("push {} --wait --reason why\x1b[2K\nforged\u{9b}", script_release(&stage, "bad", script)?);
    let said = ends_with(&stage, &[], 0, &push, (1, "cannot reach [secret]")).await?;
    fs::write(&file, "DATABASE_URL=rotated-since\n")?;
    let all = said + &everything(&stage).await?;
    ensure!(!all.contains("made-up-password"), "{all}");
    // The backup is no output.
    let shown = all.replace(&fs::read_to_string(stage.dir().join("backup"))?, "");
    for raw in ["\x1b", "\r", "\nforged", "\u{9b}", "##["] {
        ensure!(!shown.contains(raw), "{raw:?} is in {shown}");
    }
    says(&stage, "history", "engineer (as ann): why^[[2K^Jforged").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_token_in_an_address_works_and_is_shown_nowhere() -> Result<()> {
    let files = Files::start().await?;
    let channel = Web::start().await?;
    files.require("made-up-token");
    let stage =
        Stage::set_with(2, &format!("channel = {{ url = '{}?key=made-up-token' }}\n", channel.url())).await?;
    let stage = started(stage).await?;
    let address = files.put(&packed(&stage, "release-1").await?.1)?;
    let refused =
        ends_with(&stage, &[], 0, &format!("push {address}?private_token=made-up-token2"), (5, "401"))
            .await?;
    let pushed = ends_with(
        &stage,
        &[],
        0,
        &format!("push {address}?private_token=made-up-token --wait"),
        (0, "warning: the address has a token"),
    )
    .await?;
    ensure!(audited(&stage, 0, "Fetch")?[0]["source"] == format!("{address}?redacted"));
    // An agent that looks a release up by its id needs the whole address.
    let first = stage.history_at(0).await?.remove(0).target.unwrap_or_default();
    stage.serve(&Recipe::good("release-2")).await?;
    for at in 0..2 {
        done(&stage, &[at], &format!("rollback --to {} --wait", first.id)).await?;
    }
    let all = refused + &pushed + &everything(&stage).await?;
    ensure!(!all.contains("made-up-token") && all.contains("?redacted"), "{all}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_host_sends_the_header_from_its_file_for_archives_and_channels() -> Result<()> {
    let files = Files::start().await?;
    files.require("made-up-token");
    let stage = Stage::set_with(
        1,
        &format!("channel = {{ url = '{}/releases/stable', poll = '100ms' }}\n", files.url()),
    )
    .await?;
    let headers = stage.dir().join("headers");
    let pointer = stage.dir().join("stable");
    fs::write(&headers, "Private-Token: made-up-token\n")?;
    fs::write(&pointer, files.put(&packed(&stage, "release-1").await?.1)?)?;
    files.put(&pointer)?;
    let daemon = tests::OneDaemon::new(stage.agent_program(), &stage.fleet.agents[0].config);
    daemon.replace(
        "[store]",
        &format!("[store]\nheaders = [{{ url = '{}/', file = {headers:?} }}]", files.url()),
    )?;
    let stage = started(stage).await?;
    within("the release runs", async || stage.answers().await.ok()).await?;
    ensure!(!everything(&stage).await?.contains("made-up-token"));
    Ok(())
}
