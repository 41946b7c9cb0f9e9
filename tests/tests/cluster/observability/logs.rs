//! `deployinator logs`: labels, rollouts, lost agents, unresponsive hosts and slow readers.

mod times;

use std::{
    collections::{BTreeMap, BTreeSet},
    process::{Output as ProcessOutput, Stdio},
};

use anyhow::{Context, Result, bail, ensure};
use api::v1;
use demo::releases::{Defect, Recipe};
use rustix::process::Signal;
use serde_json::Value;
use tests::{JsonOutput, TestFleet, WAIT_TIMEOUT, client, policy, poll_until};
use tokio::time::timeout;

#[derive(Debug)]
struct CliResult {
    code: Option<i32>,
    out: String,
    err: String,
}

async fn run(fixture: &TestFleet, arguments: &[&str]) -> Result<CliResult> {
    let mut command = tokio::process::Command::from(fixture.fleet.cli());
    command
        .args(["logs", "--service", "web"])
        .args(arguments)
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let ended =
        timeout(WAIT_TIMEOUT, command.output()).await.context("waited until `logs` exited")?;
    let ProcessOutput { status, stdout, stderr } = ended?;
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    Ok(CliResult { code: status.code(), out: text(stdout), err: text(stderr) })
}

/// A service that also writes "tick 1", "tick 2", and so on.
fn ticking_recipe(name: &str) -> Recipe {
    let prelude =
        "(i=0; while :; do i=$((i + 1)); echo \"tick $i\"; sleep 0.02; done) &".to_owned();
    Recipe { prelude, ..Recipe::good(name) }
}

fn is_line(item: &Value) -> bool {
    item["item"] == "line"
}

fn is_from_host(item: &Value, host: &str) -> bool {
    item["host"] == host
}

/// The number N, if the item is the line "tick N".
fn tick(item: &Value) -> Option<u64> {
    item["text"].as_str()?.strip_prefix("tick ")?.parse().ok()
}

