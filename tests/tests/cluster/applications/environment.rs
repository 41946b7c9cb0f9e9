//! A release's `[environment]`, `service.NAME.command`, and the link to the current release.

use std::{fs, path::Path};

use anyhow::Result;
use demo::releases::{Bad, Recipe};
use tests::{OneDaemon, Stage, done, ends_with, says, service_pid};

fn release(stage: &Stage, recipe: &Recipe, manifest: &str) -> Result<String> {
    let source = stage.release(recipe)?;
    fs::write(Path::new(&source).join("deployinator.toml"), manifest)?;
    Ok(source)
}

#[tokio::test(flavor = "multi_thread")]
async fn variables_and_the_link_roll_out_and_back_with_the_code() -> Result<()> {
    let stage = Stage::formed(1).await?;
    let seen = stage.dir().join("seen");
    let link = stage.fleet.agents[0].state.join("current/web");
    let bad = Recipe { bad: Some(Bad::Exit), ..Recipe::good("bad") };
    stage.watch(&stage.push(&stage.release(&bad)?, tests::policy()).await?).ended().await?;
    assert!(!link.is_symlink());
    let first = format!("echo \"${{0##*/}} $A $B $PATH\" >> {seen:?}");
    for name in ["one", "two"] {
        // The service is healthy only with the host's value of DEMO_BIND.
        let manifest = format!(
            "[environment]\nA = '{name}'\nB = 'any'\nPATH = '/bin'\nDEMO_BIND = 'invalid'\n[environment.demo]\nB = 'demo'\n[environment.other]\nB = 'other'"
        );
        let source = release(&stage, &Recipe { first: first.clone(), ..Recipe::good(name) }, &manifest)?;
        fs::write(Path::new(&source).join("bin/migrate"), format!("#!/bin/sh\n{first}\n"))?;
        done(&stage, &[0], &format!("push {source} --wait")).await?;
        assert_eq!(fs::read_to_string(link.join("NAME"))?.trim(), name);
    }
    done(&stage, &[0], "rollback --wait").await?;
    let starts = ["migrate one", "serve one", "migrate two", "serve two", "serve one"];
    assert_eq!(fs::read_to_string(seen)?, starts.map(|it| format!("{it} demo /bin\n")).concat());
    assert_eq!(done(&stage, &[0], "run -- printenv A").await?, "one\n");
    assert_eq!(fs::read_to_string(link.join("NAME"))?, "one\n");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_invalid_manifest_stops_nothing() -> Result<()> {
    let (stage, _) = Stage::serving(1).await?;
    let pid = service_pid(&stage.fleet.agents[0])?;
    let source = release(&stage, &Recipe::good("two"), "[environment]\nPORT = '1'")?;
    let refusal = "deployinator.toml: variable \"PORT\" is set by Deployinator";
    ends_with(&stage, &[], 0, &format!("push {source}"), (5, refusal)).await?;
    assert_eq!((service_pid(&stage.fleet.agents[0])?, stage.migrations_of("two")), (pid, 0));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_command_replaces_bin_serve_and_is_checked_first() -> Result<()> {
    for socket in ["own", "held"] {
        let mut stage = Stage::headless(1, "")?;
        let daemon = OneDaemon::new(stage.agent_program(), &stage.fleet.agents[0].config);
        daemon.replace("[service.web]", &format!("[service.web]\nsocket = '{socket}'"))?;
        stage.fleet.start_all()?;
        stage.fleet.formed().await?;
        stage.serve(&Recipe::good("one")).await?;
        let seen = stage.dir().join("seen");
        let first = format!("printf '%s,' \"${{0##*/}}\" \"$@\" > {seen:?}");
        let source = stage.release(&Recipe { first, ..Recipe::good("two") })?;
        fs::copy(format!("{source}/bin/serve"), format!("{source}/bin/worker"))?;
        ends_with(&stage, &[], 0, &format!("push {source} --wait"), (0, "completed")).await?;
        daemon.replace("[service.web]", "[service.web]\ncommand = ['bin/typo', 'a b', '', '$PORT']")?;
        assert!(format!("{:?}", daemon.checks().await?).contains("no executable bin/typo"));
        daemon.replace("bin/typo", "bin/worker")?;
        says(&stage, "status", "at its next change: command").await?;
        done(&stage, &[0], "restart --wait").await?;
        assert_eq!(fs::read_to_string(seen)?, "worker,a b,,$PORT,");

        let pid = service_pid(&stage.fleet.agents[0])?;
        done(&stage, &[0], "rollback").await?;
        says(&stage, "status", "no executable bin/worker").await?;
        assert_eq!(service_pid(&stage.fleet.agents[0])?, pid);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_drained_host_offers_no_release_below_the_floor() -> Result<()> {
    let (stage, _) = Stage::serving(2).await?;
    let drained = &stage.fleet.agents[1];
    let link = drained.state.join("current/web");
    done(&stage, &[0], &format!("hosts drain {} --wait", drained.host)).await?;
    assert!(link.is_symlink());
    let source = release(&stage, &Recipe::good("two"), "[schema]\ngeneration = 1\ntolerates = 1")?;
    done(&stage, &[0], &format!("push {source} --downtime --wait")).await?;
    tests::within("the link is removed", async || (!link.is_symlink()).then_some(())).await?;
    ends_with(
        &stage,
        &[],
        1,
        &format!("run --host {} -- true", drained.host),
        (5, "below the minimum schema version"),
    )
    .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_command_runs_during_a_downtime_and_an_undone_migration_runs_again() -> Result<()> {
    let (stage, _) = Stage::serving(1).await?;
    let source = stage.release(&Recipe::good("two"))?;
    let gate = stage.dir().join("gate");
    let script = format!("#!/bin/sh\ntouch {gate:?}\nwhile [ -e {gate:?} ]; do sleep 0.1; done\n");
    fs::write(format!("{source}/bin/migrate"), script)?;
    for _ in 0..2 {
        done(&stage, &[0], &format!("push {source} --downtime")).await?;
        tests::within("the migration runs", async || gate.exists().then_some(())).await?;
        assert_eq!(done(&stage, &[0], "run -- cat NAME").await?, "two\n");
        let id = done(&stage, &[0], "run -- printenv DEPLOYINATOR_RELEASE").await?;
        fs::remove_file(&gate)?;
        done(&stage, &[0], &format!("push {source} --wait")).await?;
        done(&stage, &[0], "stop --reason restore --yes --wait").await?;
        let set = "schema set 0 --reason restore --yes";
        ends_with(&stage, &[], 0, set, (0, "--undo")).await?;
        done(&stage, &[0], &format!("{set} --undo {}", id.trim())).await?;
        done(&stage, &[0], "rollback --wait").await?;
    }
    Ok(())
}
