//! How the web page of `deployinator ui` shows gates, alarms and a freeze.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use demo::releases::Recipe;
use tests::{TestFleet, WebServer, run_ok};

use super::{MARKUP, open, run_pasted};
use crate::browser::Browser;

const GATES: &str = "gate = [
    { name = 'holidays', closed = ['2020-01-01..TOMORROW'], zone = 'Europe/Berlin' },
    { name = 'review', at = 'wave', approvals = 1, self_approval = true },
    { name = 'sign-off', at = 'done', approvals = 2 },
]";

/// Runs the first command that a section offers.
async fn run_suggested_command(
    fixture: &TestFleet,
    browser: &Browser,
    section: &str,
    options: &str,
) -> Result<()> {
    let command = browser.eval(&format!("$('{section} .command code').textContent")).await?;
    run_pasted(
        fixture,
        &format!(
            "{} {options}",
            command.as_str().context("missing command")?.replace("WHY", "urgent")
        ),
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn page_commands_pass_gates_until_an_alarm_fires() -> Result<()> {
    let alarm = WebServer::start().await?;
    let url = alarm.url();
    alarm.set_body("ok");
    let mut fixture =
        TestFleet::headless(3, &format!("[alarms]\nallow = ['{url}']\npoll = '200ms'\n"))?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("first")).await?;
    let tomorrow =
        humantime::format_rfc3339(SystemTime::now() + Duration::from_hours(24)).to_string();
    let gates = GATES.replace("TOMORROW", tomorrow.split_once('T').context("missing date")?.0);
    fixture
        .set_policy(&format!(
            "{gates}\n[[alarm]]\nname = 'errors'\nurl = '{url}'\nlasting = '1s'\nthen = 'rollback'"
        ))
        .await?;
    let (page, browser) = open(&fixture, "").await?;

    let reason = format!("incident 4711 {MARKUP} `deployinator stop web`");
    assert!(fixture.fleet.cli().args(["freeze", "--reason", &reason]).output()?.status.success());
    browser.wait_for_text("#freeze", &reason).await?;
    browser.wait_until("!$('main img') && $$('#freeze .command').length == 1").await?;
    browser.assert_renders("frozen").await?;
    browser.visit(&format!("{}services/web", page.url)).await?;
    run_ok(&fixture, &[0], &format!("push {} web", fixture.release(&Recipe::good("second"))?))
        .await?;
    browser.wait_for_text("#attention-web", "frozen by").await?;
    run_suggested_command(&fixture, &browser, "#freeze", "").await?;

    browser.wait_for_text("h1", "web is waiting for its time window").await?;
    browser.wait_for_text("[data-gate=holidays]", "00:00 Europe/Berlin").await?;
    browser.assert_renders("window").await?;
    run_suggested_command(&fixture, &browser, "#waits", "--yes").await?;
    browser.wait_for_text("#attention-web", "review has 0 of 1").await?;
    browser.wait_for_text("[data-gate=holidays]", "Overridden").await?;
    browser.wait_for_text("[data-gate=errors]", "Quiet").await?;
    browser.wait_for_text(".step.warn", "Other hosts").await?;
    browser
        .wait_until("$('#phases .lane svg.bar:last-of-type').classList.contains('waiting')")
        .await?;
    browser.wait_until("!/fence|wave 0|availability/.test($('main').textContent)").await?;
    browser.assert_renders("approval").await?;
    run_suggested_command(&fixture, &browser, "#attention-web", "").await?;
    browser.wait_for_text(".step.warn", "Finish").await?;

    alarm.set_failing(true);
    browser.wait_for_text("#rollout", "Rolled back").await?;
    browser.wait_for_text("[data-gate=errors]", "Fired").await?;
    browser.wait_for_text("#gates", "Approved").await?;
    browser.assert_renders("alarm").await
}
