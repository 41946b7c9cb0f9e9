//! Secrets that the fleet distributes.

use std::{fs, path::Path};

use anyhow::{Context, Result};
use api::v1::{self, transfer_client::TransferClient};
use demo::{releases::Recipe, trust};
use rustix::process::Signal;
use tests::{OneDaemon, PATIENCE, Stage, done, ends_with, says, service_pid, web, within};

/// Exits if the password is wrong. Its value is not spelled out, so that searches do not find it here.
fn recipe(name: &str) -> Recipe {
    let first = "echo \"starts with $PASSWORD\"; case $PASSWORD in wrong*) exit 3;; esac".into();
    Recipe { first, ..Recipe::good(name) }
}

async fn formed(mut stage: Stage) -> Result<Stage> {
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    says(&stage, "secrets list", "web has no secrets").await?;
    Ok(stage)
}

/// The command that imports `text`.
fn import(stage: &Stage, text: &str, options: &str) -> Result<String> {
    let file = stage.dir().join("input.env");
    fs::write(&file, text)?;
    Ok(format!("secrets import {} {options}", file.display()).trim().to_owned())
}

/// Waits until the host's process has this password.
async fn runs_with(stage: &Stage, host: usize, password: &str) -> Result<()> {
    let has_it = async || {
        let variables =
            fs::read_to_string(format!("/proc/{}/environ", service_pid(&stage.fleet.agents[host]).ok()?));
        variables.ok()?.split('\0').any(|it| it == format!("PASSWORD={password}")).then_some(())
    };
    within(&format!("host {host} runs with {password}"), has_it).await
}

