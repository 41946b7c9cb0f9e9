//! The manifest key `assets`, tested with BusyBox's web server in both directory releases and
//! images.

use std::{
    cell::Cell, collections::BTreeSet, fs, net::SocketAddr, os::unix::fs::symlink, time::Duration,
};

use anyhow::{Result, ensure};
use demo::fleet::SERVICE_PORT;
use ociimage::fake::Layer;
use rustix::process::Signal;
use serde_json::json;
use tests::{AgentCommand, TestFleet, expect_exit, http, poll_until, run_ok, wait_for_output};
use tokio::time::sleep;

use crate::fixture::{image, run_in_image, save, start};

const WEB: &str = "version = 1\n[service.web]\nport = 8100\nprobe = { kind = 'tcp' }\nsoak = '1s'\n\
    command = ['sh', '-c', 'busybox httpd -f -p $DEMO_BIND:$PORT -h public & trap exit TERM; wait']\n";
const ASSETS: &str = "assets = 'public/assets'\n";

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Folder,
    Image,
    Container,
}

/// Builds a release whose `index.html` contains only the URL path of its script. Returns the
/// command that pushes it.
fn push_command(fixture: &TestFleet, kind: Kind, name: &str, keys: &str) -> Result<String> {
    let container = if kind == Kind::Container { "container = {}" } else { "" };
    let files = [
        ("deployinator.toml".to_owned(), format!("{WEB}{keys}\n{container}")),
        ("public/index.html".to_owned(), format!("/assets/js/{name}.js")),
        (format!("public/assets/js/{name}.js"), name.to_owned()),
        ("public/assets/own.txt".to_owned(), name.to_owned()),
    ];
    if kind == Kind::Folder {
        let root = fixture.dir().join(name);
        fs::create_dir_all(root.join("public/assets/js"))?;
        files.iter().try_for_each(|(path, text)| fs::write(root.join(path), text))?;
        return Ok(format!("push {} --wait", root.display()));
    }
    let mut layer = Layer::default().owner(1000).folder("app/public/assets/js", 0o755);
    for (path, text) in files {
        layer = layer.file(&format!("app/{path}"), 0o644, text);
    }
    let mut image = image(name, "", &json!({}));
    image.layers.push(layer.finish());
    Ok(format!("push {} --wait", save(fixture, &image)?))
}

async fn get(fixture: &TestFleet, host: usize, path: &str) -> Result<(u16, String)> {
    http(
        SocketAddr::new(fixture.fleet.agents[host].address.ip(), SERVICE_PORT),
        &format!("GET {path}"),
    )
    .await
}

/// Runs a command. Meanwhile, it loads each host's page, and asks each host for the script of every
/// page seen so far.
async fn browse_during(fixture: &TestFleet, command: &str) -> Result<()> {
    let is_done = Cell::new(false);
    let run = async { run_ok(fixture, &[0], command).await.map(|_| is_done.set(true)) };
    let browse = async {
        let mut scripts = BTreeSet::new();
        let mut saw_both = false;
        while !is_done.get() {
            let mut pages = BTreeSet::new();
            for host in 0..2 {
                // Without a balancer, requests to a restarting host fail, so errors are ignored.
                pages.extend(
                    get(fixture, host, "/")
                        .await
                        .ok()
                        .map(|(_, page)| page)
                        .filter(|page| !page.is_empty()),
                );
                scripts.extend(pages.clone());
                for script in &scripts {
                    if let Ok((status, _)) = get(fixture, host, script).await {
                        ensure!(
                            status == 200,
                            "{command}: host {host} answered {status} for {script}"
                        );
                    }
                }
            }
            saw_both |= pages.len() == 2;
            sleep(Duration::from_millis(30)).await;
        }
        ensure!(saw_both, "{command}: the releases never served together");
        Ok(())
    };
    tokio::try_join!(run, browse).map(drop)
}

