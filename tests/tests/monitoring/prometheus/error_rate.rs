//! Alarms on real traffic, with the files and commands of the guide. Only addresses and times
//! differ.

use std::{fs, process::Stdio};

use anyhow::{Context, Result, bail, ensure};
use demo::{load::Load, releases::Recipe};
use rustix::process::Signal;
use tests::{
    TestFleet, WAIT_TIMEOUT, code_block, code_blocks, expect_exit, poll_until, run_ok,
    wait_for_output,
};
use tokio::{process::Command, time::timeout};

use super::server::Prometheus;

const GATES: &str = include_str!("../../../../docs/examples/gates-and-alarms.md");
const ALARMS: &str = include_str!("../../../../docs/guide/gates.md");

/// Rewrites an example's addresses and durations, and keeps its time window always open, because
/// forwarded calls need the real clock. The cluster tests cover the unchanged window.
fn adapt(fixture: &TestFleet, example: &str) -> String {
    example
        .replace("prometheus:9090", &Prometheus::address(fixture).to_string())
        .replace("[alarms]", "[alarms]\npoll = '200ms'")
        .replace("open = [", "open = ['Mon-Sun', ")
        .replace("closed = [", "# closed = [")
        .replace("[1m]", "[5s]")
        .replace("\"1m\"", "\"4s\"")
}

/// Three hosts under load, after the guide's first step.
async fn start_fleet() -> Result<(TestFleet, Prometheus, Load)> {
    let (fixture, _) = TestFleet::serving(3).await?;
    let tables = adapt(&fixture, code_block(GATES, "Set up")?);
    for (number, agent) in fixture.fleet.agents.iter().enumerate() {
        fs::write(&agent.config, fs::read_to_string(&agent.config)? + &tables)?;
        fixture.fleet.signal(number, Signal::HUP)?;
        let ann = fixture.person("ann")?;
        poll_until("the agent has reloaded", async || {
            expect_exit(&fixture, &ann, number, "whoami", (0, "operator")).await.ok()
        })
        .await?;
    }
    let load = fixture.load()?;
    let prometheus = Prometheus::start_for_service(&fixture).await?;
    prometheus.wait_for("count(rate(http_requests_total[5s]) > 0) == 3").await?;
    Ok((fixture, prometheus, load))
}

/// Runs commands as this person, in the folder of the releases, and checks the exit code.
async fn shell(fixture: &TestFleet, person: &str, script: &str, code: i32) -> Result<String> {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-ec", &format!("exec 2>&1\n{script}")]).current_dir(fixture.dir().join("pushed"));
    shell.env_clear().env("PATH", fixture.agent_program().parent().context("missing folder")?);
    shell.env("DEPLOYINATOR_AGENTS", fixture.fleet.addresses().join(","));
    shell.env("HOME", fixture.dir()).env("USER", person).envs(fixture.person(person)?);
    let output =
        timeout(2 * WAIT_TIMEOUT, shell.stdin(Stdio::null()).kill_on_drop(true).output()).await;
    let output = output.with_context(|| script.to_owned())??;
    let text = String::from_utf8(output.stdout)?;
    println!("{person}$ {script}\n{text}");
    ensure!(output.status.code() == Some(code), "{script}: {} instead of {code}", output.status);
    Ok(text)
}

/// Pushes a release that fails every request but passes its health check.
async fn assert_bad_canary_rolls_back(fixture: &TestFleet) -> Result<()> {
    let before = fixture.served_releases().await?;
    let load = fixture.load()?;
    fixture
        .release(&Recipe { prelude: "export DEMO_BAD=requests".into(), ..Recipe::good("bad") })?;
    let output = shell(fixture, "ci", "deployinator push ./bad web --wait", 1).await?;
    assert!(output.contains("rolled back") && output.contains("alarm errors fired"), "{output}");
    assert_eq!(fixture.served_releases().await?, before);
    assert!(load.stop().await.reasons.keys().any(|reason| reason.contains("500")));

    let push = fixture
        .history_at(0)
        .await?
        .iter()
        .find_map(|it| it.rollback_of)
        .context("missing rollback")?;
    let events = fixture.events_at(0).await?;
    assert_eq!(
        events.iter().filter(|it| it.rollout == Some(push) && it.kind == "granted").count(),
        1
    );
    assert!(events.iter().all(|it| it.kind != "quarantined" && it.kind != "host_failed"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn guide_policy_passes_good_and_reverts_bad_release() -> Result<()> {
    let (fixture, _prometheus, load) = start_fleet().await?;
    let [_, policy, set, push, approve] =
        [code_blocks(GATES, "Set up"), code_blocks(GATES, "Release")].concat()[..]
    else {
        bail!("unexpected number of code blocks in the guide");
    };
    fixture.release(&Recipe::good("release"))?;
    shell(&fixture, "ann", "deployinator policy show web > policy.toml", 0).await?;
    let file = fixture.dir().join("pushed/policy.toml");
    fs::write(&file, fs::read_to_string(&file)? + &adapt(&fixture, policy))?;
    let preview = shell(&fixture, "ann", set, 3).await?;
    assert!(["office-hours", "review", "errors"].iter().all(|name| preview.contains(name)));

    let output = shell(&fixture, "ci", push, 3).await?;
    let approve = approve.replace("r57", &format!("r{}", fixture.history_at(0).await?[0].id));
    assert!(output.contains(approve.lines().next().context("missing command")?));
    shell(&fixture, "bob", &approve, 0).await?;
    assert_eq!(load.snapshot().failed, 0);

    assert_bad_canary_rolls_back(&fixture).await
}

#[tokio::test(flavor = "multi_thread")]
async fn canary_alarm_reverts_errors_and_waits_for_traffic() -> Result<()> {
    let (fixture, prometheus, load) = start_fleet().await?;
    fixture
        .set_policy(&(adapt(&fixture, code_block(ALARMS, "Prometheus")?) + "lasting = '4s'"))
        .await?;
    assert_bad_canary_rolls_back(&fixture).await?;

    load.stop().await;
    prometheus.wait_for("sum(rate(http_requests_total[5s])) == 0").await?;
    fixture.release(&Recipe::good("release"))?;
    shell(&fixture, "ci", code_block(GATES, "Release")?, 3).await?;
    wait_for_output(&fixture, "status", "alarm errors is unknown").await?;
    let _load = fixture.load()?;
    run_ok(&fixture, &[0], "watch web").await.map(drop)
}
