//! The `remove` command, in a fleet where the user edits the hosts' configuration files by hand.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::Path,
    process::Command,
};

use anyhow::Result;
use rustix::process::Signal;
use tests::{TestFleet, expect_exit, poll_until, run_cli, run_ok, wait_for_output};

const MARKER: &str = "marker-of-the-blog";
const MANIFEST: &str = "version = 1
name = 'blog'
[service.blog]
instances = 2
persistent = ['uploads', 'drafts']
[service.mailer]
persistent = ['uploads']
";

/// Hosts that serve `web`, and a second application with two services, a secret and data.
async fn set_up(hosts: usize) -> Result<TestFleet> {
    let (fixture, _) = TestFleet::serving(hosts).await?;
    let root = fixture.dir().join("blog");
    fs::create_dir_all(root.join("bin"))?;
    fs::write(
        root.join("bin/serve"),
        format!("#!/bin/sh\necho {MARKER}\ntouch uploads/photo\nexec sleep 1000\n"),
    )?;
    fs::set_permissions(root.join("bin/serve"), fs::Permissions::from_mode(0o755))?;
    fs::write(root.join("deployinator.toml"), MANIFEST)?;
    fs::write(fixture.dir().join("blog.env"), format!("TOKEN=secret-{MARKER}\n"))?;
    fs::write(fixture.dir().join("quick.toml"), "soak = '500ms'\n")?;
    for host in 0..hosts {
        declare(&fixture, host, &["blog", "mailer"]).await?;
    }
    run_ok(
        &fixture,
        &[0],
        &format!("secrets import {}/blog.env --service blog", fixture.dir().display()),
    )
    .await?;
    push(&fixture).await?;
    Ok(fixture)
}

async fn push(fixture: &TestFleet) -> Result<String> {
    let dir = fixture.dir().display();
    run_ok(fixture, &[0], &format!("push {dir}/blog --policy {dir}/quick.toml --wait")).await
}

/// Sets the services that a host has besides `web`, and waits until the fleet knows.
async fn declare(fixture: &TestFleet, host: usize, services: &[&str]) -> Result<()> {
    let file = &fixture.fleet.agents[host].config;
    let mut text = fs::read_to_string(file)?;
    for name in ["blog", "mailer", "news", "store"] {
        text = text.replace(&format!("[service.{name}]"), "");
    }
    text.extend(services.iter().map(|name| format!("\n[service.{name}]")));
    fs::write(file, text)?;
    fixture.fleet.signal(host, Signal::HUP)?;
    poll_until("the host declares its services", async || {
        let status = fixture.fleet.status_of(0).await.ok()?;
        let declared =
            status.services.iter().filter(|it| it.host(&format!("h{}", host + 1)).is_some());
        (declared.count() == services.len() + 1).then_some(())
    })
    .await
}