async fn update_and_roll_back(kind: Kind) -> Result<()> {
    let fixture = start(TestFleet::headless(2, "")?, "").await?;
    run_ok(&fixture, &[0], &push_command(&fixture, kind, "one", ASSETS)?).await?;
    browse_during(&fixture, &push_command(&fixture, kind, "two", ASSETS)?).await?;
    assert_eq!(get(&fixture, 0, "/assets/own.txt").await?.1, "two");
    browse_during(&fixture, "rollback --wait").await?;
    assert_eq!(get(&fixture, 0, "/assets/own.txt").await?.1, "one");
    assert_eq!(get(&fixture, 0, "/assets/js/two.js").await?.1, "two");
    if kind != Kind::Folder {
        assert!(
            run_in_image(&fixture, "touch public/assets/js/new 2>&1 || true")
                .await?
                .contains("Read-only")
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn folder_assets_stay_available_during_rollouts() -> Result<()> {
    update_and_roll_back(Kind::Folder).await
}

#[tokio::test(flavor = "multi_thread")]
async fn image_assets_stay_available_during_rollouts() -> Result<()> {
    update_and_roll_back(Kind::Image).await
}

#[tokio::test(flavor = "multi_thread")]
async fn container_assets_stay_available_during_rollouts() -> Result<()> {
    update_and_roll_back(Kind::Container).await
}

async fn publish_and_withdraw(kind: Kind) -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, "").await?;
    let run = async |command: &str| run_ok(&fixture, &[0], command).await;
    let status = async || get(&fixture, 0, "/assets/js/two.js").await.map(|(status, _)| status);
    run(&push_command(&fixture, kind, "one", ASSETS)?).await?;
    let push = push_command(&fixture, kind, "two", ASSETS)?;
    assert!(run(&push.replace("--wait", "--dry-run")).await?.contains("become public"));

    run("freeze --reason sale").await?;
    run(&push.replace(" --wait", "")).await?;
    wait_for_output(&fixture, "status --output json", r#""frozen""#).await?;
    assert_eq!(status().await?, 404, "during the freeze");
    run("abort web").await?;
    run("thaw").await?;
    run("restart web --wait").await?;
    assert_eq!(status().await?, 404, "after the abort");

    run(&push).await?;
    let variables = run("run web -- busybox env").await?;
    let id = variables.lines().find_map(|it| it.strip_prefix("DEPLOYINATOR_RELEASE=")).unwrap();
    run("rollback --wait").await?;
    let output = run(&format!("quarantine add {id} web --reason embargo")).await?;
    assert!(output.contains("may still offer its assets"), "{output}");
    wait_for_output(&fixture, "status", "still offers assets").await?;
    assert_eq!(status().await?, 200, "under the running process");
    run("restart web --wait").await?;
    assert_eq!(status().await?, 404, "after the restart");
    let is_cleared = async || run("status").await.ok().filter(|it| !it.contains("still offers"));
    poll_until("the notice is gone", is_cleared).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn folder_assets_obey_freeze_and_quarantine() -> Result<()> {
    publish_and_withdraw(Kind::Folder).await
}

#[tokio::test(flavor = "multi_thread")]
async fn container_assets_obey_freeze_and_quarantine() -> Result<()> {
    publish_and_withdraw(Kind::Container).await
}

#[tokio::test(flavor = "multi_thread")]
async fn quarantining_rollback_withdraws_assets() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, "").await?;
    for name in ["one", "two"] {
        run_ok(&fixture, &[0], &push_command(&fixture, Kind::Folder, name, ASSETS)?).await?;
    }
    run_ok(&fixture, &[0], "rollback --quarantine --reason embargo --wait").await?;
    assert_eq!(get(&fixture, 0, "/assets/js/two.js").await?.0, 404);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn advised_push_withdraws_assets() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, "").await?;
    let run = async |command: &str| run_ok(&fixture, &[0], command).await;
    let push = async |name: &str| run(&push_command(&fixture, Kind::Folder, name, ASSETS)?).await;
    push("one").await?;
    let variables = run("run web -- busybox env").await?;
    let id = variables.lines().find_map(|it| it.strip_prefix("DEPLOYINATOR_RELEASE=")).unwrap();
    push("two").await?;
    run(&format!("quarantine add {id} web --reason embargo")).await?;
    wait_for_output(&fixture, "status", "push a new release without them").await?;

    push("three").await?;
    assert_eq!(get(&fixture, 0, "/assets/js/one.js").await?.0, 404);
    let is_cleared = async || run("status").await.ok().filter(|it| !it.contains("still offers"));
    poll_until("the notice is gone", is_cleared).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn new_host_offers_the_previous_assets() -> Result<()> {
    let mut fixture = start(TestFleet::headless(1, "")?, "").await?;
    for name in ["one", "two"] {
        run_ok(&fixture, &[0], &push_command(&fixture, Kind::Container, name, ASSETS)?).await?;
    }
    let new = fixture.fleet.add()?;
    let daemon = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[new].config);
    daemon.replace(&format!("port = {SERVICE_PORT}\n"), "")?;
    daemon.replace("probe = { kind = \"http\", path = \"/healthz\" }", "")?;
    fixture.fleet.start(new)?;
    let script = async || {
        get(&fixture, new, "/assets/js/one.js").await.ok().filter(|(status, _)| *status == 200)
    };
    poll_until("the new host offers the old script", script).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn undeclared_older_assets_stay_until_service_removal() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, "").await?;
    run_ok(&fixture, &[0], &push_command(&fixture, Kind::Folder, "one", "")?).await?;
    run_ok(&fixture, &[0], &push_command(&fixture, Kind::Image, "two", ASSETS)?).await?;
    assert_eq!(get(&fixture, 0, "/assets/js/one.js").await?.1, "one");
    let saved = fixture.fleet.agents[0].state.join("mirrors/web/.deployinator-assets");
    assert!(saved.exists());
    let daemon = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config);
    daemon.replace("[service.web]", "[service.other]")?;
    fixture.fleet.signal(0, Signal::HUP)?;
    wait_for_output(&fixture, "status", "no longer needed").await?;
    run_ok(&fixture, &[0], "remove web --yes").await?;
    poll_until("the assets are deleted", async || (!saved.exists()).then_some(())).await
}

#[tokio::test(flavor = "multi_thread")]
async fn unusable_folder_is_refused() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, "").await?;
    push_command(&fixture, Kind::Folder, "bad", "")?;
    symlink("public", fixture.dir().join("bad/link"))?;
    for (kind, keys, refusal) in [
        (Kind::Folder, "assets = 'dist'", "has no folder dist"),
        (Kind::Folder, "assets = 'link/assets'", "link is a link"),
        (Kind::Folder, "assets = '/public'", "is not inside the release"),
        (Kind::Image, "assets = 'dist'", "has no folder dist"),
        (Kind::Image, "assets = '/tmp'", "is a system folder"),
        (
            Kind::Image,
            "assets = 'public/assets'\npersistent = ['/app/public']",
            "overlaps /app/public",
        ),
    ] {
        expect_exit(&fixture, &[], 0, &push_command(&fixture, kind, "bad", keys)?, (5, refusal))
            .await?;
    }
    Ok(())
}
