//! `deployinator ui` in a browser, in front of real fleets.

mod applications;
mod gates;
mod scripted;

use std::{fs, os::unix::fs::PermissionsExt as _};

use anyhow::{Context as _, Result};
use api::v1::{OnFailure, Policy};
use demo::{
    page::Page,
    releases::{Defect, Recipe},
};
use rustix::process::{Pid, Signal, kill_process};
use tests::{AgentCommand, TestFleet, policy, poll_until};

use crate::browser::{Browser, ENTER, TAB};

const MARKUP: &str = "</pre><img src=x onerror=alert(1)>";

async fn open(fixture: &TestFleet, path: &str) -> Result<(Page, Browser)> {
    let page = Page::start(fixture.fleet.cli(), &["--no-open"]).await?;
    let browser = Browser::open(&format!("{}{path}", page.url)).await?;
    Ok((page, browser))
}

fn failing_recipe(output: &str) -> Recipe {
    Recipe { bad: Some(Defect::Exit), prelude: format!("echo '{output}'"), ..Recipe::good("bad") }
}

/// Runs a command in a shell without the variables that point the CLI at the fleet.
async fn run_pasted(fixture: &TestFleet, command: &str) -> Result<()> {
    let mut shell = tokio::process::Command::new("/bin/sh");
    shell.env_clear().env("PATH", fixture.agent_program().parent().context("missing folder")?);
    let output = shell.args(["-c", command]).output().await?;
    assert!(output.status.success(), "{command}: {output:?}");
    Ok(())
}