/// Groups ticks by host and attempt. Fails on a gap or a duplicate.
fn ticks(items: &[Value]) -> Result<BTreeMap<(String, u64), Vec<u64>>> {
    let mut ticks: BTreeMap<_, Vec<u64>> = BTreeMap::new();
    for item in items.iter().filter(|item| is_line(item)) {
        let Some(tick) = tick(item) else { continue };
        let host = item["host"].as_str();
        let attempt = item["attempt"].as_u64();
        let key = (host.context("missing host")?.to_owned(), attempt.context("missing attempt")?);
        let before = ticks.entry(key.clone()).or_default();
        ensure!(
            before.last().is_none_or(|last| last + 1 == tick),
            "{key:?}: {tick} after {before:?}"
        );
        before.push(tick);
    }
    Ok(ticks)
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_of_all_hosts_are_merged_and_labelled() -> Result<()> {
    let (fixture, first) = TestFleet::serving(3).await?;
    let release = first.release.context("missing release")?.id;
    let result = run(&fixture, &["--output", "json"]).await?;
    assert_eq!((result.code, result.err.as_str()), (Some(0), ""), "{result:#?}");
    let items: Vec<Value> =
        result.out.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    assert!(items.iter().all(is_line), "{items:#?}");
    assert!(items.iter().all(|item| item["at_ms"].is_u64()), "{items:#?}");
    let migrated: Vec<&Value> = items.iter().filter(|item| item["stream"] == "migrate").collect();
    assert_eq!(migrated.len(), 1, "expected once per fleet: {items:#?}");
    assert!(
        migrated[0]["text"].as_str().context("expected a string")?.starts_with("migrated "),
        "{migrated:#?}"
    );
    for host in ["h1", "h2", "h3"] {
        let served =
            items.iter().find(|item| is_from_host(item, host) && item["stream"] == "serve");
        let served = served.with_context(|| format!("missing line of {host} in {items:#?}"))?;
        assert!(
            served["text"].as_str().context("expected a string")?.contains("listens on"),
            "{served:#?}"
        );
        assert_eq!(served["release"], release.as_str());
        assert_eq!((&served["restored"], &served["service"]), (&false.into(), &"web".into()));
    }

    let short_id = &release[..12];
    let result = run(&fixture, &[]).await?;
    for host in ["h1", "h2", "h3"] {
        let label = format!("web {host} {short_id} #");
        assert!(
            result.out.lines().any(|line| line.starts_with(&label)),
            "expected {label:?} in {result:#?}"
        );
    }
    let hosts_in =
        |out: &str| out.lines().map(|line| line[4..6].to_owned()).collect::<BTreeSet<_>>();
    let result = run(&fixture, &["--host", "h2", "--host", "h3", "--tail", "1"]).await?;
    assert_eq!(
        (hosts_in(&result.out), result.out.lines().count()),
        (["h2".into(), "h3".into()].into(), 2),
        "{result:#?}"
    );
    let result = run(&fixture, &["--migration"]).await?;
    assert!(result.out.lines().count() == 1 && result.out.contains(" migrate "), "{result:#?}");
    let result = run(&fixture, &["--release", short_id]).await?;
    assert!(result.out.contains("h1") && result.out.contains("h3"), "{result:#?}");
    let result = run(&fixture, &["--release", "dir-none"]).await?;
    assert!(
        result.code == Some(0) && result.out.is_empty() && result.err.contains("no log lines"),
        "{result:#?}"
    );
    let result = run(&fixture, &["--host", "h9"]).await?;
    assert!(result.code == Some(5) && result.err.contains("h9"), "{result:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn follow_shows_new_and_restored_releases() -> Result<()> {
    let (fixture, first) = TestFleet::serving(3).await?;
    let old = first.release.context("missing release")?.id;
    let mut logs = JsonOutput::start(&fixture, &["logs", "-f", "--service", "web"])?;
    let source = fixture.release(&Recipe::good("release-2"))?;
    let push = fixture.push(&source, policy()).await?;
    let new = push.release.clone().context("missing release")?.id;
    for host in ["h1", "h2", "h3"] {
        let serves = |item: &Value| {
            is_from_host(item, host) && item["release"] == new.as_str() && item["stream"] == "serve"
        };
        logs.wait_for(&format!("{host} served the new release"), serves).await?;
    }
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);
    let stopped = |item: &Value| {
        item["release"] == old.as_str()
            && item["text"].as_str().is_some_and(|text| text.ends_with(" stops"))
    };
    assert_eq!(logs.items.iter().filter(|item| stopped(item)).count(), 3, "{:#?}", logs.items);
    assert!(logs.items.iter().all(|item| item["restored"] == false), "{:#?}", logs.items);

    let bad = fixture.release(&Recipe { bad: Some(Defect::Exit), ..Recipe::good("release-3") })?;
    let push = fixture.push(&bad, policy()).await?;
    let bad = push.release.clone().context("missing release")?.id;
    let failed = logs.wait_for("the bad release logged its error", |item| {
        item["text"].as_str().is_some_and(|text| text.contains("was built to exit"))
    });
    let failed = failed.await?;
    assert_eq!((&failed["release"], &failed["restored"]), (&bad.as_str().into(), &false.into()));
    let restored = logs.wait_for("a release was restored", |item| item["restored"] == true).await?;
    assert_eq!((&restored["release"], &restored["host"]), (&new.as_str().into(), &failed["host"]));
    assert_eq!(
        restored["fence"], failed["fence"],
        "expected the grant that started the bad release"
    );
    assert!(failed["attempt"].as_u64() < restored["attempt"].as_u64());
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 1);
    let host = restored["host"].as_str().context("missing host")?;
    let result = run(&fixture, &["--host", host]).await?;
    assert!(result.out.lines().any(|line| line.contains(" restored │ ")), "{result:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn follow_fails_over_without_duplicate_lines() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving_recipe(3, &ticking_recipe("release-1")).await?;
    let mut logs = JsonOutput::start(&fixture, &["logs", "-f", "--service", "web"])?;
    for host in ["h1", "h2", "h3"] {
        logs.wait_for(&format!("{host} ticked"), |item| {
            is_from_host(item, host) && tick(item).is_some()
        })
        .await?;
    }
    // The CLI is connected to the first agent in its list.
    fixture.fleet.kill(0)?;
    logs.wait_for("the lost agent is reported", |item| item["item"] == "lost").await?;
    let is_unreachable = |item: &Value| {
        item["item"] == "host" && is_from_host(item, "h1") && item["reached"] == false
    };
    let report = logs.wait_for("h1 is reported as unreachable", is_unreachable).await?;
    assert!(report["reason"].as_str().is_some_and(|reason| !reason.is_empty()), "{report:#?}");
    for host in ["h2", "h3"] {
        logs.wait_for(&format!("{host} ticked again"), |item| {
            is_from_host(item, host) && tick(item).is_some()
        })
        .await?;
    }
    fixture.fleet.start(0)?;
    let is_reachable = |item: &Value| {
        item["item"] == "host" && is_from_host(item, "h1") && item["reached"] == true
    };
    logs.wait_for("h1 is reported as back", is_reachable).await?;
    logs.wait_for("h1 ticked again", |item| is_from_host(item, "h1") && tick(item).is_some())
        .await?;
    assert_eq!(ticks(&logs.items)?.len(), 3, "each host should have one attempt");
    assert!(logs.items.iter().all(|item| item["item"] != "gap"), "{:#?}", logs.items);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn stalled_host_is_reported_and_others_continue() -> Result<()> {
    let (fixture, _) = TestFleet::serving_recipe(3, &ticking_recipe("release-1")).await?;
    let mut logs = JsonOutput::start(&fixture, &["logs", "-f", "--service", "web"])?;
    logs.wait_for("h3 ticked", |item| is_from_host(item, "h3") && tick(item).is_some()).await?;
    fixture.fleet.signal(2, Signal::STOP)?;
    let while_stalled = async {
        let is_unreachable = |item: &Value| {
            item["item"] == "host" && is_from_host(item, "h3") && item["reached"] == false
        };
        logs.wait_for("h3 is reported as unreachable", is_unreachable).await?;
        for host in ["h1", "h2"] {
            logs.wait_for(&format!("{host} ticked again"), |item| {
                is_from_host(item, host) && tick(item).is_some()
            })
            .await?;
        }
        run(&fixture, &["--tail", "2"]).await
    };
    let result = while_stalled.await;
    fixture.fleet.signal(2, Signal::CONT)?;
    let result = result?;
    assert_eq!(result.code, Some(69), "partial output should fail: {result:#?}");
    assert!(result.err.contains("h3: unreachable, "), "{result:#?}");
    assert_eq!(
        result.out.lines().count(),
        4,
        "expected two lines from each other host: {result:#?}"
    );
    let is_reachable = |item: &Value| {
        item["item"] == "host" && is_from_host(item, "h3") && item["reached"] == true
    };
    logs.wait_for("h3 is reported as back", is_reachable).await?;
    logs.wait_for("h3 ticked again", |item| is_from_host(item, "h3") && tick(item).is_some())
        .await?;
    assert_eq!(ticks(&logs.items)?.len(), 3);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn joining_host_is_followed_and_serves_all_logs() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(1).await?;
    let mut logs = JsonOutput::start(&fixture, &["logs", "-f", "--service", "web"])?;
    logs.wait_for("h1 was seen", |item| is_from_host(item, "h1")).await?;
    let joiner = fixture.fleet.add()?;
    fixture.fleet.start(joiner)?;
    let name = fixture.fleet.agents[joiner].host.clone();
    logs.wait_for("the new host's lines arrived", |item| {
        is_line(item) && is_from_host(item, &name)
    })
    .await?;
    // Only one of two hosts votes, so the joiner has to get the host list from that voter.
    let address = fixture.fleet.agents[joiner].address.to_string();
    let shown = poll_until("the joiner shows all hosts", async || {
        let result = run(&fixture, &["--agent", &address]).await.ok()?;
        (result.code == Some(0)
            && result.out.contains("web h1 ")
            && result.out.contains(&format!("web {name} ")))
        .then_some(())
    });
    shown.await
}

/// Resident memory of a process in bytes, without the code that it has paged in.
fn resident_bytes(pid: u32) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:"))
        .context("missing RssAnon line")?;
    Ok(line.trim().trim_end_matches(" kB").parse::<u64>()? << 10)
}

/// The bytes that the service has logged on a host, including discarded ones.
fn logged_bytes(fixture: &TestFleet, number: usize) -> Result<u64> {
    let logs = fixture.fleet.agents[number].state.join("services/web/logs");
    let mut bytes = 0;
    for entry in std::fs::read_dir(logs)? {
        bytes += entry?.metadata()?.len();
    }
    Ok(bytes)
}

/// Starts a fleet that runs this release, with extra service settings.
async fn start_fleet(hosts: usize, service_config: &str, recipe: &Recipe) -> Result<TestFleet> {
    let mut fixture = TestFleet::new(hosts).await?;
    for agent in &fixture.fleet.agents {
        let text = std::fs::read_to_string(&agent.config)?;
        let updated = text.replace("[service.web]", &format!("[service.web]\n{service_config}"));
        ensure!(text != updated, "no section of the service in {text}");
        std::fs::write(&agent.config, updated)?;
    }
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let source = fixture.release(recipe)?;
    let push = fixture.push(&source, policy()).await?;
    let ended = fixture.watch(&push).wait_for_end().await?;
    ensure!(ended.exit_code == 0, "release 1 ended with {ended:#?}");
    Ok(fixture)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn instances_have_distinct_labels() -> Result<()> {
    let fixture = start_fleet(1, "instances = 2", &Recipe::good("release-1")).await?;
    let result = run(&fixture, &["--tail", "1"]).await?;
    let mut labels: Vec<&str> =
        result.out.lines().filter_map(|line| line.split(' ').nth(1)).collect();
    labels.sort_unstable();
    assert_eq!((result.code, labels), (Some(0), vec!["h1/0", "h1/1"]), "{result:#?}");
    Ok(())
}

/// A fleet whose service logs about 2 MB a second, with a log limit of 1 MiB.
async fn noisy_fleet() -> Result<TestFleet> {
    let prelude = "(i=0; while :; do i=$((i + 1)); echo \"tick $i\"; yes \"$(printf '%01000d' 0)\" | head -n 200; \
                 sleep 0.1; done) &";
    let recipe = Recipe { prelude: prelude.to_owned(), ..Recipe::good("release-1") };
    start_fleet(3, "log_limit_bytes = 1048576", &recipe).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn stalled_reader_is_bounded_and_blocks_no_other() -> Result<()> {
    let fixture = noisy_fleet().await?;
    let request = v1::LogsRequest {
        service: "web".into(),
        tail_lines: 10,
        follow: true,
        ..Default::default()
    };
    let agent = &fixture.fleet.agents[0];
    let mut slow = client(agent.address).await?.logs(request).await?.into_inner();
    ensure!(slow.message().await?.is_some(), "missing first message");
    let pid = agent.pid().context("missing agent's pid")?;
    let wait_for_logged_bytes = async |bytes: u64| {
        let before = logged_bytes(&fixture, 1)?;
        let description = format!("h2 wrote {bytes} bytes more");
        poll_until(&description, async || {
            logged_bytes(&fixture, 1).ok().filter(|total| before + bytes <= *total)
        })
        .await
    };
    // Let the stream's buffers fill before measuring.
    wait_for_logged_bytes(4 << 20).await?;
    let before = resident_bytes(pid)?;

    let mut other = JsonOutput::start(
        &fixture,
        &["logs", "-f", "--service", "web", "--host", "h2", "--tail", "0"],
    )?;
    let mut last = 0;
    for _ in 0..3 {
        // More than the log limit.
        wait_for_logged_bytes(4 << 20).await?;
        let next = other.wait_for("another reader sees new lines", |item| {
            tick(item).is_some_and(|tick| last < tick)
        });
        last = tick(&next.await?).context("missing tick")?;
    }
    let grown = resident_bytes(pid)?.saturating_sub(before);
    assert!(grown < 8 << 20, "memory grew by {grown} bytes while three hosts wrote 12 MiB each");

    // When the slow reader resumes, it receives a gap marker.
    // On a busy machine, smaller gaps may come before the one that its pause caused.
    let gap_reported = timeout(WAIT_TIMEOUT, async {
        while let Some(answer) = slow.message().await? {
            if let Some(v1::logs_response::Item::Gap(gap)) = answer.item
                && gap.lost_bytes.is_some_and(|lost| lost > 1 << 20)
            {
                return Ok(());
            }
        }
        bail!("the stream ended")
    });
    gap_reported.await.context("wait for a gap of over 1 MiB")??;
    Ok(())
}
