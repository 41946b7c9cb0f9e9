//! `remove`, in a fleet whose files the user edits.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::Path,
    process::Command,
};

use anyhow::Result;
use rustix::process::Signal;
use tests::{Stage, done, ends_with, says, typed, within};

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
async fn fixture(hosts: usize) -> Result<Stage> {
    let (stage, _) = Stage::serving(hosts).await?;
    let root = stage.dir().join("blog");
    fs::create_dir_all(root.join("bin"))?;
    fs::write(
        root.join("bin/serve"),
        format!("#!/bin/sh\necho {MARKER}\ntouch uploads/photo\nexec sleep 1000\n"),
    )?;
    fs::set_permissions(root.join("bin/serve"), fs::Permissions::from_mode(0o755))?;
    fs::write(root.join("deployinator.toml"), MANIFEST)?;
    fs::write(stage.dir().join("blog.env"), format!("TOKEN=secret-{MARKER}\n"))?;
    fs::write(stage.dir().join("quick.toml"), "soak = '500ms'\n")?;
    for host in 0..hosts {
        declare(&stage, host, &["blog", "mailer"]).await?;
    }
    done(&stage, &[0], &format!("secrets import {}/blog.env --service blog", stage.dir().display())).await?;
    push(&stage).await?;
    Ok(stage)
}

async fn push(stage: &Stage) -> Result<String> {
    let dir = stage.dir().display();
    done(stage, &[0], &format!("push {dir}/blog --policy {dir}/quick.toml --wait")).await
}

/// Sets the services that a host has besides `web`, and waits until the fleet knows.
async fn declare(stage: &Stage, host: usize, services: &[&str]) -> Result<()> {
    let file = &stage.fleet.agents[host].config;
    let mut text = fs::read_to_string(file)?.replace("[service.blog]", "").replace("[service.mailer]", "");
    text.extend(services.iter().map(|name| format!("\n[service.{name}]")));
    fs::write(file, text)?;
    stage.fleet.signal(host, Signal::HUP)?;
    within("the host declares its services", async || {
        let status = stage.fleet.status_of(0).await.ok()?;
        let declared = status.services.iter().filter(|it| it.host(&format!("h{}", host + 1)).is_some());
        (declared.count() == services.len() + 1).then_some(())
    })
    .await
}

fn files_with(text: &str, folder: &Path) -> Result<String> {
    Ok(String::from_utf8(Command::new("grep").args(["-rls", text]).arg(folder).output()?.stdout)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn remove_deletes_everything_except_data() -> Result<()> {
    let stage = fixture(1).await?;
    let state = &stage.fleet.agents[0].state;
    let pid = within("the blog has a pid", async || {
        stage.fleet.status_of(0).await.ok()?.service("blog")?.hosts[0].pid
    })
    .await?;
    let load = stage.load()?;
    ends_with(&stage, &[], 0, "remove blgo --yes", (5, "blgo")).await?;
    ends_with(&stage, &[], 0, "remove blog --yes", (5, "still in the configuration of h1")).await?;

    declare(&stage, 0, &[]).await?;
    says(&stage, "status", "no longer needed").await?;
    ends_with(&stage, &[], 0, "remove blog mailer", (64, "last copy of the secrets of blog: TOKEN")).await?;
    assert!(fs::exists(format!("/proc/{pid}"))?);
    ends_with(&stage, &[], 0, "remove blog mailer --yes", (0, "h1 keeps")).await?;
    assert!(!fs::exists(format!("/proc/{pid}"))?);
    assert_eq!(files_with(MARKER, state)?, "");
    assert!(state.join("data/blog/uploads/photo").exists());
    let status = async || typed(&stage, &[0], "status --check").await.ok();
    within("the blog leaves the status", async || {
        status().await.filter(|(code, text)| *code == 0 && !text.contains("blog"))
    })
    .await?;

    fs::write(state.join("data/blog/drafts/post"), "")?;
    declare(&stage, 0, &["blog", "mailer"]).await?;
    let manifest = stage.dir().join("blog/deployinator.toml");
    fs::write(&manifest, MANIFEST.replace("name = 'blog'", "name = 'wiki'"))?;
    let refusal = push(&stage).await.unwrap_err().to_string();
    assert!(refusal.contains("--rename-from blog"), "{refusal}");
    fs::write(&manifest, MANIFEST)?;
    push(&stage).await?;
    assert!(state.join("current/blog/drafts/post").exists());
    assert_eq!(load.stop().await.failed, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn delete_data_keeps_shared_and_linked_folders() -> Result<()> {
    let stage = fixture(1).await?;
    let state = &stage.fleet.agents[0].state;
    symlink(stage.dir().join("blog"), state.join("data/blog/external"))?;
    declare(&stage, 0, &["mailer"]).await?;
    let output = done(&stage, &[0], "remove blog --yes --delete-data").await?;
    assert!(output.contains("uploads (used by mailer)") && output.contains("blog (linked)"), "{output}");
    assert!(!state.join("data/blog/drafts").exists());
    assert!(state.join("data/mailer/uploads/photo").exists());
    assert!(stage.dir().join("blog/bin/serve").exists());
    done(&stage, &[0], "restart mailer --wait").await?;

    declare(&stage, 0, &[]).await?;
    done(&stage, &[0], "remove blog mailer --yes --delete-data").await?;
    assert!(!state.join("data/blog").exists() && !state.join("data/mailer").exists());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn delete_data_keeps_the_folder_of_a_stopped_partner() -> Result<()> {
    let stage = fixture(1).await?;
    let data = stage.fleet.agents[0].state.join("data");
    done(&stage, &[0], "stop mailer --reason test --wait --yes").await?;
    declare(&stage, 0, &[]).await?;
    let delete_blog = "remove blog --yes --delete-data";
    ends_with(&stage, &[], 0, delete_blog, (0, "uploads (used by mailer)")).await?;
    done(&stage, &[0], "remove mailer --yes").await?;
    done(&stage, &[0], delete_blog).await?;
    assert!(data.join("mailer/uploads/photo").exists());

    done(&stage, &[0], "remove blog mailer --yes --delete-data").await?;
    assert!(!data.join("blog").exists() && !data.join("mailer").exists());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_unreachable_host_deletes_the_service_when_it_returns() -> Result<()> {
    let mut stage = fixture(3).await?;
    declare(&stage, 2, &[]).await?;
    stage.fleet.stop(2).await?;
    says(&stage, "status web", "unreachable").await?;
    let command = "remove blog mailer --host h3 --yes";
    let output = ends_with(&stage, &[], 0, command, (1, "h3 is unreachable")).await?;
    assert!(!output.contains("last copy"), "{output}");

    stage.fleet.start(2)?;
    let files = |host: usize| files_with(MARKER, &stage.fleet.agents[host].state);
    within("h3 deletes the files", async || files(2).ok().filter(String::is_empty)).await?;
    assert!(files(0)?.contains("secrets"));
    done(&stage, &[0], "restart blog --wait").await.map(drop)
}
