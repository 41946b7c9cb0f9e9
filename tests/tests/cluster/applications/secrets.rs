//! Secrets that the fleet distributes.

use std::{fs, path::Path};

use anyhow::{Context, Result};
use api::v1::{self, transfer_client::TransferClient};
use demo::{releases::Recipe, trust};
use rustix::process::Signal;
use tests::{
    AgentCommand, TestFleet, WAIT_TIMEOUT, expect_exit, poll_until, run_ok, service_pid,
    wait_for_output, web,
};

/// A release that exits if the password starts with `wrong`. The script omits the full value, so
/// that the search for leaked values does not find it in the release.
fn recipe(name: &str) -> Recipe {
    let prelude = "echo \"starts with $PASSWORD\"; case $PASSWORD in wrong*) exit 3;; esac".into();
    Recipe { prelude, ..Recipe::good(name) }
}

async fn start_fleet(mut fixture: TestFleet) -> Result<TestFleet> {
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    wait_for_output(&fixture, "secrets list", "web has no secrets").await?;
    Ok(fixture)
}

/// The command that imports `text`.
fn import_command(fixture: &TestFleet, text: &str, options: &str) -> Result<String> {
    let file = fixture.dir().join("input.env");
    fs::write(&file, text)?;
    Ok(format!("secrets import {} {options}", file.display()).trim().to_owned())
}

/// Waits until the host's process has this password.
async fn wait_for_password(fixture: &TestFleet, host: usize, password: &str) -> Result<()> {
    let has_password = async || {
        let variables = fs::read_to_string(format!(
            "/proc/{}/environ",
            service_pid(&fixture.fleet.agents[host]).ok()?
        ));
        variables.ok()?.split('\0').any(|it| it == format!("PASSWORD={password}")).then_some(())
    };
    poll_until(&format!("host {host} runs with {password}"), has_password).await
}

