//! A release's `[environment]`, `service.NAME.command`, and the link to the current release.

use std::{fs, path::Path};

use anyhow::Result;
use demo::releases::{Defect, Recipe};
use tests::{AgentCommand, TestFleet, expect_exit, run_ok, service_pid, wait_for_output};

fn release(fixture: &TestFleet, recipe: &Recipe, manifest: &str) -> Result<String> {
    let source = fixture.release(recipe)?;
    fs::write(Path::new(&source).join("deployinator.toml"), manifest)?;
    Ok(source)
}

#[tokio::test(flavor = "multi_thread")]
async fn variables_and_current_link_follow_the_release() -> Result<()> {
    let fixture = TestFleet::formed(1).await?;
    let start_log = fixture.dir().join("seen");
    let link = fixture.fleet.agents[0].state.join("current/web");
    let bad = Recipe { bad: Some(Defect::Exit), ..Recipe::good("bad") };
    fixture
        .watch(&fixture.push(&fixture.release(&bad)?, tests::policy()).await?)
        .wait_for_end()
        .await?;
    assert!(!link.is_symlink());
    let prelude = format!("echo \"${{0##*/}} $A $B $PATH\" >> {start_log:?}");
    for name in ["one", "two"] {
        // The service is healthy only with the host's value of DEMO_BIND.
        let manifest = format!(
            "[environment]\nA = '{name}'\nB = 'any'\nPATH = '/bin'\nDEMO_BIND = 'invalid'\n[environment.demo]\nB = 'demo'\n[environment.other]\nB = 'other'"
        );
        let source = release(
            &fixture,
            &Recipe { prelude: prelude.clone(), ..Recipe::good(name) },
            &manifest,
        )?;
        fs::write(Path::new(&source).join("bin/migrate"), format!("#!/bin/sh\n{prelude}\n"))?;
        run_ok(&fixture, &[0], &format!("push {source} --wait")).await?;
        assert_eq!(fs::read_to_string(link.join("NAME"))?.trim(), name);
    }
    run_ok(&fixture, &[0], "rollback --wait").await?;
    let starts = ["migrate one", "serve one", "migrate two", "serve two", "serve one"];
    assert_eq!(
        fs::read_to_string(start_log)?,
        starts.map(|it| format!("{it} demo /bin\n")).concat()
    );
    assert_eq!(run_ok(&fixture, &[0], "run -- printenv A").await?, "one\n");
    assert_eq!(fs::read_to_string(link.join("NAME"))?, "one\n");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn invalid_manifest_does_not_stop_the_service() -> Result<()> {
    let (fixture, _) = TestFleet::serving(1).await?;
    let pid = service_pid(&fixture.fleet.agents[0])?;
    let source = release(&fixture, &Recipe::good("two"), "[environment]\nPORT = '1'")?;
    let refusal = "deployinator.toml: variable \"PORT\" is set by Deployinator";
    expect_exit(&fixture, &[], 0, &format!("push {source}"), (5, refusal)).await?;
    assert_eq!((service_pid(&fixture.fleet.agents[0])?, fixture.migration_count("two")), (pid, 0));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn command_replaces_bin_serve_and_is_validated() -> Result<()> {
    for socket in ["own", "held"] {
        let mut fixture = TestFleet::headless(1, "")?;
        let daemon = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config);
        daemon.replace("[service.web]", &format!("[service.web]\nsocket = '{socket}'"))?;
        fixture.fleet.start_all()?;
        fixture.fleet.wait_until_formed().await?;
        fixture.serve(&Recipe::good("one")).await?;
        let arguments_file = fixture.dir().join("seen");
        let prelude = format!("printf '%s,' \"${{0##*/}}\" \"$@\" > {arguments_file:?}");
        let source = fixture.release(&Recipe { prelude, ..Recipe::good("two") })?;
        fs::copy(format!("{source}/bin/serve"), format!("{source}/bin/worker"))?;
        expect_exit(&fixture, &[], 0, &format!("push {source} --wait"), (0, "completed")).await?;
        daemon.replace(
            "[service.web]",
            "[service.web]\ncommand = ['bin/typo', 'a b', '', '$PORT']",
        )?;
        assert!(format!("{:?}", daemon.check().await?).contains("no executable bin/typo"));
        daemon.replace("bin/typo", "bin/worker")?;
        wait_for_output(&fixture, "status", "at its next change: command").await?;
        run_ok(&fixture, &[0], "restart --wait").await?;
        assert_eq!(fs::read_to_string(arguments_file)?, "worker,a b,,$PORT,");

        let pid = service_pid(&fixture.fleet.agents[0])?;
        run_ok(&fixture, &[0], "rollback").await?;
        wait_for_output(&fixture, "status", "no executable bin/worker").await?;
        assert_eq!(service_pid(&fixture.fleet.agents[0])?, pid);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn drained_host_offers_no_release_below_the_floor() -> Result<()> {
    let (fixture, _) = TestFleet::serving(2).await?;
    let drained = &fixture.fleet.agents[1];
    let link = drained.state.join("current/web");
    run_ok(&fixture, &[0], &format!("hosts drain {} --wait", drained.host)).await?;
    assert!(link.is_symlink());
    let source =
        release(&fixture, &Recipe::good("two"), "[schema]\ngeneration = 1\ntolerates = 1")?;
    run_ok(&fixture, &[0], &format!("push {source} --downtime --wait")).await?;
    tests::poll_until("the link is removed", async || (!link.is_symlink()).then_some(())).await?;
    expect_exit(
        &fixture,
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
async fn run_works_in_downtime_and_undone_migration_reruns() -> Result<()> {
    let (fixture, _) = TestFleet::serving(1).await?;
    let source = fixture.release(&Recipe::good("two"))?;
    let gate = fixture.dir().join("gate");
    let script = format!("#!/bin/sh\ntouch {gate:?}\nwhile [ -e {gate:?} ]; do sleep 0.1; done\n");
    fs::write(format!("{source}/bin/migrate"), script)?;
    for _ in 0..2 {
        run_ok(&fixture, &[0], &format!("push {source} --downtime")).await?;
        tests::poll_until("the migration runs", async || gate.exists().then_some(())).await?;
        assert_eq!(run_ok(&fixture, &[0], "run -- cat NAME").await?, "two\n");
        let id = run_ok(&fixture, &[0], "run -- printenv DEPLOYINATOR_RELEASE").await?;
        fs::remove_file(&gate)?;
        run_ok(&fixture, &[0], &format!("push {source} --wait")).await?;
        run_ok(&fixture, &[0], "stop --reason restore --yes --wait").await?;
        let set = "schema set 0 --reason restore --yes";
        expect_exit(&fixture, &[], 0, set, (0, "--undo")).await?;
        run_ok(&fixture, &[0], &format!("{set} --undo {}", id.trim())).await?;
        run_ok(&fixture, &[0], "rollback --wait").await?;
    }
    Ok(())
}
