//! Log timestamps: filters, merging, faults and earlier releases.

use std::{
    fs::{self, File},
    io::{Read as _, Write as _},
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use demo::programs::Released;
use tests::{for_each_release, keeper_of, service_pids, signal, with_own_mounts};

use super::*;

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64)
}

async fn wait_until_after(at_ms: u64) -> Result<()> {
    poll_until("the clock advances", async || (at_ms < now_ms()).then_some(())).await
}

/// The log of one of a host's instances.
fn log_of(fixture: &TestFleet, host: usize, instance: usize) -> Result<PathBuf> {
    let pids = service_pids(&fixture.fleet.agents[host]);
    Ok(fs::read_link(format!(
        "/proc/{}/fd/1",
        pids.get(instance).context("missing running instance")?
    ))?)
}

/// Appends to a log as its program does.
fn append(log: &Path, text: &str) -> Result<()> {
    Ok(File::options().append(true).open(log)?.write_all(text.as_bytes())?)
}

/// Writes the line "say WORD", then waits until its timestamp is recorded and the clock has moved
/// past it.
async fn log_word(log: &Path, word: &str) -> Result<()> {
    let recorded = || fs::read(log.with_extension("times")).ok();
    let before = recorded();
    append(log, &format!("say {word}\n"))?;
    poll_until("the keeper records a time", async || (recorded() != before).then_some(())).await?;
    wait_until_after(now_ms()).await
}

/// Concatenates the words of all "say WORD" lines in the output.
fn logged_words(result: &CliResult) -> String {
    result.out.lines().filter_map(|line| Some(line.split_once("│ say ")?.1)).collect()
}