/// The files below `dir` that contain `marker`, apart from the input.
fn files_with(dir: &Path, marker: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let (path, Ok(kind)) = (entry.path(), entry.file_type()) else { continue };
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
async fn a_wrong_value_stops_at_one_host_and_values_are_only_where_the_guide_says() -> Result<()> {
    let mut stage = formed(Stage::set(4).await?).await?;
    let mut said =
        done(&stage, &[0], &import(&stage, "\u{feff}export PASSWORD='marker-one'\r\nKEY=\"a\nb\"\n", "")?)
            .await?;
    assert!(said.contains("h1, h2, h3, h4") && said.contains("stored for web: KEY, PASSWORD"), "{said}");
    let source = stage.release(&recipe("one"))?;
    fs::write(format!("{source}/bin/migrate"), "#!/bin/sh\ntest -n \"$PASSWORD\"\n")?;
    assert_eq!(stage.watch(&stage.push(&source, tests::policy()).await?).ended().await?.exit_code, 0);
    let load = stage.load()?;
    let listed = done(&stage, &[3], "secrets list").await?;
    let pids = stage.pids().await?;

    let wrong = import(&stage, "PASSWORD=wrong-marker-two\nEXTRA=1", "--wait")?;
    said += &ends_with(&stage, &[], 3, &wrong, (1, "starts with [secret]")).await?;
    assert_eq!(stage.pids().await?.iter().filter(|(host, pid)| pids[*host] != **pid).count(), 1);
    assert_eq!(done(&stage, &[3], "secrets list").await?, listed);
    runs_with(&stage, 0, "marker-one").await?;

    said += &done(&stage, &[1], &import(&stage, "PASSWORD=marker-three", "--wait")?).await?;
    assert_eq!(load.stop().await.failed, 0);
    assert_eq!(done(&stage, &[2], "run -- printenv KEY").await?, "a\nb\n");
    done(&stage, &[0], &format!("cluster backup --to {}", stage.dir().join("backup").display())).await?;
    for command in ["events", "logs", "status --output json", "secrets list --output json"] {
        said += &done(&stage, &[0], command).await?;
    }
    assert!(!said.contains("marker-"), "{said}");
    let is_deleted = async || {
        ["marker-one", "marker-two"].iter().all(|old| files_with(stage.dir(), old).is_empty()).then_some(())
    };
    within("the old values are deleted", is_deleted).await?;
    let mut files = files_with(stage.dir(), "marker-three");
    // The service prints the value.
    files.retain(|file| !file.contains("/services/web/logs/"));
    assert!(
        files.len() == 8 && files.iter().all(|file| file.contains("/services/web/secrets/")),
        "{files:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_staged_value_survives_a_rollback_and_a_reboot_without_the_cluster() -> Result<()> {
    let mut stage = formed(Stage::set(2).await?).await?;
    stage.serve(&recipe("one")).await?;
    done(&stage, &[0], &import(&stage, "PASSWORD=first", "--wait")?).await?;
    done(&stage, &[0], &import(&stage, "PASSWORD=second", "--stage")?).await?;
    done(&stage, &[0], "restart --wait").await?;
    runs_with(&stage, 1, "first").await?;
    let push = format!("push {} --wait", stage.release(&recipe("two"))?);
    ends_with(&stage, &[], 0, &push, (0, "applies the staged changes")).await?;
    done(&stage, &[0], "rollback --wait").await?;
    runs_with(&stage, 1, "second").await?;

    done(&stage, &[0], "stop --wait --reason move --yes").await?;
    ends_with(&stage, &[], 0, &import(&stage, "PASSWORD=third", "")?, (0, "nothing was restarted")).await?;
    assert_eq!(done(&stage, &[0], "run -- printenv PASSWORD").await?, "third\n");
    done(&stage, &[0], "start --wait").await?;
    stage.power_off(0)?;
    stage.reboot(1)?;
    runs_with(&stage, 1, "third").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_new_host_gets_nothing_until_an_operator_grants_it() -> Result<()> {
    let mut stage = formed(Stage::headless(1, "[people]\nci.role = 'deployer'\n")?).await?;
    let command = import(&stage, "PASSWORD=marker-one", "")?;
    ends_with(&stage, &stage.person("ci")?, 0, &command, (5, "needs operator")).await?;
    done(&stage, &[0], &command).await?;
    stage.serve(&recipe("one")).await?;
    let new = stage.fleet.add()?;
    stage.fleet.start(new)?;
    says(&stage, "status", "deployinator secrets grant h2 --service web").await?;

    let stored = fs::read(stage.fleet.agents[0].state.join("services/web/secrets/values.json"))?;
    let stored: serde_json::Value = serde_json::from_slice(&stored)?;
    let batch = stored["values"].as_object().and_then(|it| it.keys().next()).context("a batch")?.clone();
    let values = vec![v1::SecretValue { batch, name: "PASSWORD".into(), value: String::new() }];
    let channel = trust::connect_as(stage.fleet.credentials_of(new)?, stage.fleet.agents[0].address).await?;
    let refused =
        TransferClient::new(channel).secrets(v1::SecretValues { service: "web".into(), values }).await;
    assert_eq!(refused.unwrap_err().code(), tonic::Code::PermissionDenied);
    assert!(service_pid(&stage.fleet.agents[new]).is_err());
    assert_eq!(files_with(&stage.fleet.agents[new].state, "marker-one"), [""; 0]);

    done(&stage, &[0], "secrets grant h2").await?;
    runs_with(&stage, new, "marker-one").await?;
    ends_with(&stage, &[], 0, "secrets revoke h2", (0, "no longer trust it: PASSWORD")).await?;

    OneDaemon::new(stage.agent_program(), &stage.fleet.agents[0].config)
        .replace("[service.web]", "[service.web]\nrun = false")?;
    stage.fleet.signal(0, Signal::HUP)?;
    says(&stage, "run -- true", "disabled").await?;
    ends_with(&stage, &[], 0, &command, (5, "it has run = false")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_host_that_missed_two_changes_catches_up() -> Result<()> {
    let mut stage = formed(Stage::set(3).await?).await?;
    done(&stage, &[0], &import(&stage, "PASSWORD=first", "")?).await?;
    stage.serve(&recipe("one")).await?;
    done(&stage, &[0], "hosts exclude h3 --reason away --yes").await?;
    stage.fleet.kill(2)?;
    says(&stage, "status", "unreachable").await?;
    for text in ["PASSWORD=second\nKEY=kept", "PASSWORD=third"] {
        done(&stage, &[0], &import(&stage, text, "--wait")?).await?;
    }
    stage.fleet.start(2)?;
    done(&stage, &[0], "hosts include h3").await?;
    runs_with(&stage, 2, "third").await?;
    let removed = done(&stage, &[0], "hosts remove h3 --reason gone --yes").await?;
    assert!(removed.contains("no longer trust it: KEY, PASSWORD"), "{removed}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn after_all_copies_are_lost_nothing_starts_until_they_are_set_again() -> Result<()> {
    let mut stage = formed(Stage::set(1).await?).await?;
    let command = import(&stage, "PASSWORD=first", "")?;
    let backup = stage.dir().join("backup");
    done(&stage, &[0], &command).await?;
    stage.serve(&recipe("one")).await?;
    done(&stage, &[0], &format!("cluster backup --to {}", backup.display())).await?;
    stage.fleet.lose(0)?;
    let mut stage = formed(stage).await?;
    done(&stage, &[0], &format!("cluster recover --from {} --lost h1 --reason fire --yes", backup.display()))
        .await?;
    says(&stage, "status", "deployinator secrets grant h1 --service web").await?;
    done(&stage, &[0], "secrets grant h1").await?;
    says(&stage, "status", "deployinator secrets import FILE --service web").await?;
    assert!(service_pid(&stage.fleet.agents[0]).is_err());
    done(&stage, &[0], &command).await?;
    let is_idle = |status: &v1::StatusResponse| web(status).is_some_and(|web| web.active.is_none());
    stage.fleet.wait_for("the change has ended", PATIENCE, is_idle).await?;
    runs_with(&stage, 0, "first").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn bad_input_changes_nothing_and_is_not_repeated() -> Result<()> {
    let stage = formed(Stage::headless(1, "")?).await?;
    let many: String = (0..=200).map(|number| format!("K{number}=hunter2\n")).collect();
    let large = format!("A=hunter2{}", "x".repeat((64 << 10) - 6));
    for (text, error) in [
        ("A=1\nPORT=hunter2", "line 2: PORT is set by"),
        ("# none", "no NAME=VALUE"),
        (&many, "at most 200"),
        (&large, "64 KiB"),
    ] {
        assert!(
            !ends_with(&stage, &[], 0, &import(&stage, text, "")?, (5, error)).await?.contains("hunter2")
        );
    }
    for (command, end) in [
        ("secrets set A=hunter2", (64, "cannot be an argument")),
        ("secrets set A hunter2", (64, "cannot be an argument")),
        ("secrets set A", (5, "it is empty")),
        ("secrets unset TYPO", (5, "TYPO is not set")),
        ("secrets list", (0, "web has no secrets")),
    ] {
        assert!(!ends_with(&stage, &[], 0, command, end).await?.contains("hunter2"));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_long_value_is_masked_in_a_probe_and_erased_from_a_detached_run() -> Result<()> {
    let stage = Stage::set(1).await?;
    OneDaemon::new(stage.agent_program(), &stage.fleet.agents[0].config).replace(
        "{ kind = \"http\", path = \"/healthz\" }",
        "{ kind = 'command', command = ['sh', '-c', 'echo \"bad key: $KEY\"; test -z \"$KEY\"'] }",
    )?;
    let stage = formed(stage).await?;
    done(&stage, &[0], &import(&stage, "PASSWORD=marker-one", "")?).await?;
    stage.serve(&Recipe::good("one")).await?;
    done(&stage, &[0], "run --detach -- printenv PASSWORD").await?;
    let runs = stage.fleet.agents[0].state.join("services/web/runs");
    within("the run prints", async || files_with(&runs, "marker-one").pop()).await?;

    stage.set_policy("deadlines.healthy = '5s'").await?;
    let key = (0..900).map(|number| format!("marker{number}")).collect::<Vec<_>>().join("\t");
    let failure = ends_with(
        &stage,
        &[],
        0,
        &import(&stage, &format!("KEY={key}"), "--wait")?,
        (1, "bad key: [secret]"),
    )
    .await?;
    assert!(!failure.contains("marker"), "{failure}");
    done(&stage, &[0], "secrets unset PASSWORD --wait").await?;
    within("the value is erased", async || files_with(&runs, "marker-one").is_empty().then_some(())).await
}