fn signal_ui_server(page: &Page, signal: Signal) -> Result<()> {
    let pid = page
        .process
        .id()
        .and_then(|id| Pid::from_raw(id.cast_signed()))
        .context("invalid process id")?;
    Ok(kill_process(pid, signal)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn page_supports_keyboard_and_shows_rollout_progress() -> Result<()> {
    let (fixture, _) = TestFleet::serving(5).await?;
    let (_page, browser) = open(&fixture, "").await?;
    browser.wait_for_text("h1", "All services are healthy").await?;
    browser.assert_renders("overview").await?;
    browser.press(&[TAB, TAB, ENTER]).await?;
    browser.wait_for_text("h1", "web is healthy").await?;

    let release = fixture.release(&Recipe {
        start_ms: 1_500,
        migrate_ms: 1_500,
        ..Recipe::good("second")
    })?;
    let file = fixture.dir().join("policy.toml");
    fs::write(&file, "max_unavailable = 2\nsoak = '3s'")?;
    tests::run_ok(
        &fixture,
        &[0],
        &format!("push {release} web --by engineer --policy {}", file.display()),
    )
    .await?;
    browser.wait_for_text("h1", "web is being updated").await?;
    browser.wait_for_text("#waits", "Ends by itself").await?;
    browser.wait_until("3 < $$('.bar.probing').length").await?;
    browser.assert_renders("rolling").await?;
    browser.wait_for_text("#history tbody tr:first-child", "Completed").await?;
    browser
        .wait_until("$$('.bar.soaking').length == 5 && $$('.bar.migrating').length == 1")
        .await?;
    browser.assert_renders("completed").await
}

#[tokio::test(flavor = "multi_thread")]
async fn first_push_shows_reason_backup_and_step_colours() -> Result<()> {
    let mut fixture = TestFleet::headless(1, "")?;
    let service = "[service.web]\nbefore_migrate = ['/bin/sh', '-c', 'sleep 1; echo backup-1']";
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config)
        .replace("[service.web]", service)?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let (_page, browser) = open(&fixture, "services/web").await?;
    browser.wait_for_text("h1", "web is not deployed yet").await?;
    browser.assert_renders("not-deployed").await?;

    let release = fixture.release(&Recipe { migrate_ms: 1_000, ..Recipe::good("first") })?;
    fs::write(format!("{release}/deployinator.toml"), "[schema]\ngeneration = 2\ntolerates = 1\n")?;
    let reason = "Add the orders table, for the new checkout";
    let pushed =
        fixture.fleet.cli().args(["push", &release, "web", "--reason", reason]).output()?;
    assert!(pushed.status.success(), "{pushed:?}");
    browser.wait_for_text("#history", "Completed").await?;
    browser.wait_for_text("#history .wide", reason).await?;
    browser.wait_for_text("#facts", "backup-1").await?;
    let colours = "['staging', 'backup', 'migrating', 'preparing'].map(it => getComputedStyle($(`.bar.${it} rect`)).fill)";
    browser.wait_until(&format!("new Set({colours}).size == 4")).await?;
    browser.assert_renders("schema").await
}

#[tokio::test(flavor = "multi_thread")]
async fn halted_rollout_is_ended_by_the_copied_command() -> Result<()> {
    let (fixture, _) = TestFleet::serving(3).await?;
    let (_page, browser) = open(&fixture, "services/web").await?;
    let release = fixture.release(&failing_recipe("error: DATABASE_URL is not set"))?;
    fixture.push(&release, Policy { on_failure: OnFailure::Pause.into(), ..policy() }).await?;
    browser.wait_for_text("h1", "web needs action").await?;
    browser.wait_for_text("#failures pre", "DATABASE_URL").await?;
    browser.wait_for_text("#hosts", "Update failed").await?;
    browser.assert_renders("halted").await?;

    browser.press(&[TAB, TAB, ENTER]).await?;
    browser.wait_for_text("#toast", "Copied").await?;
    let command = browser.clipboard().await?;
    assert!(command.starts_with("deployinator abort "), "{command}");
    run_pasted(&fixture, &command).await?;
    browser.wait_for_text("h1", "web is healthy").await
}

#[tokio::test(flavor = "multi_thread")]
async fn rolled_back_rollout_shows_its_output_as_text() -> Result<()> {
    let (fixture, _) = TestFleet::serving(3).await?;
    let (page, browser) = open(&fixture, "services/web").await?;
    let push = fixture.push(&fixture.release(&failing_recipe(MARKUP))?, policy()).await?;
    browser.wait_for_text("#rollout", "Rolled back").await?;
    browser.wait_for_text("#facts", "Quarantined").await?;
    browser.visit(&format!("{}services/web/r{}", page.url, push.rollout)).await?;
    browser.wait_for_text("#failures pre", MARKUP).await?;
    browser.wait_until("!$('main img') && $$('line.failure').length == 1").await?;
    browser.assert_renders("rolled-back").await
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_majority_and_disconnection_are_shown() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let (page, browser) = open(&fixture, "").await?;
    fixture.fleet.kill(0)?;
    browser.wait_for_text("#attention-web", "h1").await?;
    fixture.fleet.kill(1)?;
    browser.wait_for_text("#outage", "The fleet has no majority").await?;
    browser.wait_for_text("#outage .command", "--lost h1 h2").await?;
    browser.wait_until("document.title.startsWith('Unknown')").await?;
    browser.assert_renders("no-majority").await?;
    let preview = browser.eval("$('#outage code').textContent").await?;
    run_pasted(&fixture, preview.as_str().context("missing command")?).await?;
    fixture.fleet.start(0)?;
    fixture.fleet.start(1)?;
    browser.wait_for_text("h1", "healthy").await?;

    signal_ui_server(&page, Signal::STOP)?;
    browser.wait_for_text("#disconnected", "out of date").await?;
    browser.assert_renders("disconnected").await?;
    signal_ui_server(&page, Signal::CONT)?;
    browser.wait_until("$('#disconnected').hidden").await
}

#[tokio::test(flavor = "multi_thread")]
async fn deployer_of_another_service_can_view_a_crash_loop() -> Result<()> {
    let mut fixture =
        TestFleet::headless(3, "[people.bob]\nrole = 'deployer'\nservices = ['api']\n")?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let broken = fixture.dir().join("broken");
    let bob = fixture.dir().join("bob");
    let prelude = format!("if [ -e '{}' ]; then echo 'disk is full'; exit 3; fi", broken.display());
    fixture.serve(&Recipe { prelude, ..Recipe::good("first") }).await?;
    demo::trust::person("bob", &bob)?;
    let page =
        Page::start(fixture.fleet.cli(), &["--no-open", "--tls", &bob.to_string_lossy()]).await?;
    let browser = Browser::open(&format!("{}services/web", page.url)).await?;
    browser.wait_for_text("footer", "bob, deployer of api").await?;

    fs::write(broken, "")?;
    for pid in fixture.pids().await?.into_values() {
        kill_process(
            Pid::from_raw(pid.cast_signed()).context("invalid process id")?,
            Signal::KILL,
        )?;
    }
    browser.wait_for_text("h1", "web is down").await?;
    browser.wait_for_text("#attention-web", "You can only view web").await?;
    browser.wait_for_text("#attention-web", "web is failing on h1, h2, h3.").await?;
    browser.wait_for_text("#crashes", "h1 left service").await?;
    browser.wait_for_text("#activity", "out of service: ").await?;
    browser.assert_renders("down").await
}

#[tokio::test(flavor = "multi_thread")]
async fn browser_gets_a_private_file_instead_of_the_token() -> Result<()> {
    let fixture = TestFleet::formed(1).await?;
    let opener = fixture.dir().join("opener");
    fs::write(&opener, "#!/bin/sh\nprintf %s \"$*\" > \"$0.arguments\"\n")?;
    fs::set_permissions(&opener, fs::Permissions::from_mode(0o755))?;
    let mut cli = fixture.fleet.cli();
    cli.env("BROWSER", &opener).env("TMPDIR", fixture.dir());
    let mut page = Page::start(cli, &[]).await?;
    let arguments = async || {
        fs::read_to_string(opener.with_extension("arguments")).ok().filter(|it| !it.is_empty())
    };
    let file = poll_until("the browser is started", arguments).await?;
    assert_eq!(fs::metadata(&file)?.permissions().mode() & 0o777, 0o600);
    let browser = Browser::open(&format!("file://{file}")).await?;
    browser.wait_for_text("#services", "web").await?;

    let port = page.url.parse::<hyper::Uri>()?.port_u16().context("missing port")?;
    tests::expect_exit(
        &fixture,
        &[],
        0,
        &format!("ui --port {port}"),
        (64, "choose another --port"),
    )
    .await?;
    // Simulate another program on the same port: the page's script sees a different instance id.
    browser.eval("$('html').dataset.instance = 'other'").await?;
    browser.wait_for_text("#disconnected", "out of date").await?;

    signal_ui_server(&page, Signal::INT)?;
    assert!(page.process.wait().await?.success() && !fs::exists(file)?);
    Ok(())
}