fn files_with(text: &str, folder: &Path) -> Result<String> {
    Ok(String::from_utf8(Command::new("grep").args(["-rls", text]).arg(folder).output()?.stdout)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn remove_deletes_everything_except_data() -> Result<()> {
    let fixture = set_up(1).await?;
    let state = &fixture.fleet.agents[0].state;
    let pid = poll_until("the blog has a pid", async || {
        fixture.fleet.status_of(0).await.ok()?.service("blog")?.hosts[0].pid
    })
    .await?;
    let load = fixture.load()?;
    expect_exit(&fixture, &[], 0, "remove blgo --yes", (5, "blgo")).await?;
    expect_exit(&fixture, &[], 0, "remove blog --yes", (5, "still in the configuration of h1"))
        .await?;

    declare(&fixture, 0, &[]).await?;
    wait_for_output(&fixture, "status", "no longer needed").await?;
    expect_exit(
        &fixture,
        &[],
        0,
        "remove blog mailer",
        (64, "last copy of the secrets of blog: TOKEN"),
    )
    .await?;
    assert!(fs::exists(format!("/proc/{pid}"))?);
    expect_exit(&fixture, &[], 0, "remove blog mailer --yes", (0, "h1 keeps")).await?;
    assert!(!fs::exists(format!("/proc/{pid}"))?);
    assert_eq!(files_with(MARKER, state)?, "");
    assert!(state.join("data/blog/uploads/photo").exists());
    let status = async || run_cli(&fixture, &[0], "status --check").await.ok();
    poll_until("the blog leaves the status", async || {
        status().await.filter(|(code, text)| *code == 0 && !text.contains("blog"))
    })
    .await?;

    fs::write(state.join("data/blog/drafts/post"), "")?;
    declare(&fixture, 0, &["blog", "mailer"]).await?;
    let manifest = fixture.dir().join("blog/deployinator.toml");
    fs::write(&manifest, MANIFEST.replace("name = 'blog'", "name = 'wiki'"))?;
    let refusal = push(&fixture).await.unwrap_err().to_string();
    assert!(refusal.contains("--rename-from blog"), "{refusal}");
    fs::write(&manifest, MANIFEST)?;
    push(&fixture).await?;
    assert!(state.join("current/blog/drafts/post").exists());
    assert_eq!(load.stop().await.failed, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn delete_data_keeps_shared_and_linked_folders() -> Result<()> {
    let fixture = set_up(1).await?;
    let state = &fixture.fleet.agents[0].state;
    symlink(fixture.dir().join("blog"), state.join("data/blog/external"))?;
    declare(&fixture, 0, &["mailer"]).await?;
    let output = run_ok(&fixture, &[0], "remove blog --yes --delete-data").await?;
    assert!(
        output.contains("uploads (used by mailer)") && output.contains("blog (linked)"),
        "{output}"
    );
    assert!(!state.join("data/blog/drafts").exists());
    assert!(state.join("data/mailer/uploads/photo").exists());
    assert!(fixture.dir().join("blog/bin/serve").exists());
    run_ok(&fixture, &[0], "restart mailer --wait").await?;

    declare(&fixture, 0, &[]).await?;
    run_ok(&fixture, &[0], "remove blog mailer --yes --delete-data").await?;
    assert!(!state.join("data/blog").exists() && !state.join("data/mailer").exists());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn delete_data_finishes_an_interrupted_restore() -> Result<()> {
    let fixture = set_up(1).await?;
    let state = &fixture.fleet.agents[0].state;
    declare(&fixture, 0, &["mailer"]).await?;

    // A crash right after a restore's commit leaves these files.
    let workspace = state.join("data/blog/.deployinator-restore-1-uploads");
    fs::create_dir_all(workspace.join("new"))?;
    fs::write(workspace.join("new/restored"), "")?;
    let journal = serde_json::json!({
        "services": ["blog", "mailer"],
        "swaps": [{ "folder": state.join("data/blog/uploads"), "workspace": workspace }],
        "is_committed": true,
    });
    fs::create_dir_all(state.join("restores"))?;
    fs::write(state.join("restores/1.json"), journal.to_string())?;

    run_ok(&fixture, &[0], "remove blog --yes --delete-data").await?;
    assert!(state.join("data/mailer/uploads/restored").exists());
    assert!(workspace.join("old/photo").exists());
    run_ok(&fixture, &[0], "restart mailer --wait").await?;

    declare(&fixture, 0, &[]).await?;
    run_ok(&fixture, &[0], "remove blog mailer --yes --delete-data").await?;
    assert!(!workspace.exists());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn delete_data_follows_a_chain_of_links() -> Result<()> {
    let fixture = set_up(1).await?;
    let data = fixture.fleet.agents[0].state.join("data");
    declare(&fixture, 0, &["mailer", "news", "store"]).await?;
    // A service that replaces `blog` links to the link of its partner.
    for name in ["news", "store"] {
        fs::create_dir_all(data.join(name))?;
        symlink(data.join("mailer/uploads"), data.join(name).join("uploads"))?;
    }
    declare(&fixture, 0, &[]).await?;

    let kept = "blog/uploads (until a later --delete-data for mailer and blog)";
    expect_exit(&fixture, &[], 0, "remove news --yes --delete-data", (0, kept)).await?;
    run_ok(&fixture, &[0], "remove blog mailer store --yes --delete-data").await?;
    assert!(!data.join("blog").exists());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn delete_data_keeps_the_folder_of_a_stopped_partner() -> Result<()> {
    let fixture = set_up(1).await?;
    let data = fixture.fleet.agents[0].state.join("data");
    run_ok(&fixture, &[0], "stop mailer --reason test --wait --yes").await?;
    declare(&fixture, 0, &[]).await?;
    let delete_blog = "remove blog --yes --delete-data";
    expect_exit(&fixture, &[], 0, delete_blog, (0, "uploads (used by mailer)")).await?;
    run_ok(&fixture, &[0], "remove mailer --yes").await?;
    run_ok(&fixture, &[0], delete_blog).await?;
    assert!(data.join("mailer/uploads/photo").exists());

    run_ok(&fixture, &[0], "remove blog mailer --yes --delete-data").await?;
    assert!(!data.join("blog").exists() && !data.join("mailer").exists());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn unreachable_host_deletes_service_on_return() -> Result<()> {
    let mut fixture = set_up(3).await?;
    declare(&fixture, 2, &[]).await?;
    fixture.fleet.stop(2).await?;
    wait_for_output(&fixture, "status web", "unreachable").await?;
    let command = "remove blog mailer --host h3 --yes";
    let output = expect_exit(&fixture, &[], 0, command, (1, "h3 is unreachable")).await?;
    assert!(!output.contains("last copy"), "{output}");

    fixture.fleet.start(2)?;
    let files = |host: usize| files_with(MARKER, &fixture.fleet.agents[host].state);
    poll_until("h3 deletes the files", async || files(2).ok().filter(String::is_empty)).await?;
    assert!(files(0)?.contains("secrets"));
    run_ok(&fixture, &[0], "restart blog --wait").await.map(drop)
}
