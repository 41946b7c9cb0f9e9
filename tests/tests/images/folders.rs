//! The persistent folders of images: their modes and owners, and how services share them.

use std::fs;

use anyhow::{Result, ensure};
use ociimage::fake::Layer;
use rustix::process::Signal;
use serde_json::json;
use tests::{OneDaemon, PATIENCE, Stage, done, ends_with, says, within};
use tokio::time::timeout;

use crate::fixture::{configure, image, inside, open_folder, save, sh, shell, start};

const SEPARATE: &str = "persistent = ['storage']\n";
const SHARED: &str = "persistent = ['storage']\ncontainer = {}\n";

fn web(keys: &str) -> String {
    format!("version = 1\n[service.web]\n{keys}")
}

fn both(keys: &str) -> String {
    format!("{}[service.worker]\n{keys}", web(keys))
}

/// One host with `web` and `worker`, each with these keys.
async fn fleet(web: &str, worker: &str) -> Result<Stage> {
    let stage = Stage::headless(1, &format!("[service.worker]\n{worker}"))?;
    sh(&format!("chmod 755 {}", stage.dir().display()))?;
    let stage = start(stage, web).await?;
    done(&stage, &[0], &format!("policy set {}/policy.toml worker", stage.dir().display())).await?;
    Ok(stage)
}

fn push_command(stage: &Stage, manifest: &str, user: &str) -> Result<String> {
    let mut image = image("shop", manifest, &json!({ "Cmd": ["sleep", "1000"], "User": user }));
    let layer = Layer::default()
        .folder("app/uploads", 0o777)
        .owner(1000)
        .folder("app/storage", 0o755)
        .file("app/storage/.keep", 0o644, "")
        .folder("app/database", 0o700);
    image.layers.push(layer.finish());
    Ok(format!("push {} --wait", save(stage, &image)?))
}

async fn push(stage: &Stage, manifest: &str) -> Result<String> {
    done(stage, &[0], &push_command(stage, manifest, "app")?).await
}

async fn push_directory(stage: &Stage, manifest: &str) -> Result<String> {
    let folder = open_folder(stage, "release")?;
    let manifest = manifest.replace("persistent", "command = ['sleep', '1000']\npersistent");
    fs::write(folder.join("deployinator.toml"), manifest)?;
    done(stage, &[0], &format!("push {} --wait", folder.display())).await
}

