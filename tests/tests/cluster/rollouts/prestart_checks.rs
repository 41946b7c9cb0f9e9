//! A host that cannot start a release keeps its service running, reports the cause, and resumes
//! once it is fixed.

use std::{fs, net::TcpListener};

use anyhow::Result;
use api::v1;
use demo::{fleet::SERVICE_PORT, releases::Recipe};
use tests::{TestFleet, WAIT_TIMEOUT, hold, policy, run_cli};

/// Waits for a staging hold whose text contains `expected`.
async fn wait_until_held(fixture: &mut TestFleet, expected: &str) -> Result<()> {
    let has_hold = |status: &v1::StatusResponse| {
        hold(status, "staging").is_some_and(|hold| hold.text.contains(expected))
    };
    fixture.fleet.wait_for("a hold names the cause", WAIT_TIMEOUT, has_hold).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_environment_file_holds_the_push() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("web.env");
    fs::write(&file, "A=1\n")?;
    let mut fixture =
        TestFleet::with_service_config(2, &format!("environment_files = [{file:?}]\n")).await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    let before = fixture.pids().await?;

    fs::remove_file(&file)?;
    let expected = format!("read environment file {}", file.display());
    let source = fixture.release(&Recipe::good("release-2"))?;
    let (code, output) =
        run_cli(&fixture, &[0], &format!("push {source} --service web --dry-run")).await?;
    assert!(
        code == 3 && output.contains(&expected) && output.contains("would be blocked there"),
        "{code}: {output}"
    );
    let push = fixture.push(&source, policy()).await?;
    wait_until_held(&mut fixture, &expected).await?;
    assert_eq!(fixture.pids().await?, before, "the service should keep running");

    fs::write(&file, "A=1\n")?;
    let ended = fixture.watch(&push).wait_for_end().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn missing_interpreter_holds_until_superseded() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(1).await?;
    let before = fixture.pids().await?;
    let crlf_release = fixture.release(&Recipe { migrates: false, ..Recipe::good("release-2") })?;
    let serve = format!("{crlf_release}/bin/serve");
    fs::write(&serve, fs::read_to_string(&serve)?.replace('\n', "\r\n"))?;
    fixture.push(&crlf_release, policy()).await?;
    wait_until_held(&mut fixture, "CR LF").await?;
    assert_eq!(fixture.pids().await?, before, "the service should keep running");
    fixture.serve(&Recipe::good("release-3")).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn busy_port_holds_the_push_and_reports_its_owner() -> Result<()> {
    let mut fixture = TestFleet::formed(1).await?;
    let port_holder = TcpListener::bind((fixture.fleet.agents[0].address.ip(), SERVICE_PORT))?;
    let push = fixture.push(&fixture.release(&Recipe::good("release-1"))?, policy()).await?;
    wait_until_held(&mut fixture, &format!("(pid {})", std::process::id())).await?;
    drop(port_holder);
    let ended = fixture.watch(&push).wait_for_end().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    Ok(())
}