/// The time column of a line.
async fn time_of(fixture: &TestFleet, word: &str) -> Result<String> {
    let result = run(fixture, &["-t"]).await?;
    let line = result.out.lines().find(|line| line.ends_with(&format!("say {word}")));
    Ok(line
        .and_then(|line| line.split(' ').next())
        .with_context(|| format!("expected {word} in {result:#?}"))?
        .into())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn hosts_and_instances_are_merged_and_filtered_by_time() -> Result<()> {
    let fixture = start_fleet(2, "instances = 2", &Recipe::good("release-1")).await?;
    for (host, instance, word) in
        [(1, 1, "a"), (0, 0, "b"), (1, 0, "c"), (1, 1, "d"), (0, 0, "e"), (0, 1, "f")]
    {
        log_word(&log_of(&fixture, host, instance)?, word).await?;
    }
    let b = time_of(&fixture, "b").await?;
    let e = time_of(&fixture, "e").await?;
    for (arguments, expected) in [
        (&[][..], "befacd"),
        (&["-t"], "abcdef"),
        (&["--since", &b, "--until", &e], "bcde"),
        (&["--since", &b, "--until", &e, "-n", "1"], "cde"),
        (&["--until", &b, "-n", "1"], "ab"),
        (&["--until", &e, "-f"], "abcde"),
    ] {
        let result = run(&fixture, arguments).await?;
        assert_eq!(
            (result.code, logged_words(&result).as_str(), result.err.as_str()),
            (Some(0), expected, ""),
            "{arguments:?}"
        );
    }
    let result = run(&fixture, &["--until", "1h"]).await?;
    assert!(result.out.is_empty() && result.err.contains("match until 2"), "{result:#?}");

    let pty = nix::pty::openpty(None, None)?;
    let mut cli = tokio::process::Command::from(fixture.fleet.cli());
    cli.args(["logs", "web", "--since", &e, "--color", "never"])
        .stdout(pty.slave)
        .kill_on_drop(true);
    ensure!(timeout(WAIT_TIMEOUT, cli.status()).await??.success());
    drop(cli);
    let mut screen = [0; 26];
    File::from(pty.master).read_exact(&mut screen)?;
    let expected = format!("{} (UTC)\r\n{}", &e[..10], &e[11..19]);
    assert_eq!(screen, expected.as_bytes(), "a terminal should show times by default");

    append(&log_of(&fixture, 1, 0)?, &"say x\n".repeat(20_000))?;
    assert_eq!(
        logged_words(&run(&fixture, &["--since", "1h"]).await?).len(),
        20_006,
        "--since should lift the line limit"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn following_merges_by_time_and_ends_at_until() -> Result<()> {
    let (fixture, _) = TestFleet::serving_recipe(3, &ticking_recipe("release-1")).await?;
    let until_secs = now_ms() / 1000 + 6;
    let date = std::process::Command::new("date")
        .args(["-Iseconds", &format!("-d@{until_secs}")])
        .output()?;
    let until = String::from_utf8(date.stdout)?;
    let read = async |extra_arguments: &[&str]| -> Result<Vec<Value>> {
        let result =
            run(&fixture, &[&["--until", &until, "--output", "json"], extra_arguments].concat())
                .await?;
        ensure!(result.code == Some(0), "{result:#?}");
        Ok(result.out.lines().map(serde_json::from_str).collect::<Result<_, _>>()?)
    };
    let followed = read(&["-f", "-n", "1"]).await?;
    assert_eq!(ticks(&followed)?.len(), 3);
    let times: Vec<u64> = followed.iter().filter_map(|item| item["at_ms"].as_u64()).collect();
    assert!(times.iter().any(|time| until_secs - 2 <= time / 1000), "following stopped early");
    // Without merging, most lines would be out of order. Allow a few, which can happen on a busy
    // machine.
    let late = (1..times.len())
        .filter(|at| times[..*at].iter().any(|earlier| times[*at] < *earlier))
        .count();
    assert!(late * 4 < times.len(), "{late} of {} lines are out of order", times.len());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn killed_keeper_makes_times_approximate() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(1).await?;
    let log = log_of(&fixture, 0, 0)?;
    let written = now_ms();
    log_word(&log, "a").await?;
    let written = written..now_ms();
    fixture.fleet.kill(0)?;
    signal(keeper_of(&fixture.fleet.agents[0])?, Signal::KILL)?;
    wait_until_after(written.end + 1500).await?;
    let recorded = fs::read(log.with_extension("times"))?;
    append(&log, "say b\n")?;
    fixture.fleet.start(0)?;
    let has_caught_up =
        async || fs::read(log.with_extension("times")).ok().filter(|current| *current != recorded);
    poll_until("the next keeper catches up", has_caught_up).await?;
    fixture.fleet.wait_until_formed().await?;
    log_word(&log, "c").await?;
    let mut logs = JsonOutput::start(&fixture, &["logs", "web"])?;
    let first = logs.wait_for("the first line arrived", |item| item["text"] == "say a").await?;
    assert!(
        first["at_ms"].as_u64().is_some_and(|at| written.contains(&at)),
        "expected {first} in {written:?}"
    );
    assert!(time_of(&fixture, "b").await?.ends_with("Z~"));
    assert!(time_of(&fixture, "c").await?.ends_with('Z'));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn lines_get_times_on_a_full_disk() -> Result<()> {
    with_own_mounts(|| async {
        let (mut fixture, mut disks) = TestFleet::with_disks(1).await?;
        let log = log_of(&fixture, 0, 0)?;
        fixture.fleet.kill(0)?;
        disks[0].fill()?;
        // Write until the timestamp file outgrows its first block.
        let is_longer = async || {
            append(&log, "filler\n").ok()?;
            (fs::metadata(log.with_extension("times")).ok()?.len() > 4096).then_some(())
        };
        poll_until("times are recorded on the full disk", is_longer).await?;
        log_word(&log, "a").await?;
        disks[0].repair()?;
        fixture.fleet.start(0)?;
        fixture.fleet.wait_until_formed().await?;
        assert!(time_of(&fixture, "a").await?.ends_with('Z'));
        Ok(())
    })
    .await
}

async fn replace_agent(
    fixture: &mut TestFleet,
    host: usize,
    program: Option<PathBuf>,
) -> Result<()> {
    fixture.fleet.stop(host).await?;
    fixture.fleet.agents[host].program = program;
    fixture.fleet.start(host)?;
    fixture.fleet.wait_until_formed().await?;
    poll_until("all hosts send logs", async || {
        run(fixture, &[]).await.ok().filter(|result| result.code == Some(0))
    })
    .await
    .map(drop)
}

/// Runs `logs FILTER 1h` at h1. Checks that the logged words are `expected`, and that the warning
/// about hosts that cannot filter by time names exactly `unfiltered`.
async fn assert_filtered(
    fixture: &TestFleet,
    filter: &str,
    expected: &str,
    unfiltered: &[&str],
) -> Result<()> {
    let agent = fixture.fleet.agents[0].address.to_string();
    let result = run(fixture, &[filter, "1h", "-n", "1", "--agent", &agent]).await?;
    let mut found: Vec<char> = logged_words(&result).chars().collect();
    found.sort_unstable();
    let (warned_hosts, _) =
        result.err.split_once(": --since and --until cannot apply").unwrap_or_default();
    ensure!(
        result.code == Some(0) && String::from_iter(found) == expected,
        "expected {expected} in {result:#?}"
    );
    let warned_hosts: BTreeSet<&str> = warned_hosts.split(", ").collect();
    ensure!(warned_hosts.iter().eq(unfiltered), "expected {unfiltered:?} in {result:#?}");
    Ok(())
}

async fn logs_stay_readable_through_an_upgrade_and_a_downgrade(release: Released) -> Result<()> {
    let old = release.agent()?;
    let mut fixture = TestFleet::plaintext(2).await?;
    fixture.fleet.agents.iter_mut().for_each(|agent| agent.program = Some(old.clone()));
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    append(&log_of(&fixture, 0, 0)?, "say a\n")?;
    append(&log_of(&fixture, 1, 0)?, "say b\n")?;
    // Upgrade only the agent of h1. Its keeper and the agent of h2 stay old, so neither host can
    // filter by time.
    replace_agent(&mut fixture, 0, None).await?;
    assert_filtered(&fixture, "--until", "ab", &["h1", "h2"]).await?;

    fixture.serve(&Recipe::good("release-2")).await?;
    log_word(&log_of(&fixture, 0, 0)?, "c").await?;
    append(&log_of(&fixture, 1, 0)?, "say d\n")?;
    assert_filtered(&fixture, "--since", "cd", &["h2"]).await?;
    let time = time_of(&fixture, "c").await?;
    let result = run(&fixture, &["--host", "h1", "--since", &time]).await?;
    assert_eq!(
        (logged_words(&result).as_str(), result.err.as_str()),
        ("c", ""),
        "older files should be skipped without a warning"
    );

    let mut old_cli = tokio::process::Command::new(old.with_file_name("deployinator"));
    old_cli
        .args(["logs", "--service", "web", "--agent", &fixture.fleet.addresses()[0]])
        .kill_on_drop(true);
    let printed = String::from_utf8(timeout(WAIT_TIMEOUT, old_cli.output()).await??.stdout)?;
    assert_eq!(
        printed,
        run(&fixture, &[]).await?.out,
        "a pipe should get the same bytes from both CLIs"
    );

    replace_agent(&mut fixture, 0, Some(old)).await?;
    assert_filtered(&fixture, "--until", "cd", &["h1", "h2"]).await?;
    fixture.serve(&Recipe::good("release-3")).await?;
    assert_eq!(logged_words(&run(&fixture, &["--host", "h1"]).await?), "ac");
    Ok(())
}

for_each_release!(below level 3: logs_stay_readable_through_an_upgrade_and_a_downgrade);
