//! Answers to daily questions: why a push failed, what uses the memory, and what all instances
//! wrote.

use std::process::Stdio;

use anyhow::{Context, Result};
use demo::releases::Recipe;
use rustix::process::{Pid, Signal};
use tests::{TestFleet, WAIT_TIMEOUT, host, poll_until, run_cli, run_ok, signal, wait_for_output};
use tokio::{process::Command, time::timeout};

async fn with_two_instances(hosts: usize) -> Result<TestFleet> {
    let mut fixture = TestFleet::with_service_config(hosts, "instances = 2\n").await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    Ok(fixture)
}

fn recipe_with_prelude(script: &str) -> Recipe {
    Recipe { prelude: script.to_owned(), ..Recipe::good("scripted") }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_push_shows_error_once_and_a_logs_hint() -> Result<()> {
    let fixture = with_two_instances(1).await?;
    let crash = "echo \"Error: no database for $$\"; seq -f '    at frame (/app/server.js:%g)' 2000; exit 1";
    let source = fixture.release(&recipe_with_prelude(crash))?;
    let (code, output) =
        run_cli(&fixture, &[0], &format!("push {source} --service web --wait")).await?;
    assert_eq!((code, output.matches("no database").count()), (1, 1), "{output}");

    let (_, hint) = output.split_once("full output: `deployinator ").context(output.clone())?;
    let (command, _) = hint.split_once('`').context("missing command's end")?;
    let logs = run_ok(&fixture, &[0], command).await?;
    assert!(logs.contains("no database") && logs.contains("server.js:1000)"), "{logs}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn status_counts_the_memory_of_children_and_orphans() -> Result<()> {
    let fixture = with_two_instances(2).await?;
    // This holds 32 MiB: `dd` keeps its buffer while it is blocked on a pipe that `sleep` never
    // reads.
    let allocate = "sh -c 'dd if=/dev/zero bs=32M count=1 | sleep 600'";
    fixture.serve(&recipe_with_prelude(&format!("{allocate} &\n(setsid {allocate} &)"))).await?;
    for name in ["h1", "h2"] {
        let measured = fixture.wait_at(0, "four buffers are counted", |status| {
            let bytes = host(status, name).and_then(|host| host.health.as_ref()?.memory_bytes);
            bytes.is_some_and(|bytes| (128..160).contains(&(bytes >> 20)))
        });
        measured.await?;
    }
    wait_for_output(&fixture, "status --details", "in service, memory 1").await?;
    wait_for_output(&fixture, "status --output json", "\"memory_bytes\":1").await?;

    // The keeper has adopted the orphans as its children. It must still notice when an instance
    // itself exits.
    let status = fixture.fleet.status().await?;
    let pid = host(&status, "h2")
        .and_then(|it| it.health.as_ref()?.instances[1].pid)
        .context("missing instance")?;
    signal(Pid::from_raw(pid.cast_signed()).context("missing pid")?, Signal::KILL)?;
    wait_for_output(&fixture, "status --details", "restarted once").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn interleaved_short_lines_of_all_hosts_arrive() -> Result<()> {
    let fixture = with_two_instances(3).await?;
    let finished = fixture.dir().join("finished");
    let script =
        format!("(for n in $(seq 1200); do echo tick; sleep 0.01; done; echo >> {finished:?}) &");
    fixture.serve(&recipe_with_prelude(&script)).await?;
    for count in 1..=6 {
        let has_finished =
            async || std::fs::read(&finished).ok().filter(|lines| lines.len() >= count);
        poll_until("another instance has finished", has_finished).await?;
    }
    let mut logs = Command::from(fixture.fleet.cli());
    logs.args(["logs", "web", "--grep", "^tick$"]).stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(WAIT_TIMEOUT, logs.output()).await??;
    assert_eq!((output.status.code(), str::from_utf8(&output.stderr)?), (Some(0), ""));
    assert_eq!(str::from_utf8(&output.stdout)?.lines().count(), 6 * 1200);
    Ok(())
}
