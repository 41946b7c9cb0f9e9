//! `deployinatord init` as PID 1 of a PID namespace.

use std::{fs, os::unix::fs::PermissionsExt as _};

use anyhow::{Context, Result};
use demo::{reaper, releases::Recipe};
use rustix::process::{Pid, Signal};
use tests::{
    TestFleet, WAIT_TIMEOUT, as_pid_1, keeper_of, poll_until, query_release, service_pid, signal,
};

/// A fleet of one host whose agent starts under `init`. Returns `None` if this machine cannot
/// create a PID namespace.
async fn container(service: &str) -> Result<Option<TestFleet>> {
    let Some(mut prefix) = as_pid_1() else { return Ok(None) };
    // The harness starts `deployinatord run`. This wrapper replaces the subcommand `run` with
    // `init`.
    prefix.extend(["sh", "-c", "shift; exec \"$0\" init \"$@\""].map(String::from));
    let mut fixture = TestFleet::with_service_config(1, service).await?;
    fixture.fleet.agents[0].wrapper = prefix;
    Ok(Some(fixture))
}

/// The child of `parent` that runs this subcommand.
fn find_child(parent: Pid, subcommand: &str) -> Result<Pid> {
    let proc_file_contains = |pid: Pid, file: &str, text: String| {
        fs::read_to_string(format!("/proc/{pid}/{file}")).is_ok_and(|it| it.contains(&text))
    };
    let matches = |pid: &Pid| {
        proc_file_contains(*pid, "status", format!("PPid:\t{parent}\n"))
            && proc_file_contains(*pid, "cmdline", format!("\0{subcommand}\0"))
    };
    reaper::descendants()
        .into_iter()
        .find(matches)
        .with_context(|| format!("missing process for `{subcommand}`"))
}

/// Returns the pid of `init`, as seen from outside its namespace.
async fn start(fixture: &mut TestFleet) -> Result<Pid> {
    fixture.fleet.start(0)?;
    fixture.fleet.wait_until_formed().await?;
    find_child(fixture.fleet.pid(0)?, "init")
}

async fn wait_for_log(fixture: &TestFleet, text: &str) -> Result<()> {
    let find = async || fs::read_to_string(&fixture.fleet.agents[0].log).ok()?.find(text);
    poll_until(&format!("the log has {text:?}"), find).await.map(drop)
}

async fn exit_code(fixture: &mut TestFleet) -> Result<Option<i32>> {
    Ok(poll_until("init exits", async || fixture.fleet.take_exit_status(0)).await?.code())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn init_restarts_the_agent_and_reaps_orphans() -> Result<()> {
    let Some(mut fixture) = container("").await? else { return Ok(()) };
    let init = start(&mut fixture).await?;
    fixture.serve(&Recipe::good("one")).await?;
    let host = &fixture.fleet.agents[0];
    let service = service_pid(host)?;
    let keeper = keeper_of(host)?;
    signal(init, Signal::HUP)?;
    wait_for_log(&fixture, "the configuration was reloaded").await?;

    // After the first start, not even an invalid configuration ends the container.
    let config = fs::read(&host.config)?;
    fs::write(&host.config, "[broken")?;
    signal(find_child(init, "run")?, Signal::KILL)?;
    wait_for_log(&fixture, "(exit status: 64); restarting it in 500ms").await?;
    signal(keeper, Signal::KILL)?;
    poll_until("the orphaned keeper is reaped", async || {
        fs::metadata(format!("/proc/{keeper}")).err()
    })
    .await?;
    query_release(host.address.ip()).await?;

    fs::write(&host.config, config)?;
    fixture.fleet.wait_until_formed().await?;
    assert_eq!(service_pid(&fixture.fleet.agents[0])?, service);
    fixture.serve(&Recipe::good("two")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn service_stops_and_returns_with_the_container() -> Result<()> {
    // With `mixed`, the shell's child must get no signal before the shell exits.
    for (stop, mode, expected) in
        [(Signal::TERM, "mixed", "0\n"), (Signal::INT, "control-group", "138\n")]
    {
        let service = format!("stop_signal = 'SIGUSR1'\nkill_mode = '{mode}'\n");
        let Some(mut fixture) = container(&service).await? else { return Ok(()) };
        let init = start(&mut fixture).await?;
        let release = fixture.release(&Recipe::good("one"))?;
        let result = fixture.dir().join("result");
        let serve = format!("{release}/bin/serve");
        fs::rename(&serve, format!("{serve}.child"))?;
        let handler =
            format!("sleep 0.5; kill $!; wait $!; echo $? > \"{}\"; exit", result.display());
        fs::write(
            &serve,
            format!(
                "#!/bin/sh\ntrap '{handler}' USR1\n\"$0.child\" &\nwhile :; do sleep 0.1; done\n"
            ),
        )?;
        fs::set_permissions(&serve, fs::Permissions::from_mode(0o755))?;
        let push = fixture.push(&release, tests::policy()).await?;
        assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);
        let ip = fixture.fleet.agents[0].address.ip();
        let id = query_release(ip).await?;

        signal(init, stop)?;
        assert_eq!(exit_code(&mut fixture).await?, Some(0));
        assert_eq!(fs::read_to_string(&result)?, expected, "{mode}");
        assert!(!fixture.fleet.log_tail("h1").contains("deployinatord init:"));

        start(&mut fixture).await?;
        assert_eq!(
            poll_until("the service answers", async || query_release(ip).await.ok()).await?,
            id
        );
        assert_eq!(fixture.migration_count("one"), 1);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn init_needs_pid_1_and_a_valid_configuration() -> Result<()> {
    let Some(mut fixture) = container("prot = 1\n").await? else { return Ok(()) };
    fixture.fleet.start(0)?;
    assert_eq!(exit_code(&mut fixture).await?, Some(64));
    wait_for_log(&fixture, "unknown key").await?;

    let mut outside = tokio::process::Command::new(fixture.agent_program());
    outside.args(["init", "--config"]).arg(&fixture.fleet.agents[0].config).kill_on_drop(true);
    let output = tokio::time::timeout(WAIT_TIMEOUT, outside.output()).await??;
    assert_eq!(output.status.code(), Some(64));
    assert!(String::from_utf8_lossy(&output.stderr).contains("must run as PID 1"), "{output:?}");
    Ok(())
}
