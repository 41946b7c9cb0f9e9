//! Follows the advice for two services that list one persistent folder, but have two accounts.

use std::{fs, process::Command};

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use tests::{AgentCommand, TestFleet, poll_until, report_skip, run_ok, wait_for_output};

use super::data::start;

const WEB: &str = "user = '61001'\ngroup = '61001'\n";
const WORKER: &str = "user = '61002'\ngroup = '61002'\n";
/// The advice ends up in a root shell, so this name tests its quoting.
const FOLDER: &str = "my;storage";

/// Returns the output of the first push. The worker also has a folder of its own.
async fn deploy() -> Result<Option<(TestFleet, String)>> {
    if !rustix::process::geteuid().is_root() {
        report_skip("it needs root");
        return Ok(None);
    }
    let fixture =
        start(TestFleet::headless(1, &format!("[service.worker]\n{WORKER}"))?, WEB).await?;
    let root = fixture.dir().join("shop");
    fs::create_dir(&root)?;
    let manifest = format!(
        "version = 1
        service.web = {{ command = ['sleep', '1000'], persistent = ['{FOLDER}'] }}
        service.worker = {{ command = ['sleep', '1000'], persistent = ['{FOLDER}', 'own'] }}"
    );
    fs::write(root.join("deployinator.toml"), manifest)?;
    let output = run_ok(&fixture, &[0], &format!("push {} --wait", root.display())).await?;
    Ok(Some((fixture, output)))
}

async fn touch(fixture: &TestFleet, service: &str, file: &str) -> Result<()> {
    run_ok(fixture, &[0], &format!("run {service} -- touch {file}")).await.map(drop)
}

async fn give_worker_the_account_of_web(fixture: &TestFleet) -> Result<()> {
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config)
        .replace(WORKER, WEB)?;
    fixture.fleet.signal(0, Signal::HUP)?;
    let log = &fixture.fleet.agents[0].log;
    poll_until("the agent has reloaded", async || {
        fs::read_to_string(log).ok()?.find("was reloaded")
    })
    .await
    .map(drop)
}

/// Carries out the steps in a line of `output`.
async fn follow(fixture: &TestFleet, output: &str) -> Result<()> {
    let mut lines = output.lines();
    let advice =
        lines.find(|line| line.contains("share the files of")).context(output.to_owned())?;
    for (index, part) in advice.split('`').enumerate() {
        if let Some(arguments) = part.strip_prefix("deployinator ") {
            run_ok(fixture, &[0], arguments).await?;
        } else if index % 2 == 1 {
            ensure!(Command::new("sh").args(["-c", part]).status()?.success(), "{part}");
        } else if part.contains("set user = \"61001\" for worker") {
            give_worker_the_account_of_web(fixture).await?;
        }
    }
    Ok(())
}

/// Checks that each service sees the file `kept` and the other's new files.
async fn assert_shared(fixture: &TestFleet) -> Result<()> {
    touch(fixture, "worker", "own/file").await?;
    for (writer, reader) in [("web", "worker"), ("worker", "web")] {
        touch(fixture, writer, &format!("{FOLDER}/{writer}")).await?;
        let command = format!("run {reader} -- cat {FOLDER}/{writer} {FOLDER}/kept");
        run_ok(fixture, &[0], &command).await?;
    }
    let is_quiet = async || {
        let status = run_ok(fixture, &[0], "status").await.ok()?;
        (!status.contains("share the files")).then_some(())
    };
    poll_until("the notice is gone", is_quiet).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn advice_of_the_push_ends_with_one_folder() -> Result<()> {
    let Some((fixture, push)) = deploy().await? else { return Ok(()) };
    touch(&fixture, "web", &format!("{FOLDER}/kept")).await?;
    touch(&fixture, "worker", &format!("{FOLDER}/other")).await?;

    follow(&fixture, &push).await?;
    assert_shared(&fixture).await?;
    let aside = fixture.fleet.agents[0].state.join(format!("data/worker/{FOLDER}.old"));
    assert!(aside.join("other").exists());
    wait_for_output(&fixture, "status", &format!("{FOLDER}.old")).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn advice_of_status_keeps_the_only_folder_with_files() -> Result<()> {
    let Some((fixture, _)) = deploy().await? else { return Ok(()) };
    touch(&fixture, "worker", &format!("{FOLDER}/kept")).await?;

    wait_for_output(&fixture, "status", "share the files of worker").await?;
    follow(&fixture, &run_ok(&fixture, &[0], "status").await?).await?;
    assert_shared(&fixture).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn advice_of_a_blocked_restart_ends_with_one_folder() -> Result<()> {
    let Some((fixture, _)) = deploy().await? else { return Ok(()) };
    touch(&fixture, "web", &format!("{FOLDER}/kept")).await?;
    give_worker_the_account_of_web(&fixture).await?;
    run_ok(&fixture, &[0], "restart worker").await?;

    let events = async || {
        let events = run_ok(&fixture, &[0], "events --service worker").await.ok()?;
        Some(events.split_once("belongs to another account")?.1.to_owned())
    };
    follow(&fixture, &poll_until("the restart is abandoned", events).await?).await?;
    assert_shared(&fixture).await
}
