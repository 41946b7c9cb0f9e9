//! `push --dry-run` on a real fleet: every agent predicts the rollout correctly, and nothing
//! changes.

use std::{fs, process::Output};

use anyhow::{Context, Result};
use api::v1;
use demo::releases::{Defect, Recipe};
use serde_json::Value;
use tests::{TestFleet, WAIT_TIMEOUT, hold, policy, poll_until, web};
use tokio::time::timeout;

#[derive(Debug)]
struct CliResult {
    code: i32,
    out: String,
    err: String,
}

async fn dry_run(
    fixture: &TestFleet,
    agent: &str,
    source: &str,
    extra_arguments: &[&str],
) -> Result<CliResult> {
    let mut command = tokio::process::Command::from(fixture.fleet.cli());
    command
        .args(["push", source, "--service", "web", "--dry-run", "--agent", agent])
        .args(extra_arguments);
    let output = timeout(WAIT_TIMEOUT, command.kill_on_drop(true).output()).await;
    let Output { status, stdout, stderr } =
        output.context("waited until deployinator exited")??;
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    let code = status.code().with_context(|| format!("deployinator exited with {status}"))?;
    Ok(CliResult { code, out: text(stdout), err: text(stderr) })
}

/// The hosts of each wave in a dry run's output.
fn waves(json: &Value) -> Vec<Vec<String>> {
    let text = |value: &Value| value["host"].as_str().unwrap_or_default().to_owned();
    let hosts_of = |wave: &Value| {
        let turns = wave["turns"].as_array().into_iter().flatten();
        turns.flat_map(|turn| turn["hosts"].as_array().into_iter().flatten().map(text)).collect()
    };
    json["waves"].as_array().into_iter().flatten().map(hosts_of).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_agent_predicts_the_actual_rollout() -> Result<()> {
    let (fixture, _) = TestFleet::serving(4).await?;
    let file = fixture.dir().join("policy.toml");
    fs::write(&file, "soak = \"200ms\"\nwave = 2\n\n[deadlines]\nhealthy = \"10s\"\n")?;
    let policy_path = file.display().to_string();
    let source = fixture.release(&Recipe::good("release-2"))?;
    let before = fixture.fleet.status_of(0).await?;
    let mut predictions = Vec::new();
    for agent in &fixture.fleet.agents {
        let extra_arguments = ["--output", "json", "--policy", &policy_path];
        let result =
            dry_run(&fixture, &agent.address.to_string(), &source, &extra_arguments).await?;
        assert_eq!(result.code, 0, "{result:#?}");
        let json: Value =
            serde_json::from_str(&result.out).with_context(|| format!("{result:#?}"))?;
        assert_eq!(
            (&json["start"], &json["end"], &json["outcome"]),
            (&"now".into(), &"over".into(), &"completed".into())
        );
        assert_eq!(json["migration"]["is"], "runs", "{json:#}");
        predictions.push(waves(&json));
    }
    assert!(
        predictions.iter().all(|waves| *waves == predictions[0]),
        "agents differ: {predictions:?}"
    );
    assert_eq!(
        predictions[0].iter().map(Vec::len).collect::<Vec<_>>(),
        [1, 2, 1],
        "{predictions:?}"
    );
    let address = fixture.fleet.agents[3].address.to_string();
    let result = dry_run(&fixture, &address, &source, &[]).await?;
    for expected in ["would start immediately", "h1", "h4", "nothing was changed"] {
        assert!(
            result.code == 0 && result.out.contains(expected),
            "expected {expected:?} in {result:#?}"
        );
    }
    let after = fixture.fleet.status_of(0).await?;
    let service = |status: &v1::StatusResponse| {
        web(status).map(|web| (web.active.clone(), web.policy.clone()))
    };
    assert_eq!(service(&before), service(&after), "a dry run should change nothing");
    assert_eq!(fixture.history_at(0).await?.len(), 1);
    assert_eq!(fixture.migration_count("release-2"), 0);

    let push = fixture.push(&source, v1::Policy { wave: Some(2), ..policy() }).await?;
    let ended = fixture.watch(&push).wait_for_end().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    let events = fixture.events_at(0).await?;
    let rollout_events = events.into_iter().filter(|event| event.rollout == Some(push.rollout));
    let actual_waves: Vec<Vec<String>> = rollout_events
        .filter_map(|event| match event.detail {
            Some(v1::event::Detail::WaveStarted(wave)) => Some(wave.hosts),
            _ => None,
        })
        .collect();
    assert_eq!(actual_waves, predictions[0]);
    let result = dry_run(&fixture, &address, &source, &[]).await?;
    assert!(result.code == 0 && result.out.contains("already deployed"), "{result:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn dry_run_reports_blockers_with_exit_codes() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let good = fixture.release(&Recipe::good("release-2"))?;
    let bad = fixture.release(&Recipe { bad: Some(Defect::Exit), ..Recipe::good("release-3") })?;
    let address = fixture.fleet.agents[0].address.to_string();
    let result = dry_run(&fixture, &address, "/nowhere", &[]).await?;
    assert!(result.code == 5 && result.err.contains("/nowhere"), "{result:#?}");
    let result = dry_run(&fixture, &address, &good, &["--wait"]).await?;
    assert_eq!(result.code, 64, "--wait conflicts with --dry-run: {result:#?}");
    let failed = fixture.push(&bad, policy()).await?;
    assert_eq!(fixture.watch(&failed).wait_for_end().await?.exit_code, 1);
    let result = dry_run(&fixture, &address, &bad, &[]).await?;
    assert!(result.code == 5 && result.err.contains("quarantined"), "{result:#?}");

    let leader = fixture.leader().await?;
    let killed = fixture.other_than(&[0, leader])?;
    let host = fixture.fleet.agents[killed].host.clone();
    fixture.fleet.kill(killed)?;
    let silent = |status: &v1::StatusResponse| {
        let entry = web(status).and_then(|web| web.hosts.iter().find(|entry| entry.host == host));
        entry.is_some_and(|entry| entry.availability() == v1::Availability::Unknown)
    };
    fixture.wait_at(0, "a host is unreachable", silent).await?;
    let result = dry_run(&fixture, &address, &good, &[]).await?;
    assert_eq!(result.code, 3, "{result:#?}");
    for expected in [
        &*host,
        "is unreachable",
        "max_unavailable (1) is reached",
        "hosts exclude",
        "would be blocked there",
    ] {
        assert!(result.out.contains(expected), "expected {expected:?} in {result:#?}");
    }
    let status = fixture.fleet.status_of(0).await?;
    assert!(
        hold(&status, "budget_spent").is_none(),
        "a dry run should create no hold: {status:#?}"
    );

    let other = fixture.other_than(&[0, killed])?;
    fixture.fleet.kill(other)?;
    // The last agent may remain leader for a moment.
    let result = poll_until("a dry run finds no quorum", async || {
        dry_run(&fixture, &address, &good, &[]).await.ok().filter(|result| result.code == 69)
    })
    .await?;
    assert!(
        result.code == 69 && result.err.contains(&host),
        "expected the missing host: {result:#?}"
    );
    Ok(())
}
