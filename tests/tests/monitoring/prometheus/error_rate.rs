//! Alarms on real traffic, with the files and commands of the guide. Only addresses and times differ.

use std::{fs, process::Stdio};

use anyhow::{Context, Result, bail, ensure};
use demo::{load::Load, releases::Recipe};
use rustix::process::Signal;
use tests::{PATIENCE, Stage, code_block, code_blocks, done, ends_with, says, within};
use tokio::{process::Command, time::timeout};

use super::server::Prometheus;

const GATES: &str = include_str!("../../../../docs/examples/gates-and-alarms.md");
const ALARMS: &str = include_str!("../../../../docs/reference/alarms.md");

/// Forwarded calls need the real clock, so the window is always open. The cluster tests use it unchanged.
fn adapt(stage: &Stage, example: &str) -> String {
    example
        .replace("prometheus:9090", &Prometheus::address(stage).to_string())
        .replace("[alarms]", "[alarms]\npoll = '200ms'")
        .replace("open = [", "open = ['Mon-Sun', ")
        .replace("closed = [", "# closed = [")
        .replace("[1m]", "[5s]")
        .replace("\"1m\"", "\"4s\"")
}

/// Three hosts under load, after the guide's first step.
async fn serving() -> Result<(Stage, Prometheus, Load)> {
    let (stage, _) = Stage::serving(3).await?;
    let tables = adapt(&stage, code_block(GATES, "Set up")?);
    for (number, agent) in stage.fleet.agents.iter().enumerate() {
        fs::write(&agent.config, fs::read_to_string(&agent.config)? + &tables)?;
        stage.fleet.signal(number, Signal::HUP)?;
        let ann = stage.person("ann")?;
        within("it has reloaded", async || {
            ends_with(&stage, &ann, number, "whoami", (0, "operator")).await.ok()
        })
        .await?;
    }
    let load = stage.load()?;
    let prometheus = Prometheus::of_service(&stage).await?;
    prometheus.wait_for("count(rate(http_requests_total[5s]) > 0) == 3").await?;
    Ok((stage, prometheus, load))
}

/// Runs commands as this person, in the folder of the releases, and checks the exit code.
async fn shell(stage: &Stage, person: &str, script: &str, code: i32) -> Result<String> {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-ec", &format!("exec 2>&1\n{script}")]).current_dir(stage.dir().join("pushed"));
    shell.env_clear().env("PATH", stage.agent_program().parent().context("a folder")?);
    shell.env("DEPLOYINATOR_AGENTS", stage.fleet.addresses().join(","));
    shell.env("HOME", stage.dir()).env("USER", person).envs(stage.person(person)?);
    let output = timeout(2 * PATIENCE, shell.stdin(Stdio::null()).kill_on_drop(true).output()).await;
    let output = output.with_context(|| script.to_owned())??;
    let text = String::from_utf8(output.stdout)?;
    println!("{person}$ {script}\n{text}");
    ensure!(output.status.code() == Some(code), "{script}: {} instead of {code}", output.status);
    Ok(text)
}

/// Pushes a release that fails every request but passes its health check.
async fn bad_release_is_rolled_back_after_its_canary(stage: &Stage) -> Result<()> {
    let before = stage.answers().await?;
    let load = stage.load()?;
    stage.release(&Recipe { first: "export DEMO_BAD=requests".into(), ..Recipe::good("bad") })?;
    let output = shell(stage, "ci", "deployinator push ./bad web --wait", 1).await?;
    assert!(output.contains("rolled back") && output.contains("alarm errors fired"), "{output}");
    assert_eq!(stage.answers().await?, before);
    assert!(load.stop().await.reasons.keys().any(|reason| reason.contains("500")));

    let push = stage.history_at(0).await?.iter().find_map(|it| it.rollback_of).context("a rollback")?;
    let events = stage.events_at(0).await?;
    assert_eq!(events.iter().filter(|it| it.rollout == Some(push) && it.kind == "granted").count(), 1);
    assert!(events.iter().all(|it| it.kind != "quarantined" && it.kind != "host_failed"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_guides_policy_passes_an_approved_release_and_rolls_back_one_that_fails_requests() -> Result<()> {
    let (stage, _prometheus, load) = serving().await?;
    let [_, policy, set, push, approve] =
        [code_blocks(GATES, "Set up"), code_blocks(GATES, "Release")].concat()[..]
    else {
        bail!("the guide has other steps");
    };
    stage.release(&Recipe::good("release"))?;
    shell(&stage, "ann", "deployinator policy show web > policy.toml", 0).await?;
    let file = stage.dir().join("pushed/policy.toml");
    fs::write(&file, fs::read_to_string(&file)? + &adapt(&stage, policy))?;
    let preview = shell(&stage, "ann", set, 3).await?;
    assert!(["office-hours", "review", "errors"].iter().all(|name| preview.contains(name)));

    let held = shell(&stage, "ci", push, 3).await?;
    let approve = approve.replace("r57", &format!("r{}", stage.history_at(0).await?[0].id));
    assert!(held.contains(approve.lines().next().context("a command")?));
    shell(&stage, "bob", &approve, 0).await?;
    assert_eq!(load.snapshot().failed, 0);

    bad_release_is_rolled_back_after_its_canary(&stage).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_alarm_on_changed_hosts_stops_a_bad_canary_and_holds_a_good_one_without_traffic() -> Result<()> {
    let (stage, prometheus, load) = serving().await?;
    stage.set_policy(&(adapt(&stage, code_block(ALARMS, "Prometheus")?) + "lasting = '4s'")).await?;
    bad_release_is_rolled_back_after_its_canary(&stage).await?;

    load.stop().await;
    prometheus.wait_for("sum(rate(http_requests_total[5s])) == 0").await?;
    stage.release(&Recipe::good("release"))?;
    shell(&stage, "ci", code_block(GATES, "Release")?, 3).await?;
    says(&stage, "status", "alarm errors is unknown").await?;
    let _load = stage.load()?;
    done(&stage, &[0], "watch web").await.map(drop)
}
