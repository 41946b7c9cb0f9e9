//! The manifest key `container`, and the warnings that `push` prints with and without it.

use std::fs;

use anyhow::Result;
use ociimage::fake::Layer;
use serde_json::json;
use tests::{TestFleet, expect_exit, poll_until, run_ok};

use crate::fixture::{HEADLESS, deploy, image, run_in_image, save, start};

#[tokio::test(flavor = "multi_thread")]
async fn entry_point_wraps_commands_only_with_key() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, "").await?;
    let config = json!({ "Entrypoint": ["env", "DB=production"], "Cmd": null });
    let manifest = format!(
        "migrate = ['sh', '-c', 'echo migrate=$DB > /data/migrate']\n{HEADLESS}persistent = ['/data']\n\
         command = ['sh', '-c', 'trap exit TERM; echo serve=$DB > /data/serve; sleep 1000 & wait']\n"
    );
    for (key, database) in [("", ""), ("container = {}", "production")] {
        let output = deploy(&fixture, "one", &format!("{manifest}{key}"), &config).await?;
        assert_eq!(output.contains("without the image's entry point"), key.is_empty(), "{output}");
        let expected = format!("migrate={database}\nserve={database}\nrun={database}\n");
        let script = "cat /data/migrate /data/serve; echo run=$DB";
        let has_run =
            async || run_in_image(&fixture, script).await.ok().filter(|found| *found == expected);
        poll_until("each command has written its database", has_run).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn push_warnings_depend_on_manifest_keys() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, "").await?;
    let config = json!({ "Entrypoint": ["env"], "Volumes": { "/data": {}, "/var/tmp": {} } });
    let warnings = ["unlike with Docker", "will be lost", "has no effect", "names it again"];
    for (keys, expected) in [
        ("writable = ['/data']\ncommand = ['true']", None),
        ("writable = ['cache']", Some("unlike with Docker")),
        ("entrypoint = ['env']\ncommand = ['true']\npersistent = ['/data']", None),
        ("entrypoint = ['env']", Some("unlike with Docker")),
        ("container = {}", Some("will be lost")),
        ("container = {}\npersistent = ['/data']", None),
        ("container = {}\npersistent = ['/data']\nwritable = ['cache']", Some("has no effect")),
        ("container = {}\npersistent = ['/data']\ncommand = ['/bin/env']", Some("names it again")),
    ] {
        let saved = save(&fixture, &image("one", &format!("{HEADLESS}{keys}"), &config))?;
        let output = run_ok(&fixture, &[0], &format!("push {saved} --dry-run")).await?;
        let found: Vec<_> =
            warnings.into_iter().filter(|warning| output.contains(warning)).collect();
        assert_eq!(found, expected.as_slice(), "{keys}: {output}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn s6_overlay_gets_a_warning_without_key() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, "").await?;
    for key in ["", "container = {}"] {
        let mut image =
            image("one", &format!("{HEADLESS}{key}"), &json!({ "Entrypoint": ["/init"] }));
        let layer =
            Layer::default().file("init", 0o755, "#!/bin/sh\n").folder("etc/s6-overlay", 0o755);
        image.layers.push(layer.finish());
        let output =
            run_ok(&fixture, &[0], &format!("push {} --dry-run", save(&fixture, &image)?)).await?;
        for text in ["s6-overlay is not process 1", "under persistent"] {
            assert_eq!(output.contains(text), key.is_empty(), "{output}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn exposed_port_80_needs_port_on_hosts() -> Result<()> {
    let config = json!({ "ExposedPorts": { "80/tcp": {} } });
    let fixture = start(TestFleet::headless(1, "")?, "").await?;
    let push = format!("push {}", save(&fixture, &image("one", "", &config))?);
    expect_exit(&fixture, &[], 0, &push, (5, "cannot listen below 1024")).await?;

    let fixture = start(TestFleet::headless(1, "")?, "port = 8100").await?;
    deploy(&fixture, "one", "", &config).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_removes_abandoned_roots() -> Result<()> {
    let fixture = TestFleet::headless(1, "")?;
    let root = fixture.fleet.agents[0].state.join("images/gone/roots/left");
    fs::create_dir_all(root.join("upper"))?;
    let fixture = start(fixture, "").await?;
    poll_until("agent startup removes the root", async || (!root.exists()).then_some(())).await?;

    fs::create_dir_all(root.join("upper"))?;
    deploy(&fixture, "one", HEADLESS, &json!({ "Cmd": ["sleep", "1000"] })).await?;
    poll_until("garbage collection removes the root", async || (!root.exists()).then_some(())).await
}

#[tokio::test(flavor = "multi_thread")]
async fn job_runs_in_image_behind_entry_point() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, "").await?;
    let config = json!({ "Entrypoint": ["env", "DB=production"], "Cmd": ["sleep", "1000"] });
    let manifest = format!(
        "{HEADLESS}container = {{}}\n[job.report]\nschedule = '0 0 29 2 *'\n\
         command = ['sh', '-c', 'echo $DEPLOYINATOR_JOB $DB $(cat /app/name)']\n"
    );
    deploy(&fixture, "one", &manifest, &config).await?;
    expect_exit(&fixture, &[], 0, "run --job report", (0, "report production one")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn job_reports_killed_processes() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, "").await?;
    for key in ["", "container = {}"] {
        let manifest = format!(
            "{HEADLESS}{key}\n[job.tidy]\nschedule = '0 0 29 2 *'\ncommand = ['sh', '-c', 'true']\n\
             [job.report]\nschedule = '0 0 29 2 *'\ncommand = ['sh', '-c', 'sleep 600 &']\n"
        );
        deploy(&fixture, "one", &manifest, &json!({ "Cmd": ["sleep", "1000"] })).await?;
        assert!(!run_ok(&fixture, &[0], "run --job tidy").await?.contains("killed"));
        expect_exit(&fixture, &[], 0, "run --job report", (0, "were killed")).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn job_stays_process_1_with_s6_overlay() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, "").await?;
    let manifest = format!(
        "{HEADLESS}container = {{}}\n[job.report]\nschedule = '0 0 29 2 *'\n\
         command = ['sh', '-c', 'echo pid=$$.']\n"
    );
    let mut image = image("one", &manifest, &json!({ "Cmd": ["sleep", "1000"] }));
    image.layers.push(Layer::default().folder("etc/s6-overlay", 0o755).finish());
    run_ok(&fixture, &[0], &format!("push {} --wait", save(&fixture, &image)?)).await?;
    expect_exit(&fixture, &[], 0, "run --job report", (0, "pid=1.")).await.map(drop)
}