/// The files below `dir` that contain `marker`, except for the imported `input.env` and staged
/// releases.
fn files_with(dir: &Path, marker: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let Ok(kind) = entry.file_type() else { continue };
        let path = entry.path();
        if kind.is_dir() && !path.ends_with("releases") {
            found.extend(files_with(&path, marker));
        } else if kind.is_file()
            && !path.ends_with("input.env")
            && fs::read(&path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(marker))
        {
            found.push(path.display().to_string());
        }
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_value_stops_at_canary_and_values_do_not_leak() -> Result<()> {
    let mut fixture = start_fleet(TestFleet::new(4).await?).await?;
    let mut output = run_ok(
        &fixture,
        &[0],
        &import_command(&fixture, "\u{feff}export PASSWORD='marker-one'\r\nKEY=\"a\nb\"\n", "")?,
    )
    .await?;
    assert!(
        output.contains("h1, h2, h3, h4") && output.contains("stored for web: KEY, PASSWORD"),
        "{output}"
    );
    let source = fixture.release(&recipe("one"))?;
    fs::write(format!("{source}/bin/migrate"), "#!/bin/sh\ntest -n \"$PASSWORD\"\n")?;
    assert_eq!(
        fixture
            .watch(&fixture.push(&source, tests::policy()).await?)
            .wait_for_end()
            .await?
            .exit_code,
        0
    );
    let load = fixture.load()?;
    let listed = run_ok(&fixture, &[3], "secrets list").await?;
    let pids = fixture.pids().await?;

    let wrong = import_command(&fixture, "PASSWORD=wrong-marker-two\nEXTRA=1", "--wait")?;
    output += &expect_exit(&fixture, &[], 3, &wrong, (1, "starts with [secret]")).await?;
    assert_eq!(fixture.pids().await?.iter().filter(|(host, pid)| pids[*host] != **pid).count(), 1);
    assert_eq!(run_ok(&fixture, &[3], "secrets list").await?, listed);
    wait_for_password(&fixture, 0, "marker-one").await?;

    output +=
        &run_ok(&fixture, &[1], &import_command(&fixture, "PASSWORD=marker-three", "--wait")?)
            .await?;
    assert_eq!(load.stop().await.failed, 0);
    assert_eq!(run_ok(&fixture, &[2], "run -- printenv KEY").await?, "a\nb\n");
    run_ok(
        &fixture,
        &[0],
        &format!("cluster backup --to {}", fixture.dir().join("backup").display()),
    )
    .await?;
    for command in ["events", "logs", "status --output json", "secrets list --output json"] {
        output += &run_ok(&fixture, &[0], command).await?;
    }
    assert!(!output.contains("marker-"), "{output}");
    let is_deleted = async || {
        ["marker-one", "marker-two"]
            .iter()
            .all(|old| files_with(fixture.dir(), old).is_empty())
            .then_some(())
    };
    poll_until("the old values are deleted", is_deleted).await?;
    let mut files = files_with(fixture.dir(), "marker-three");
    // Ignore the service's own logs, because the service prints the password.
    files.retain(|file| !file.contains("/services/web/logs/"));
    assert!(
        files.len() == 8 && files.iter().all(|file| file.contains("/services/web/secrets/")),
        "{files:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn staged_value_survives_rollback_and_offline_reboot() -> Result<()> {
    let mut fixture = start_fleet(TestFleet::new(2).await?).await?;
    fixture.serve(&recipe("one")).await?;
    run_ok(&fixture, &[0], &import_command(&fixture, "PASSWORD=first", "--wait")?).await?;
    run_ok(&fixture, &[0], &import_command(&fixture, "PASSWORD=second", "--stage")?).await?;
    run_ok(&fixture, &[0], "restart --wait").await?;
    wait_for_password(&fixture, 1, "first").await?;
    let push = format!("push {} --wait", fixture.release(&recipe("two"))?);
    expect_exit(&fixture, &[], 0, &push, (0, "applies the staged changes")).await?;
    run_ok(&fixture, &[0], "rollback --wait").await?;
    wait_for_password(&fixture, 1, "second").await?;

    run_ok(&fixture, &[0], "stop --wait --reason move --yes").await?;
    expect_exit(
        &fixture,
        &[],
        0,
        &import_command(&fixture, "PASSWORD=third", "")?,
        (0, "nothing was restarted"),
    )
    .await?;
    assert_eq!(run_ok(&fixture, &[0], "run -- printenv PASSWORD").await?, "third\n");
    run_ok(&fixture, &[0], "start --wait").await?;
    fixture.power_off(0)?;
    fixture.reboot(1)?;
    wait_for_password(&fixture, 1, "third").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn new_host_gets_secrets_only_after_grant() -> Result<()> {
    let mut fixture =
        start_fleet(TestFleet::headless(1, "[people]\nci.role = 'deployer'\n")?).await?;
    let command = import_command(&fixture, "PASSWORD=marker-one", "")?;
    expect_exit(&fixture, &fixture.person("ci")?, 0, &command, (5, "needs operator")).await?;
    run_ok(&fixture, &[0], &command).await?;
    fixture.serve(&recipe("one")).await?;
    let new_host = fixture.fleet.add()?;
    fixture.fleet.start(new_host)?;
    wait_for_output(&fixture, "status", "deployinator secrets grant h2 --service web").await?;

    let stored = fs::read(fixture.fleet.agents[0].state.join("services/web/secrets/values.json"))?;
    let stored: serde_json::Value = serde_json::from_slice(&stored)?;
    let batch = stored["values"]
        .as_object()
        .and_then(|it| it.keys().next())
        .context("missing batch")?
        .clone();
    let values = vec![v1::SecretValue { batch, name: "PASSWORD".into(), value: String::new() }];
    let channel =
        trust::connect_as(fixture.fleet.credentials_of(new_host)?, fixture.fleet.agents[0].address)
            .await?;
    let refused = TransferClient::new(channel)
        .secrets(v1::SecretValues { service: "web".into(), values })
        .await;
    assert_eq!(refused.unwrap_err().code(), tonic::Code::PermissionDenied);
    assert!(service_pid(&fixture.fleet.agents[new_host]).is_err());
    assert_eq!(files_with(&fixture.fleet.agents[new_host].state, "marker-one"), [""; 0]);

    run_ok(&fixture, &[0], "secrets grant h2").await?;
    wait_for_password(&fixture, new_host, "marker-one").await?;
    expect_exit(&fixture, &[], 0, "secrets revoke h2", (0, "no longer trust it: PASSWORD")).await?;

    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config)
        .replace("[service.web]", "[service.web]\nrun = false")?;
    fixture.fleet.signal(0, Signal::HUP)?;
    wait_for_output(&fixture, "run -- true", "disabled").await?;
    expect_exit(&fixture, &[], 0, &command, (5, "it has run = false")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn host_that_missed_two_changes_catches_up() -> Result<()> {
    let mut fixture = start_fleet(TestFleet::new(3).await?).await?;
    run_ok(&fixture, &[0], &import_command(&fixture, "PASSWORD=first", "")?).await?;
    fixture.serve(&recipe("one")).await?;
    run_ok(&fixture, &[0], "hosts exclude h3 --reason away --yes").await?;
    fixture.fleet.kill(2)?;
    wait_for_output(&fixture, "status", "unreachable").await?;
    for text in ["PASSWORD=second\nKEY=kept", "PASSWORD=third"] {
        run_ok(&fixture, &[0], &import_command(&fixture, text, "--wait")?).await?;
    }
    fixture.fleet.start(2)?;
    run_ok(&fixture, &[0], "hosts include h3").await?;
    wait_for_password(&fixture, 2, "third").await?;
    let removed = run_ok(&fixture, &[0], "hosts remove h3 --reason gone --yes").await?;
    assert!(removed.contains("no longer trust it: KEY, PASSWORD"), "{removed}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn lost_secrets_block_start_until_set_again() -> Result<()> {
    let mut fixture = start_fleet(TestFleet::new(1).await?).await?;
    let command = import_command(&fixture, "PASSWORD=first", "")?;
    let backup = fixture.dir().join("backup");
    run_ok(&fixture, &[0], &command).await?;
    fixture.serve(&recipe("one")).await?;
    run_ok(&fixture, &[0], &format!("cluster backup --to {}", backup.display())).await?;
    fixture.fleet.destroy_host(0)?;
    let mut fixture = start_fleet(fixture).await?;
    run_ok(
        &fixture,
        &[0],
        &format!("cluster recover --from {} --lost h1 --reason fire --yes", backup.display()),
    )
    .await?;
    wait_for_output(&fixture, "status", "deployinator secrets grant h1 --service web").await?;
    run_ok(&fixture, &[0], "secrets grant h1").await?;
    wait_for_output(&fixture, "status", "deployinator secrets import FILE --service web").await?;
    assert!(service_pid(&fixture.fleet.agents[0]).is_err());
    run_ok(&fixture, &[0], &command).await?;
    let is_idle = |status: &v1::StatusResponse| web(status).is_some_and(|web| web.active.is_none());
    fixture.fleet.wait_for("the change has ended", WAIT_TIMEOUT, is_idle).await?;
    wait_for_password(&fixture, 0, "first").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn invalid_input_is_refused_and_not_echoed() -> Result<()> {
    let fixture = start_fleet(TestFleet::headless(1, "")?).await?;
    let many: String = (0..=200).map(|number| format!("K{number}=hunter2\n")).collect();
    let large = format!("A=hunter2{}", "x".repeat((64 << 10) - 6));
    for (text, error) in [
        ("A=1\nPORT=hunter2", "line 2: PORT is set by"),
        ("# none", "no NAME=VALUE"),
        (&many, "at most 200"),
        (&large, "64 KiB"),
    ] {
        assert!(
            !expect_exit(&fixture, &[], 0, &import_command(&fixture, text, "")?, (5, error))
                .await?
                .contains("hunter2")
        );
    }
    for (command, expected) in [
        ("secrets set A=hunter2", (64, "cannot be an argument")),
        ("secrets set A hunter2", (64, "cannot be an argument")),
        ("secrets set A", (5, "it is empty")),
        ("secrets unset TYPO", (5, "TYPO is not set")),
        ("secrets list", (0, "web has no secrets")),
    ] {
        assert!(!expect_exit(&fixture, &[], 0, command, expected).await?.contains("hunter2"));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn values_are_masked_in_probes_and_erased_from_runs() -> Result<()> {
    let fixture = TestFleet::new(1).await?;
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config).replace(
        "{ kind = \"http\", path = \"/healthz\" }",
        "{ kind = 'command', command = ['sh', '-c', 'echo \"bad key: $KEY\"; test -z \"$KEY\"'] }",
    )?;
    let fixture = start_fleet(fixture).await?;
    run_ok(&fixture, &[0], &import_command(&fixture, "PASSWORD=marker-one", "")?).await?;
    fixture.serve(&Recipe::good("one")).await?;
    run_ok(&fixture, &[0], "run --detach -- printenv PASSWORD").await?;
    let runs = fixture.fleet.agents[0].state.join("services/web/runs");
    poll_until("the run prints", async || files_with(&runs, "marker-one").pop()).await?;

    fixture.set_policy("deadlines.healthy = '5s'").await?;
    let key = (0..900).map(|number| format!("marker{number}")).collect::<Vec<_>>().join("\t");
    let failure = expect_exit(
        &fixture,
        &[],
        0,
        &import_command(&fixture, &format!("KEY={key}"), "--wait")?,
        (1, "bad key: [secret]"),
    )
    .await?;
    assert!(!failure.contains("marker"), "{failure}");
    run_ok(&fixture, &[0], "secrets unset PASSWORD --wait").await?;
    poll_until("the value is erased", async || {
        files_with(&runs, "marker-one").is_empty().then_some(())
    })
    .await
}