async fn in_worker(stage: &Stage, script: &str) -> Result<String> {
    let output = timeout(PATIENCE, shell(stage, "worker", script).output()).await??;
    ensure!(output.status.success(), "{script}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_folder_has_the_migration_and_survives_remove() -> Result<()> {
    let stage = fleet("", "").await?;
    push(&stage, &format!("migrate = ['sh', '-c', 'echo tables > storage/db']\n{}", both(SHARED))).await?;
    in_worker(&stage, "echo job >> storage/db").await?;
    assert_eq!(inside(&stage, "cat storage/db").await?, "tables\njob\n");
    assert!(!done(&stage, &[0], "status").await?.contains("separate"));

    let agent = &stage.fleet.agents[0];
    OneDaemon::new(stage.agent_program(), &agent.config).replace("[service.web]", "[service.other]")?;
    stage.fleet.signal(0, Signal::HUP)?;
    says(&stage, "status", "no longer needed").await?;
    ends_with(&stage, &[], 0, "remove web --yes --delete-data", (0, "storage (used by worker)")).await?;
    assert!(!agent.state.join("images/web/roots").exists());
    push(&stage, &format!("version = 1\n[service.worker]\n{SHARED}")).await?;
    assert_eq!(in_worker(&stage, "echo more >> storage/db; cat storage/db").await?, "tables\njob\nmore\n");

    OneDaemon::new(stage.agent_program(), &agent.config).replace("[service.worker]", "")?;
    stage.fleet.signal(0, Signal::HUP)?;
    says(&stage, "status", "no longer needed").await?;
    ends_with(&stage, &[], 0, "remove worker --yes --delete-data", (0, "data/web/storage")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn rollback_returns_to_the_shared_folder() -> Result<()> {
    let stage = fleet("", "").await?;
    push(&stage, &both(SHARED)).await?;
    inside(&stage, "echo shared > storage/db").await?;
    push(&stage, &both(SEPARATE)).await?;
    in_worker(&stage, "echo own > storage/db").await?;
    done(&stage, &[0], "rollback --service web --service worker --wait").await?;
    assert_eq!(in_worker(&stage, "cat storage/db").await?, "shared\n");
    assert_eq!(fs::read_to_string(stage.fleet.agents[0].state.join("data/worker/storage/db"))?, "own\n");
    says(&stage, "status", "data/worker/storage").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn sharing_starts_only_with_a_joint_push() -> Result<()> {
    let stage = fleet("", "").await?;
    push(&stage, &web(SHARED)).await?;
    inside(&stage, "echo tables > storage/db").await?;
    let worker = "command = ['sh', '-c', 'trap exit TERM; cp storage/db storage/seen; sleep 1000 & wait']";
    let command = push_command(&stage, &format!("{}{worker}", both(SHARED)), "app")?;
    ends_with(&stage, &[], 0, &format!("{command} --service worker"), (5, "push them together")).await?;

    done(&stage, &[0], &command).await?;
    within("the running worker reads web's file", async || {
        inside(&stage, "grep tables storage/seen").await.ok()
    })
    .await
    .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn holder_pushed_alone_keeps_sharing() -> Result<()> {
    let stage = fleet("", "").await?;
    // The worker creates the folder, with the ids of web.
    let command = push_command(&stage, &both(SHARED), "app")?;
    done(&stage, &[0], &format!("{command} --service worker --service web")).await?;
    let command = push_command(&stage, &format!("{}# next", both(SHARED)), "app")?;
    done(&stage, &[0], &format!("{command} --service worker")).await?;
    inside(&stage, "echo tables > storage/db").await?;
    assert_eq!(in_worker(&stage, "cat storage/db").await?, "tables\n");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn holder_with_another_user_must_update_first() -> Result<()> {
    let stage = fleet("user = 'nobody'", "").await?;
    let reversed = |command: &str| format!("{command} --service worker --service web");
    let command = push_command(&stage, &both(SHARED), "2000")?;
    push_directory(&stage, &web(SEPARATE)).await?;
    inside(&stage, "echo one > storage/db").await?;
    ends_with(&stage, &[], 0, &reversed(&command), (5, "list web first")).await?;
    push(&stage, &web(SEPARATE)).await?;
    ends_with(&stage, &[], 0, &reversed(&command), (5, "list web first")).await?;

    // Only the start finds that the same name has another id.
    let mut renumbered = image("shop", &both(SHARED), &json!({ "Cmd": ["sleep", "1000"] }));
    renumbered.layers.push(Layer::default().file("etc/passwd", 0o644, "app:x:7:7::/:/bin/sh\n").finish());
    let failing = reversed(&format!("push {} --wait", save(&stage, &renumbered)?));
    ends_with(&stage, &[], 0, &failing, (3, "list web first")).await?;
    inside(&stage, "echo two >> storage/db").await?;

    done(&stage, &[0], &command).await?;
    assert_eq!(in_worker(&stage, "echo three >> storage/db; cat storage/db").await?, "one\ntwo\nthree\n");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn another_application_shares_nothing() -> Result<()> {
    let stage = fleet("", "").await?;
    push(&stage, &format!("name = 'shop'\n{}", both(SHARED))).await?;
    inside(&stage, "echo shop > storage/db").await?;
    let wiki = format!("name = 'wiki'\n{}", both(SHARED));
    let command = format!("{} --service worker --rename-from shop", push_command(&stage, &wiki, "app")?);
    let link = "data/worker/.deployinator-shared/storage";
    ends_with(&stage, &[], 0, &command, (5, link)).await?;

    fs::remove_file(stage.fleet.agents[0].state.join(link))?;
    done(&stage, &[0], &command).await?;
    assert_eq!(in_worker(&stage, "echo wiki >> storage/db; cat storage/db").await?, "wiki\n");
    let ids = "cat /proc/self/uid_map";
    assert_ne!(in_worker(&stage, ids).await?, inside(&stage, ids).await?);

    // Both have data now, which is no conflict.
    let next = push_command(&stage, &format!("{wiki}# next"), "app")?.replace("--wait", "--dry-run");
    done(&stage, &[0], &format!("{next} --service worker")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn adding_the_key_never_merges_and_can_be_rolled_back() -> Result<()> {
    let stage = fleet("", "").await?;
    // The worker holds the data, so web changes its ids, also in a folder that only it has.
    let manifest = |keys| both(keys).replacen("'storage'", "'storage', 'uploads'", 1);
    push(&stage, &manifest(SEPARATE)).await?;
    inside(&stage, "echo web > storage/db; echo one > uploads/file").await?;
    in_worker(&stage, "echo worker > storage/db").await?;
    let command = push_command(&stage, &manifest(SHARED), "app")?;
    let refusal = ends_with(&stage, &[], 0, &command, (5, "data/web/storage")).await?;
    assert!(refusal.contains("data/worker/storage"), "{refusal}");

    inside(&stage, "rm storage/db").await?;
    done(&stage, &[0], &command).await?;
    inside(&stage, "echo web >> storage/db && echo two >> uploads/file").await?;
    let dropping = push_command(&stage, &manifest(SEPARATE), "app")?.replace("--wait", "--dry-run");
    let said = done(&stage, &[0], &format!("{dropping} --service web")).await?;
    assert_eq!(said.matches("shared data").count(), 1, "{said}");
    ends_with(&stage, &[], 0, "rollback --service web --service worker --wait", (0, "shared data stays"))
        .await?;
    assert_eq!(in_worker(&stage, "cat storage/db").await?, "worker\nweb\n");
    assert_eq!(
        inside(&stage, "ls storage; echo three >> uploads/file; cat uploads/file").await?,
        "one\ntwo\nthree\n"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_folder_follows_from_a_directory_and_back() -> Result<()> {
    let stage = fleet("user = 'nobody'", "user = 'nobody'").await?;
    push_directory(&stage, &both(SEPARATE)).await?;
    inside(&stage, "echo one > storage/db").await?;
    push(&stage, &both("container = {}\npersistent = ['/app/storage', 'uploads']\n")).await?;
    in_worker(&stage, "echo two >> storage/db").await?;
    done(&stage, &[0], "rollback --service worker --service web --wait").await?;
    in_worker(&stage, "echo three >> storage/db").await?;
    assert_eq!(inside(&stage, "cat storage/db").await?, "one\ntwo\nthree\n");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn push_warns_of_services_on_different_hosts() -> Result<()> {
    let stage = Stage::headless(2, "")?;
    OneDaemon::new(stage.agent_program(), &stage.fleet.agents[1].config)
        .replace("[service.web]", "[service.worker]\n[service.web]")?;
    let stage = start(stage, "").await?;
    says(&stage, "status", "worker").await?;
    let command = push_command(&stage, &both(SHARED), "app")?.replace("--wait", "--dry-run");
    ends_with(&stage, &[], 0, &command, (0, "worker (h2) share files only on the same host")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn new_folders_keep_their_modes_behind_a_closed_parent() -> Result<()> {
    let stage = fleet("user = 'nobody'", "").await?;
    let manifest = web("persistent = ['uploads', 'database', '/data']\n");
    done(&stage, &[0], &push_command(&stage, &manifest, "root")?).await?;
    assert_eq!(inside(&stage, "stat -c '%a %u' uploads database").await?, "777 0\n700 1000\n");
    inside(&stage, "chown app /data && su app -c 'touch uploads/a database/a /data/a'").await?;
    let data = stage.fleet.agents[0].state.join("data");
    let list = |path| sh(&format!("setpriv --reuid 7 --regid 7 --clear-groups ls {}/{path}", data.display()));
    list("")?;
    assert!(list("web/uploads").is_err());

    push_directory(&stage, &web("persistent = ['uploads']\n")).await?;
    assert_eq!(inside(&stage, "touch uploads/b; ls uploads/").await?, "a\nb\n");
    assert!(list("web/uploads").is_err());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn key_keeps_only_persistent_folders_and_names_old_data() -> Result<()> {
    let stage = fleet("", "").await?;
    push(&stage, &web(SEPARATE)).await?;
    push(&stage, &web("writable = ['storage']")).await?;
    inside(&stage, "echo precious > storage/db").await?;
    let output =
        push(&stage, &web("container = {}\nwritable = ['storage']\npersistent = ['uploads']")).await?;
    assert!(output.contains("former persistent folder"), "{output}");
    sh(&format!("grep -qr precious {}/data/web", stage.fleet.agents[0].state.display()))?;

    inside(&stage, "touch storage/new uploads/new && ! grep ' /tmp ' /proc/mounts").await?;
    assert_eq!(inside(&stage, "ls */new; stat -c '%a %u' uploads").await?, "uploads/new\n777 0\n");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn metadata_rule_is_needed_for_both_and_covers_the_shared_ids() -> Result<()> {
    const BLOCKED: &str = "user = 'nobody'\nmetadata = false";
    let mut stage = Stage::headless(1, &format!("[service.worker]\n{BLOCKED}"))?;
    let dir = stage.dir().display().to_string();
    let config = stage.fleet.agents[0].config.clone();
    let state = stage.fleet.agents[0].state.display().to_string();
    configure(&stage, "# keys of web")?;
    // The rules go into a network of the agent's own. Without TLS, root may deploy through its socket.
    sh(&format!(
        "chmod 755 {dir}; sed -i '/^\\[transport]/,/^\\[inventory]/{{/inventory/!d}}' {}",
        config.display()
    ))?;
    stage.fleet.agents[0].under =
        ["unshare", "--net", "sh", "-c", "ip link set lo up && exec \"$@\"", "sh"].map(String::from).into();
    stage.fleet.start(0)?;
    fs::write(stage.dir().join("policy.toml"), "soak = '100ms'")?;
    let command = format!(
        "{} --policy {dir}/policy.toml --agent {state}/agent.sock",
        push_command(&stage, &both(SHARED), "app")?
    );
    let plain = [("DEPLOYINATOR_TLS".into(), String::new())];
    let dry_run = command.replace("--wait", "--dry-run");
    within("the push is refused", async || {
        ends_with(&stage, &plain, 0, &dry_run, (5, "set it for both")).await.ok()
    })
    .await?;

    OneDaemon::new(stage.agent_program(), &config).replace("# keys of web", BLOCKED)?;
    ends_with(&stage, &plain, 0, &command, (0, "")).await?;
    let pid = tests::keeper_of(&stage.fleet.agents[0])?.as_raw_nonzero();
    let rules = sh(&format!("nsenter -n -t {pid} nft list table inet deployinator-worker"))?;
    assert!(rules.contains(fs::read_to_string(format!("{state}/images/web/first-id"))?.trim()), "{rules}");
    Ok(())
}
