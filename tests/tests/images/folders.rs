//! The persistent folders of images: their modes and owners, and how services share them.

use std::fs;

use anyhow::{Result, ensure};
use ociimage::fake::Layer;
use rustix::process::Signal;
use serde_json::json;
use tests::{
    AgentCommand, TestFleet, WAIT_TIMEOUT, expect_exit, poll_until, run_ok, wait_for_output,
};
use tokio::time::timeout;

use crate::fixture::{configure, image, run_in_image, save, sh, shell, start, world_writable_dir};

const SEPARATE: &str = "persistent = ['storage']\n";
const SHARED: &str = "persistent = ['storage']\ncontainer = {}\n";

fn web_manifest(keys: &str) -> String {
    format!("version = 1\n[service.web]\n{keys}")
}

fn joint_manifest(keys: &str) -> String {
    format!("{}[service.worker]\n{keys}", web_manifest(keys))
}

/// Starts one host with the services `web` and `worker`. The arguments are extra configuration
/// lines for each.
async fn fleet(web_keys: &str, worker_keys: &str) -> Result<TestFleet> {
    let fixture = TestFleet::headless(1, &format!("[service.worker]\n{worker_keys}"))?;
    sh(&format!("chmod 755 {}", fixture.dir().display()))?;
    let fixture = start(fixture, web_keys).await?;
    run_ok(&fixture, &[0], &format!("policy set {}/policy.toml worker", fixture.dir().display()))
        .await?;
    Ok(fixture)
}

fn push_command(fixture: &TestFleet, manifest: &str, user: &str) -> Result<String> {
    let mut image = image("shop", manifest, &json!({ "Cmd": ["sleep", "1000"], "User": user }));
    let layer = Layer::default()
        .folder("app/uploads", 0o777)
        .owner(1000)
        .folder("app/storage", 0o755)
        .file("app/storage/.keep", 0o644, "")
        .folder("app/database", 0o700);
    image.layers.push(layer.finish());
    Ok(format!("push {} --wait", save(fixture, &image)?))
}

async fn push(fixture: &TestFleet, manifest: &str) -> Result<String> {
    run_ok(fixture, &[0], &push_command(fixture, manifest, "app")?).await
}

async fn push_directory(fixture: &TestFleet, manifest: &str) -> Result<String> {
    let folder = world_writable_dir(fixture, "release")?;
    let manifest = manifest.replace("persistent", "command = ['sleep', '1000']\npersistent");
    fs::write(folder.join("deployinator.toml"), manifest)?;
    run_ok(fixture, &[0], &format!("push {} --wait", folder.display())).await
}

