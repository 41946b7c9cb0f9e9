//! A host that knows that it could start nothing keeps what runs, says why, and goes on by itself once that is put right.

use std::{fs, net::TcpListener};

use anyhow::Result;
use api::v1;
use demo::{fleet::SERVICE_PORT, releases::Recipe};
use tests::{PATIENCE, Stage, hold, policy, typed};

/// Waits until the push is held with these words.
async fn is_held(stage: &mut Stage, words: &str) -> Result<()> {
    let says =
        |status: &v1::StatusResponse| hold(status, "staging").is_some_and(|hold| hold.text.contains(words));
    stage.fleet.wait_for("a hold says what is in the way", PATIENCE, says).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_environment_file_that_is_gone_holds_a_push_and_costs_no_service() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("web.env");
    fs::write(&file, "A=1\n")?;
    let mut stage = Stage::set_with(2, &format!("environment_files = [{file:?}]\n")).await?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    stage.serve(&Recipe::good("release-1")).await?;
    let before = stage.pids().await?;

    fs::remove_file(&file)?;
    let words = format!("read environment file {}", file.display());
    let source = stage.release(&Recipe::good("release-2"))?;
    let (code, said) = typed(&stage, &[0], &format!("push {source} --service web --dry-run")).await?;
    assert!(code == 3 && said.contains(&words) && said.contains("would be blocked there"), "{code}: {said}");
    let push = stage.push(&source, policy()).await?;
    is_held(&mut stage, &words).await?;
    assert_eq!(stage.pids().await?, before, "what runs runs on");

    fs::write(&file, "A=1\n")?;
    let ended = stage.watch(&push).ended().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_release_without_its_interpreter_is_held_and_a_better_one_takes_its_place() -> Result<()> {
    let (mut stage, _) = Stage::serving(1).await?;
    let before = stage.pids().await?;
    let windows = stage.release(&Recipe { migrates: false, ..Recipe::good("release-2") })?;
    let serve = format!("{windows}/bin/serve");
    fs::write(&serve, fs::read_to_string(&serve)?.replace('\n', "\r\n"))?;
    stage.push(&windows, policy()).await?;
    is_held(&mut stage, "CR LF").await?;
    assert_eq!(stage.pids().await?, before, "what runs runs on");
    stage.serve(&Recipe::good("release-3")).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_push_waits_until_the_port_is_free_and_names_who_has_it() -> Result<()> {
    let mut stage = Stage::formed(1).await?;
    let stranger = TcpListener::bind((stage.fleet.agents[0].address.ip(), SERVICE_PORT))?;
    let push = stage.push(&stage.release(&Recipe::good("release-1"))?, policy()).await?;
    is_held(&mut stage, &format!("(pid {})", std::process::id())).await?;
    drop(stranger);
    let ended = stage.watch(&push).ended().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    Ok(())
}
