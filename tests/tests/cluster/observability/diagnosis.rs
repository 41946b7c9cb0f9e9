//! Answers to daily questions: why a push failed, what uses the memory, and what all instances wrote.

use std::process::Stdio;

use anyhow::{Context, Result};
use demo::releases::Recipe;
use rustix::process::{Pid, Signal};
use tests::{PATIENCE, Stage, done, host, says, signal, typed, within};
use tokio::{process::Command, time::timeout};

async fn with_two_instances(hosts: usize) -> Result<Stage> {
    let mut stage = Stage::set_with(hosts, "instances = 2\n").await?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    Ok(stage)
}

fn starting_with(script: &str) -> Recipe {
    Recipe { first: script.to_owned(), ..Recipe::good("scripted") }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_push_shows_the_message_once_and_the_logs_command() -> Result<()> {
    let stage = with_two_instances(1).await?;
    let crash = "echo \"Error: no database for $$\"; seq -f '    at frame (/app/server.js:%g)' 2000; exit 1";
    let source = stage.release(&starting_with(crash))?;
    let (code, output) = typed(&stage, &[0], &format!("push {source} --service web --wait")).await?;
    assert_eq!((code, output.matches("no database").count()), (1, 1), "{output}");

    let (_, hint) = output.split_once("full output: `deployinator ").context(output.clone())?;
    let (command, _) = hint.split_once('`').context("the command's end")?;
    let logs = done(&stage, &[0], command).await?;
    assert!(logs.contains("no database") && logs.contains("server.js:1000)"), "{logs}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn status_counts_the_memory_of_children_and_orphans() -> Result<()> {
    let stage = with_two_instances(2).await?;
    // `dd` keeps its buffer while it waits for the pipe.
    let hold = "sh -c 'dd if=/dev/zero bs=32M count=1 | sleep 600'";
    stage.serve(&starting_with(&format!("{hold} &\n(setsid {hold} &)"))).await?;
    for name in ["h1", "h2"] {
        let measured = stage.wait_at(0, "four buffers are counted", |status| {
            let bytes = host(status, name).and_then(|host| host.health.as_ref()?.memory_bytes);
            bytes.is_some_and(|bytes| (128..160).contains(&(bytes >> 20)))
        });
        measured.await?;
    }
    says(&stage, "status", "in service, memory 1").await?;
    says(&stage, "status --output json", "\"memory_bytes\":1").await?;

    // The orphans are children of the keepers too.
    let status = stage.fleet.status().await?;
    let pid =
        host(&status, "h2").and_then(|it| it.health.as_ref()?.instances[1].pid).context("an instance")?;
    signal(Pid::from_raw(pid.cast_signed()).context("a pid")?, Signal::KILL)?;
    says(&stage, "status", "restarted once").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn interleaved_short_lines_of_all_hosts_arrive() -> Result<()> {
    let stage = with_two_instances(3).await?;
    let finished = stage.dir().join("finished");
    let script = format!("(for n in $(seq 1200); do echo tick; sleep 0.01; done; echo >> {finished:?}) &");
    stage.serve(&starting_with(&script)).await?;
    for count in 1..=6 {
        let has_finished = async || std::fs::read(&finished).ok().filter(|lines| lines.len() >= count);
        within("another instance has finished", has_finished).await?;
    }
    let mut logs = Command::from(stage.fleet.cli());
    logs.args(["logs", "web", "--grep", "^tick$"]).stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(PATIENCE, logs.output()).await??;
    assert_eq!((output.status.code(), str::from_utf8(&output.stderr)?), (Some(0), ""));
    assert_eq!(str::from_utf8(&output.stdout)?.lines().count(), 6 * 1200);
    Ok(())
}