async fn run_in_worker(fixture: &TestFleet, script: &str) -> Result<String> {
    let output = timeout(WAIT_TIMEOUT, shell(fixture, "worker", script).output()).await??;
    ensure!(output.status.success(), "{script}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_folder_is_shared_and_has_the_images_owner() -> Result<()> {
    let fixture = fleet("", "").await?;
    push(&fixture, &joint_manifest(SHARED)).await?;
    run_in_image(&fixture, "umask 077; echo saved > storage/db; ln -s /app/name storage/link")
        .await?;
    let archive = fixture.dir().join("web.tar").display().to_string();
    let save = format!("data save web --to {archive} --yes");
    expect_exit(&fixture, &[], 0, &save, (0, "this stops web, worker")).await?;

    run_in_image(&fixture, "rm storage/*").await?;
    run_ok(&fixture, &[0], &format!("data restore web --from {archive} --yes")).await?;
    run_in_worker(&fixture, "echo job >> storage/db").await?;
    let read = "stat -c '%U %a' storage/db; cat storage/db storage/link";
    assert_eq!(run_in_image(&fixture, read).await?, "app 600\nsaved\njob\nshop");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn save_does_not_overlook_a_mount_of_the_host() -> Result<()> {
    let fixture = TestFleet::headless(1, "")?;
    let disk = world_writable_dir(&fixture, "disk")?;
    let fixture =
        start(fixture, &format!("mounts = ['{}:/data/media:rw']", disk.display())).await?;
    let archive = fixture.dir().join("web.tar");
    let save = format!("data save web --to {} --yes", archive.display());

    push(&fixture, &web_manifest("persistent = ['/data']")).await?;
    expect_exit(&fixture, &[], 0, &save, (0, "not copied: /data/media -> ")).await?;
    fs::remove_file(&archive)?;

    fs::create_dir(fixture.fleet.agents[0].state.join("data/web/+data+media"))?;
    push(&fixture, &web_manifest("persistent = ['/data/media']")).await?;
    for command in [&save, "data restore web --empty --yes"] {
        expect_exit(&fixture, &[], 0, command, (5, "covers the persistent folder")).await?;
    }
    assert!(!archive.exists());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_folder_has_the_migration_and_survives_remove() -> Result<()> {
    let fixture = fleet("", "").await?;
    push(
        &fixture,
        &format!("migrate = ['sh', '-c', 'echo tables > storage/db']\n{}", joint_manifest(SHARED)),
    )
    .await?;
    run_in_worker(&fixture, "echo job >> storage/db").await?;
    assert_eq!(run_in_image(&fixture, "cat storage/db").await?, "tables\njob\n");
    assert!(!run_ok(&fixture, &[0], "status").await?.contains("separate"));

    let agent = &fixture.fleet.agents[0];
    AgentCommand::new(fixture.agent_program(), &agent.config)
        .replace("[service.web]", "[service.other]")?;
    fixture.fleet.signal(0, Signal::HUP)?;
    wait_for_output(&fixture, "status", "no longer needed").await?;
    expect_exit(
        &fixture,
        &[],
        0,
        "remove web --yes --delete-data",
        (0, "storage (used by worker)"),
    )
    .await?;
    assert!(!agent.state.join("images/web/roots").exists());
    push(&fixture, &format!("version = 1\n[service.worker]\n{SHARED}")).await?;
    assert_eq!(
        run_in_worker(&fixture, "echo more >> storage/db; cat storage/db").await?,
        "tables\njob\nmore\n"
    );

    AgentCommand::new(fixture.agent_program(), &agent.config).replace("[service.worker]", "")?;
    fixture.fleet.signal(0, Signal::HUP)?;
    wait_for_output(&fixture, "status", "no longer needed").await?;
    expect_exit(&fixture, &[], 0, "remove worker --yes --delete-data", (0, "data/web/storage"))
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn rollback_returns_to_the_shared_folder() -> Result<()> {
    let fixture = fleet("", "").await?;
    push(&fixture, &joint_manifest(SHARED)).await?;
    run_in_image(&fixture, "echo shared > storage/db").await?;
    push(&fixture, &joint_manifest(SEPARATE)).await?;
    run_in_worker(&fixture, "echo own > storage/db").await?;
    run_ok(&fixture, &[0], "rollback --service web --service worker --wait").await?;
    assert_eq!(run_in_worker(&fixture, "cat storage/db").await?, "shared\n");
    assert_eq!(
        fs::read_to_string(fixture.fleet.agents[0].state.join("data/worker/storage/db"))?,
        "own\n"
    );
    wait_for_output(&fixture, "status", "data/worker/storage").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn sharing_starts_only_with_a_joint_push() -> Result<()> {
    let fixture = fleet("", "").await?;
    push(&fixture, &web_manifest(SHARED)).await?;
    run_in_image(&fixture, "echo tables > storage/db").await?;
    let worker =
        "command = ['sh', '-c', 'trap exit TERM; cp storage/db storage/seen; sleep 1000 & wait']";
    let command = push_command(&fixture, &format!("{}{worker}", joint_manifest(SHARED)), "app")?;
    expect_exit(
        &fixture,
        &[],
        0,
        &format!("{command} --service worker"),
        (5, "push them together"),
    )
    .await?;

    run_ok(&fixture, &[0], &command).await?;
    poll_until("the running worker reads web's file", async || {
        run_in_image(&fixture, "grep tables storage/seen").await.ok()
    })
    .await
    .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn folder_stays_shared_when_one_service_is_pushed() -> Result<()> {
    let fixture = fleet("", "").await?;
    // The worker creates the folder, using the uid range of web.
    let command = push_command(&fixture, &joint_manifest(SHARED), "app")?;
    run_ok(&fixture, &[0], &format!("{command} --service worker --service web")).await?;
    let command = push_command(&fixture, &format!("{}# next", joint_manifest(SHARED)), "app")?;
    run_ok(&fixture, &[0], &format!("{command} --service worker")).await?;
    run_in_image(&fixture, "echo tables > storage/db").await?;
    assert_eq!(run_in_worker(&fixture, "cat storage/db").await?, "tables\n");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn folder_owner_must_update_first_when_user_changes() -> Result<()> {
    let fixture = fleet("user = 'nobody'", "").await?;
    let worker_first = |command: &str| format!("{command} --service worker --service web");
    let command = push_command(&fixture, &joint_manifest(SHARED), "2000")?;
    push_directory(&fixture, &web_manifest(SEPARATE)).await?;
    run_in_image(&fixture, "echo one > storage/db").await?;
    expect_exit(&fixture, &[], 0, &worker_first(&command), (5, "list web first")).await?;
    push(&fixture, &web_manifest(SEPARATE)).await?;
    expect_exit(&fixture, &[], 0, &worker_first(&command), (5, "list web first")).await?;

    // The same user name has a different uid in this image, which is detected only when the service
    // starts.
    let mut renumbered =
        image("shop", &joint_manifest(SHARED), &json!({ "Cmd": ["sleep", "1000"] }));
    renumbered
        .layers
        .push(Layer::default().file("etc/passwd", 0o644, "app:x:7:7::/:/bin/sh\n").finish());
    let failing = worker_first(&format!("push {} --wait", save(&fixture, &renumbered)?));
    expect_exit(&fixture, &[], 0, &failing, (3, "list web first")).await?;
    run_in_image(&fixture, "echo two >> storage/db").await?;

    run_ok(&fixture, &[0], &command).await?;
    assert_eq!(
        run_in_worker(&fixture, "echo three >> storage/db; cat storage/db").await?,
        "one\ntwo\nthree\n"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn another_application_shares_nothing() -> Result<()> {
    let fixture = fleet("", "").await?;
    push(&fixture, &format!("name = 'shop'\n{}", joint_manifest(SHARED))).await?;
    run_in_image(&fixture, "echo shop > storage/db").await?;
    let wiki = format!("name = 'wiki'\n{}", joint_manifest(SHARED));
    let command =
        format!("{} --service worker --rename-from shop", push_command(&fixture, &wiki, "app")?);
    let link = "data/worker/.deployinator-shared/storage";
    expect_exit(&fixture, &[], 0, &command, (5, link)).await?;

    fs::remove_file(fixture.fleet.agents[0].state.join(link))?;
    run_ok(&fixture, &[0], &command).await?;
    assert_eq!(run_in_worker(&fixture, "echo wiki >> storage/db; cat storage/db").await?, "wiki\n");
    let ids = "cat /proc/self/uid_map";
    assert_ne!(run_in_worker(&fixture, ids).await?, run_in_image(&fixture, ids).await?);

    // Both services now have data in `storage`. That is not a conflict, because they belong to
    // different applications.
    let next =
        push_command(&fixture, &format!("{wiki}# next"), "app")?.replace("--wait", "--dry-run");
    run_ok(&fixture, &[0], &format!("{next} --service worker")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn adding_container_key_merges_no_data_and_is_reversible() -> Result<()> {
    let fixture = fleet("", "").await?;
    // The worker has the data, so web switches to the worker's uid range, even for a folder that
    // only web uses.
    let manifest = |keys| joint_manifest(keys).replacen("'storage'", "'storage', 'uploads'", 1);
    push(&fixture, &manifest(SEPARATE)).await?;
    run_in_image(&fixture, "echo web > storage/db; echo one > uploads/file").await?;
    run_in_worker(&fixture, "echo worker > storage/db").await?;
    let command = push_command(&fixture, &manifest(SHARED), "app")?;
    let refusal = expect_exit(&fixture, &[], 0, &command, (5, "data/web/storage")).await?;
    assert!(refusal.contains("data/worker/storage"), "{refusal}");

    run_in_image(&fixture, "rm storage/db").await?;
    run_ok(&fixture, &[0], &command).await?;
    run_in_image(&fixture, "echo web >> storage/db && echo two >> uploads/file").await?;
    let dropping =
        push_command(&fixture, &manifest(SEPARATE), "app")?.replace("--wait", "--dry-run");
    let output = run_ok(&fixture, &[0], &format!("{dropping} --service web")).await?;
    assert_eq!(output.matches("shared data").count(), 1, "{output}");
    expect_exit(
        &fixture,
        &[],
        0,
        "rollback --service web --service worker --wait",
        (0, "shared data stays"),
    )
    .await?;
    assert_eq!(run_in_worker(&fixture, "cat storage/db").await?, "worker\nweb\n");
    assert_eq!(
        run_in_image(&fixture, "ls storage; echo three >> uploads/file; cat uploads/file").await?,
        "one\ntwo\nthree\n"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_folder_survives_switch_between_directory_and_image() -> Result<()> {
    let fixture = fleet("user = 'nobody'", "user = 'nobody'").await?;
    push_directory(&fixture, &joint_manifest(SEPARATE)).await?;
    run_in_image(&fixture, "echo one > storage/db").await?;
    push(&fixture, &joint_manifest("container = {}\npersistent = ['/app/storage', 'uploads']\n"))
        .await?;
    run_in_worker(&fixture, "echo two >> storage/db").await?;
    run_ok(&fixture, &[0], "rollback --service worker --service web --wait").await?;
    run_in_worker(&fixture, "echo three >> storage/db").await?;
    assert_eq!(run_in_image(&fixture, "cat storage/db").await?, "one\ntwo\nthree\n");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn push_warns_of_services_on_different_hosts() -> Result<()> {
    let fixture = TestFleet::headless(2, "")?;
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[1].config)
        .replace("[service.web]", "[service.worker]\n[service.web]")?;
    let fixture = start(fixture, "").await?;
    wait_for_output(&fixture, "status", "worker").await?;
    let command =
        push_command(&fixture, &joint_manifest(SHARED), "app")?.replace("--wait", "--dry-run");
    expect_exit(&fixture, &[], 0, &command, (0, "worker (h2) share files only on the same host"))
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn new_folders_keep_their_modes_under_a_private_parent() -> Result<()> {
    let fixture = fleet("user = 'nobody'", "").await?;
    let manifest = web_manifest("persistent = ['uploads', 'database', '/data']\n");
    run_ok(&fixture, &[0], &push_command(&fixture, &manifest, "root")?).await?;
    assert_eq!(
        run_in_image(&fixture, "stat -c '%a %u' uploads database").await?,
        "777 0\n700 1000\n"
    );
    run_in_image(&fixture, "chown app /data && su app -c 'touch uploads/a database/a /data/a'")
        .await?;
    let data = fixture.fleet.agents[0].state.join("data");
    let list = |path| {
        sh(&format!("setpriv --reuid 7 --regid 7 --clear-groups ls {}/{path}", data.display()))
    };
    list("")?;
    assert!(list("web/uploads").is_err());

    push_directory(&fixture, &web_manifest("persistent = ['uploads']\n")).await?;
    assert_eq!(run_in_image(&fixture, "touch uploads/b; ls uploads/").await?, "a\nb\n");
    assert!(list("web/uploads").is_err());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn container_key_keeps_only_persistent_folders_and_reports_old_data() -> Result<()> {
    let fixture = fleet("", "").await?;
    push(&fixture, &web_manifest(SEPARATE)).await?;
    push(&fixture, &web_manifest("writable = ['storage']")).await?;
    run_in_image(&fixture, "echo precious > storage/db").await?;
    let output = push(
        &fixture,
        &web_manifest("container = {}\nwritable = ['storage']\npersistent = ['uploads']"),
    )
    .await?;
    assert!(output.contains("former persistent folder"), "{output}");
    sh(&format!("grep -qr precious {}/data/web", fixture.fleet.agents[0].state.display()))?;

    run_in_image(&fixture, "touch storage/new uploads/new && ! grep ' /tmp ' /proc/mounts").await?;
    assert_eq!(
        run_in_image(&fixture, "ls */new; stat -c '%a %u' uploads").await?,
        "uploads/new\n777 0\n"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn services_sharing_a_uid_range_must_both_block_metadata() -> Result<()> {
    const BLOCKED: &str = "user = 'nobody'\nmetadata = false";
    let mut fixture = TestFleet::headless(1, &format!("[service.worker]\n{BLOCKED}"))?;
    let dir = fixture.dir().display().to_string();
    let config = fixture.fleet.agents[0].config.clone();
    let state = fixture.fleet.agents[0].state.display().to_string();
    configure(&fixture, "# keys of web")?;
    // The firewall rules go into the agent's own network namespace. Without TLS, root may deploy
    // through its socket.
    sh(&format!(
        "chmod 755 {dir}; sed -i '/^\\[transport]/,/^\\[inventory]/{{/inventory/!d}}' {}",
        config.display()
    ))?;
    fixture.fleet.agents[0].wrapper =
        ["unshare", "--net", "sh", "-c", "ip link set lo up && exec \"$@\"", "sh"]
            .map(String::from)
            .into();
    fixture.fleet.start(0)?;
    fs::write(fixture.dir().join("policy.toml"), "soak = '100ms'")?;
    let command = format!(
        "{} --policy {dir}/policy.toml --agent {state}/agent.sock",
        push_command(&fixture, &joint_manifest(SHARED), "app")?
    );
    let no_tls = [("DEPLOYINATOR_TLS".into(), String::new())];
    let dry_run = command.replace("--wait", "--dry-run");
    poll_until("the push is refused", async || {
        expect_exit(&fixture, &no_tls, 0, &dry_run, (5, "set it for both")).await.ok()
    })
    .await?;

    AgentCommand::new(fixture.agent_program(), &config).replace("# keys of web", BLOCKED)?;
    expect_exit(&fixture, &no_tls, 0, &command, (0, "")).await?;
    let pid = tests::keeper_of(&fixture.fleet.agents[0])?.as_raw_nonzero();
    let rules = sh(&format!("nsenter -n -t {pid} nft list table inet deployinator-worker"))?;
    assert!(
        rules.contains(fs::read_to_string(format!("{state}/images/web/first-id"))?.trim()),
        "{rules}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn new_user_waits_for_a_running_job() -> Result<()> {
    let fixture = fleet("", "").await?;
    let manifest = web_manifest(&format!(
        "{SEPARATE}[job.report]\nschedule = '0 0 29 2 *'\n\
         command = ['sh', '-c', 'until [ -e storage/finish ]; do sleep 0.1; done; echo done > storage/db']\n"
    ));
    push(&fixture, &manifest).await?;
    run_ok(&fixture, &[0], "run --job report --detach").await?;

    let command = push_command(&fixture, &manifest, "2000")?;
    let finish_job = async {
        wait_for_output(&fixture, "status", "the job report of web is running").await?;
        // Now that the image is unpacked, admission knows its user.
        run_ok(&fixture, &[0], &command.replace("--wait", "--dry-run")).await?;
        run_in_image(&fixture, "touch storage/finish").await
    };
    tokio::try_join!(run_ok(&fixture, &[0], &command), finish_job)?;
    assert_eq!(
        run_in_image(&fixture, "id -u >> storage/db; cat storage/db").await?,
        "done\n2000\n"
    );
    Ok(())
}
