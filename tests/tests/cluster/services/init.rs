//! `deployinatord init` as PID 1 of a PID namespace.

use std::{fs, os::unix::fs::PermissionsExt as _};

use anyhow::{Context, Result};
use demo::{reaper, releases::Recipe};
use rustix::process::{Pid, Signal};
use tests::{PATIENCE, Stage, answer, as_pid_1, keeper_of, service_pid, signal, within};

/// One host that starts under `init`, if this machine allows that.
async fn container(service: &str) -> Result<Option<Stage>> {
    let Some(mut prefix) = as_pid_1() else { return Ok(None) };
    // Replaces the harness's `run`.
    prefix.extend(["sh", "-c", "shift; exec \"$0\" init \"$@\""].map(String::from));
    let mut stage = Stage::set_with(1, service).await?;
    stage.fleet.agents[0].under = prefix;
    Ok(Some(stage))
}

/// The child of `parent` that runs this subcommand.
fn child(parent: Pid, subcommand: &str) -> Result<Pid> {
    let has = |pid: Pid, file: &str, text: String| {
        fs::read_to_string(format!("/proc/{pid}/{file}")).is_ok_and(|it| it.contains(&text))
    };
    let matches = |pid: &Pid| {
        has(*pid, "status", format!("PPid:\t{parent}\n")) && has(*pid, "cmdline", format!("\0{subcommand}\0"))
    };
    reaper::descendants().into_iter().find(matches).with_context(|| format!("a process for `{subcommand}`"))
}

/// Returns the pid of `init`, as seen from outside its namespace.
async fn start(stage: &mut Stage) -> Result<Pid> {
    stage.fleet.start(0)?;
    stage.fleet.formed().await?;
    child(stage.fleet.pid(0)?, "init")
}

async fn logs(stage: &Stage, text: &str) -> Result<()> {
    let find = async || fs::read_to_string(&stage.fleet.agents[0].log).ok()?.find(text);
    within(&format!("the log has {text:?}"), find).await.map(drop)
}

async fn exit_code(stage: &mut Stage) -> Result<Option<i32>> {
    Ok(within("init exits", async || stage.fleet.take_ended(0)).await?.code())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn the_agent_is_restarted_and_orphans_are_reaped_while_the_service_runs() -> Result<()> {
    let Some(mut stage) = container("").await? else { return Ok(()) };
    let init = start(&mut stage).await?;
    stage.serve(&Recipe::good("one")).await?;
    let host = &stage.fleet.agents[0];
    let service = service_pid(host)?;
    let keeper = keeper_of(host)?;
    signal(init, Signal::HUP)?;
    logs(&stage, "the configuration was reloaded").await?;

    // After the first start, not even an invalid configuration ends the container.
    let config = fs::read(&host.config)?;
    fs::write(&host.config, "[broken")?;
    signal(child(init, "run")?, Signal::KILL)?;
    logs(&stage, "(exit status: 64); restarting it in 500ms").await?;
    signal(keeper, Signal::KILL)?;
    within("the orphaned keeper is reaped", async || fs::metadata(format!("/proc/{keeper}")).err()).await?;
    answer(host.address.ip()).await?;

    fs::write(&host.config, config)?;
    stage.fleet.formed().await?;
    assert_eq!(service_pid(&stage.fleet.agents[0])?, service);
    stage.serve(&Recipe::good("two")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn a_service_stops_gracefully_and_returns_with_the_container() -> Result<()> {
    // With `mixed`, the shell's child must get no signal before the shell exits.
    for (stop, mode, expected) in [(Signal::TERM, "mixed", "0\n"), (Signal::INT, "control-group", "138\n")] {
        let service = format!("stop_signal = 'SIGUSR1'\nkill_mode = '{mode}'\n");
        let Some(mut stage) = container(&service).await? else { return Ok(()) };
        let init = start(&mut stage).await?;
        let release = stage.release(&Recipe::good("one"))?;
        let result = stage.dir().join("result");
        let serve = format!("{release}/bin/serve");
        fs::rename(&serve, format!("{serve}.child"))?;
        let handler = format!("sleep 0.5; kill $!; wait $!; echo $? > \"{}\"; exit", result.display());
        fs::write(
            &serve,
            format!("#!/bin/sh\ntrap '{handler}' USR1\n\"$0.child\" &\nwhile :; do sleep 0.1; done\n"),
        )?;
        fs::set_permissions(&serve, fs::Permissions::from_mode(0o755))?;
        let push = stage.push(&release, tests::policy()).await?;
        assert_eq!(stage.watch(&push).ended().await?.exit_code, 0);
        let ip = stage.fleet.agents[0].address.ip();
        let id = answer(ip).await?;

        signal(init, stop)?;
        assert_eq!(exit_code(&mut stage).await?, Some(0));
        assert_eq!(fs::read_to_string(&result)?, expected, "{mode}");
        assert!(!stage.fleet.log_tail("h1").contains("deployinatord init:"));

        start(&mut stage).await?;
        assert_eq!(within("the service answers", async || answer(ip).await.ok()).await?, id);
        assert_eq!(stage.migrations_of("one"), 1);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn init_needs_pid_1_and_a_valid_configuration() -> Result<()> {
    let Some(mut stage) = container("prot = 1\n").await? else { return Ok(()) };
    stage.fleet.start(0)?;
    assert_eq!(exit_code(&mut stage).await?, Some(64));
    logs(&stage, "unknown key").await?;

    let mut outside = tokio::process::Command::new(stage.agent_program());
    outside.args(["init", "--config"]).arg(&stage.fleet.agents[0].config).kill_on_drop(true);
    let output = tokio::time::timeout(PATIENCE, outside.output()).await??;
    assert_eq!(output.status.code(), Some(64));
    assert!(String::from_utf8_lossy(&output.stderr).contains("must run as PID 1"), "{output:?}");
    Ok(())
}
