//! The files of applications: dropped persistent folders, and isolation on a shared host.

use std::{fs, io::Write as _, os::unix::process::CommandExt as _, process::Command};

use anyhow::{Context, Result};
use demo::{fleet::BESIDE_PORT, releases::Recipe};
use rustix::process::Signal;
use tests::{
    AgentCommand, TestFleet, WAIT_TIMEOUT, expect_exit, poll_until, report_skip, run_ok,
    wait_for_output,
};

use crate::observability::notifications::receiver::Receiver;

pub(super) async fn start(mut fixture: TestFleet, web_config: &str) -> Result<TestFleet> {
    for agent in &fixture.fleet.agents {
        AgentCommand::new(fixture.agent_program(), &agent.config)
            .replace("probe = { kind = \"http\", path = \"/healthz\" }", web_config)?;
    }
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    wait_for_output(&fixture, "cluster show", &format!("level {}", model::fleet::SUPPORTED_LEVEL))
        .await?;
    fixture.set_policy("").await?;
    Ok(fixture)
}

/// The command that pushes a new release.
fn push_command(fixture: &TestFleet, services: &[&str], persistent: &str) -> Result<String> {
    let root = fixture.dir().join(format!("{}-{persistent}", services[0]));
    let table = |name| {
        format!("[service.{name}]\ncommand = ['sleep', '1000']\npersistent = ['{persistent}']\n")
    };
    fs::create_dir(&root)?;
    fs::write(
        root.join("deployinator.toml"),
        format!("version = 1\n{}", services.iter().map(table).collect::<String>()),
    )?;
    Ok(format!(
        "push {} --wait --policy {}",
        root.display(),
        fixture.dir().join("policy.toml").display()
    ))
}

/// Runs a command on a terminal, and declines any question.
pub(crate) async fn run_and_decline(
    fixture: &TestFleet,
    arguments: &str,
    is_ci: bool,
) -> Result<Option<i32>> {
    let pty = nix::pty::openpty(None, None)?;
    let mut terminal = fs::File::from(pty.master);
    terminal.write_all(b"no\n")?;
    let mut command = tokio::process::Command::from(fixture.fleet.cli());
    command.args(arguments.split(' ')).env_remove("CI").envs(is_ci.then_some(("CI", "true")));
    command
        .env("DEPLOYINATOR_AGENTS", fixture.fleet.addresses().join(","))
        .env("XDG_CONFIG_HOME", fixture.dir());
    command.stdin(pty.slave.try_clone()?).stderr(pty.slave).stdout(std::process::Stdio::null());
    Ok(tokio::time::timeout(WAIT_TIMEOUT, command.kill_on_drop(true).status()).await??.code())
}

#[tokio::test(flavor = "multi_thread")]
async fn renamed_folder_prompts_and_hint_keeps_data() -> Result<()> {
    let fixture = start(TestFleet::headless(2, "")?, "").await?;
    run_ok(&fixture, &[0], &push_command(&fixture, &["web"], "storage")?).await?;
    let rename = push_command(&fixture, &["web"], "uploads")?;
    let preview = rename.replace("--wait", "--dry-run");
    assert!(
        !run_ok(&fixture, &[0], &preview).await?.contains("no longer see"),
        "an empty folder should cause no warning"
    );

    let current = fixture.fleet.agents[1].state.join("current/web");
    fs::write(current.join("storage/photo"), "")?;
    assert_eq!(run_and_decline(&fixture, &rename, false).await?, Some(5));
    let warning =
        expect_exit(&fixture, &[], 0, &preview, (0, "h2: web will no longer see")).await?;
    let hint = warning.split('`').find(|it| it.starts_with("ln ")).context("missing hint")?;
    assert!(Command::new("sh").args(["-c", hint]).status()?.success());
    assert_eq!(run_and_decline(&fixture, &rename, false).await?, Some(0));
    assert!(current.join("uploads/photo").exists());

    assert_eq!(
        run_and_decline(&fixture, &push_command(&fixture, &["web"], "other")?, true).await?,
        Some(0)
    );
    wait_for_output(&fixture, "status", "data/web/storage").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn database_in_a_writable_folder_prompts_and_hint_keeps_it() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, "").await?;
    let push = push_command(&fixture, &["web"], "var")?;
    let manifest = fixture.dir().join("web-var/deployinator.toml");
    let persistent = fs::read_to_string(&manifest)?;
    fs::write(&manifest, persistent.replace("persistent", "writable"))?;
    run_ok(&fixture, &[0], &push).await?;
    fs::write(manifest.with_file_name("news"), "")?;
    let preview = push.replace("--wait", "--dry-run");

    let folder = fixture.fleet.agents[0].state.join("current/web/var");
    fs::create_dir(folder.join("cache"))?;
    fs::write(folder.join("cache/pages.db"), "pages")?;
    assert!(!run_ok(&fixture, &[0], &preview).await?.contains("has the database"));
    fs::write(folder.join("todos.db"), "rows")?;
    assert_eq!(run_and_decline(&fixture, &push, false).await?, Some(5));
    expect_exit(&fixture, &[], 0, &preview, (0, "with var listed only under persistent")).await?;

    fs::write(&manifest, persistent)?;
    let warning =
        expect_exit(&fixture, &[], 0, &preview, (0, "has the database var/todos.db")).await?;
    let hint =
        |start| warning.split('`').find_map(|it| it.strip_prefix(start)).context("missing hint");
    run_ok(&fixture, &[0], &format!("stop {}", hint("deployinator stop ")?)).await?;
    let script = format!("mkdir {}", hint("mkdir ")?);
    assert!(Command::new("sh").args(["-c", &script]).status()?.success());
    run_ok(&fixture, &[0], &format!("start {}", hint("deployinator start ")?)).await?;
    assert_eq!(fs::read_to_string(folder.join("todos.db"))?, "rows");
    fs::write(folder.join("todos.db"), "more rows")?;

    assert_eq!(run_and_decline(&fixture, &push, false).await?, Some(0));
    assert_eq!(fs::read_to_string(folder.join("todos.db"))?, "more rows");
    Ok(())
}

#[test]
fn init_asks_for_the_data_key_only_on_a_terminal() -> Result<()> {
    let fixture = TestFleet::headless(1, "")?;
    for (is_ci, expected) in [(false, "\ndata = \"one-host\""), (true, "\n# data = \"one-host\"")] {
        let project = tempfile::tempdir()?;
        fs::write(project.path().join("Dockerfile"), "FROM a\nVOLUME /data")?;
        let pty = nix::pty::openpty(None, None)?;
        let mut terminal = fs::File::from(pty.master);
        terminal.write_all(b"yes\none-host\n")?;

        let mut init = fixture.fleet.cli();
        init.arg("init").current_dir(&project).env_remove("CI").envs(is_ci.then_some(("CI", "1")));
        assert!(init.stdin(pty.slave.try_clone()?).stderr(pty.slave).output()?.status.success());
        assert!(fs::read_to_string(project.path().join("deployinator.toml"))?.contains(expected));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn replaced_link_blocks_saves_and_pushes_until_it_is_repaired() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, "").await?;
    let push = push_command(&fixture, &["web"], "storage")?;
    let manifest = fixture.dir().join("web-storage/deployinator.toml");
    let nested = "['storage/app']\nwritable = ['storage']";
    fs::write(&manifest, fs::read_to_string(&manifest)?.replace("['storage']", nested))?;
    run_ok(&fixture, &[0], &push).await?;

    let link = fixture.fleet.agents[0].state.join("current/web/storage/app");
    let target = link.read_link()?;
    fs::remove_file(&link)?;
    fs::create_dir(&link)?;
    fs::write(link.join("upload"), "")?;
    let save = format!("data save web --to {}/web.tar --yes", fixture.dir().display());
    expect_exit(&fixture, &[], 0, &save, (5, "is no longer a link")).await?;
    fs::write(manifest.with_file_name("news"), "")?;
    run_ok(&fixture, &[0], &push.replace(" --wait", "")).await?;
    wait_for_output(&fixture, "status", "is no longer a link").await?;

    fs::remove_dir(&target)?;
    fs::rename(&link, &target)?;
    std::os::unix::fs::symlink(&target, &link)?;
    run_ok(&fixture, &[0], "watch web").await?;
    assert!(link.join("upload").exists());
    run_ok(&fixture, &[0], &save).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn host_that_never_had_the_folder_keeps_its_writable_files() -> Result<()> {
    let fixture = start(TestFleet::headless(2, "")?, "").await?;
    run_ok(&fixture, &[0], "hosts exclude h2 --service web --reason later --yes").await?;
    let push = push_command(&fixture, &["web"], "storage")?;
    run_ok(&fixture, &[0], &push).await?;
    let manifest = fixture.dir().join("web-storage/deployinator.toml");
    fs::write(&manifest, fs::read_to_string(&manifest)?.replace("persistent", "writable"))?;
    run_ok(&fixture, &[0], &push).await?;

    run_ok(&fixture, &[0], "hosts include h2 --service web").await?;
    let state = fixture.fleet.agents[1].state.canonicalize()?;
    let started = async || state.join("current/web/storage").canonicalize().ok();
    let folder = poll_until("h2 has started", started).await?;
    assert!(!state.join("data/web/storage").exists());
    assert!(folder.starts_with(state.join("data/web/.deployinator-writable")), "{folder:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn channel_that_drops_data_notifies() -> Result<()> {
    let server = tests::WebServer::start().await?;
    let receiver = Receiver::spawn(|_, _| Some(200))?;
    let channel = format!("channel = {{ url = '{}', poll = '200ms' }}", server.url());
    let fixture = start(TestFleet::headless(1, &receiver.webhook_config("ops"))?, &channel).await?;
    run_ok(&fixture, &[0], &push_command(&fixture, &["web"], "storage")?).await?;
    fs::write(fixture.fleet.agents[0].state.join("current/web/storage/photo"), "")?;

    server.set_body(&fixture.release(&Recipe::good("no-folders"))?);
    let message = receiver.wait_for_message("drops a persistent folder").await?;
    assert!(message.text.contains("data/web/storage"), "{message:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn first_folder_on_several_hosts_is_not_silent() -> Result<()> {
    let fixture = start(TestFleet::headless(2, "")?, "").await?;
    wait_for_output(&fixture, "status web --details", "h2").await?;
    let push = push_command(&fixture, &["web"], "storage")?;
    assert_eq!(run_and_decline(&fixture, &push, false).await?, Some(5));
    expect_exit(&fixture, &[], 0, &push, (0, "writes are split")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rollback_to_another_folder_asks_first() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?, "").await?;
    for folder in ["old", "new"] {
        run_ok(&fixture, &[0], &push_command(&fixture, &["web"], folder)?).await?;
    }
    run_ok(&fixture, &[0], "run --service web -- cp /etc/passwd new/file").await?;
    assert_eq!(run_and_decline(&fixture, "rollback web --wait", false).await?, Some(5));
    assert_eq!(run_and_decline(&fixture, "rollback web --wait", true).await?, Some(0));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn save_names_the_probations_of_other_services() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "[service.db]\n")?, "").await?;
    fixture.set_policy("probation = '10m'").await?;
    for service in ["db", "web"] {
        run_ok(&fixture, &[0], &push_command(&fixture, &[service], "storage")?).await?;
    }

    let save = format!("data save db --yes --to {}", fixture.dir().join("db.tar").display());
    let warning = "web is on probation, and may be rolled back if it keeps crashing without db";
    let output = expect_exit(&fixture, &[], 0, &save, (0, warning)).await?;
    assert!(!output.contains("db is on probation"), "{output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn overlap_without_the_data_key_is_not_silent() -> Result<()> {
    const WARNING: &str = "can lose writes";
    let mut fixture =
        TestFleet::with_service_config(1, &format!("beside = {BESIDE_PORT}\n")).await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("plain")).await?;
    let push = |name, prelude: &str, key| -> Result<String> {
        let root = fixture.release(&Recipe { prelude: prelude.into(), ..Recipe::good(name) })?;
        let manifest = format!("version = 1\n[service.web]\npersistent = ['data']\n{key}");
        fs::write(format!("{root}/deployinator.toml"), manifest)?;
        Ok(format!("push {root} --wait"))
    };
    let expect = async |command: &str, result| expect_exit(&fixture, &[], 0, command, result).await;

    assert!(!expect(&push("first", "", "")?, (0, "")).await?.contains(WARNING));
    let lock = "exec 9> data/lock; flock -n 9 || exit 1";
    let locking = push("locking", lock, "")?;
    for command in [&locking, "restart web", "secrets apply --service web"] {
        assert_eq!(run_and_decline(&fixture, command, false).await?, Some(5), "{command}");
    }
    expect("restart web --wait", (0, WARNING)).await?;
    expect(&locking, (0, WARNING)).await?;
    expect("rollback web --dry-run", (0, WARNING)).await?;

    expect(&push("locked-out", lock, "")?, (1, "may have locked its data")).await?;
    let exclusive = push("exclusive", lock, "data = 'exclusive'")?;
    assert!(!expect(&exclusive, (0, "")).await?.contains(WARNING));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn other_applications_need_readable_by() -> Result<()> {
    const WEB: u32 = 61001;
    const WORKER: u32 = 61002;
    const BLOG: u32 = 61003;
    const CRON: u32 = 61004;
    if !rustix::process::geteuid().is_root() {
        report_skip("it needs root");
        return Ok(());
    }
    let account = |id| format!("user = '{id}'\ngroup = '{id}'\n");
    let fixture = start(
        TestFleet::headless(1, &format!("[service.worker]\n{}", account(WORKER)))?,
        &account(WEB),
    )
    .await?;
    let push = push_command(&fixture, &["web", "worker"], "storage")?;
    expect_exit(&fixture, &[], 0, &push, (0, "each gets its own folder storage")).await?;
    run_ok(&fixture, &[0], "run --service web -- install -m 644 /dev/null storage/photo").await?;
    run_ok(&fixture, &[0], "run --service web -- chmod 755 storage/").await?;
    let agent = &fixture.fleet.agents[0];
    let mirror = agent.state.join("current/web").canonicalize()?;
    let release = agent.state.join("releases").join(mirror.file_name().context("missing id")?);
    let files = [
        mirror.join("deployinator.toml"),
        release.join("deployinator.toml"),
        agent.state.join("data/web/storage/photo"),
    ];
    let readable = |user| {
        let can_read = |file: &&_| {
            Command::new("cat").arg(file).uid(user).gid(user).output().unwrap().status.success()
        };
        files.iter().filter(can_read).count()
    };

    let daemon = AgentCommand::new(fixture.agent_program(), &agent.config);
    daemon.replace("[service.web]", &format!("[service.blog]\n{}[service.web]", account(BLOG)))?;
    fixture.fleet.signal(0, Signal::HUP)?;
    wait_for_output(&fixture, "secrets list", "blog has no secrets").await?;
    run_ok(&fixture, &[0], &push_command(&fixture, &["blog"], "posts")?).await?;
    assert_eq!(readable(BLOG), 0);
    // Having once shared a release does not give two applications access to each other's files.
    run_ok(&fixture, &[0], &push_command(&fixture, &["blog", "web"], "mistake")?).await?;
    run_ok(&fixture, &[0], "rollback web --wait").await?;
    assert_eq!([WEB, WORKER, CRON, BLOG].map(readable), [3, 3, 3, 0]);

    daemon.replace("[service.web]", "[service.web]\nreadable_by = ['blog']")?;
    fixture.fleet.signal(0, Signal::HUP)?;
    poll_until("blog is admitted", async || (readable(BLOG) == 3).then_some(())).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn kept_folders_stay_closed() -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        report_skip("it needs root");
        return Ok(());
    }
    let shop = "[service.shop]\nuser = '61002'\ngroup = '61002'\n";
    let fixture = start(TestFleet::headless(1, shop)?, "user = '61001'\ngroup = '61001'\n").await?;
    for service in ["web", "shop"] {
        run_ok(&fixture, &[0], &push_command(&fixture, &[service], "storage")?).await?;
    }
    run_ok(&fixture, &[0], "run shop -- chmod 755 storage/").await?;
    let agent = &fixture.fleet.agents[0];
    let folder = agent.state.join("data/shop/storage");
    let can_read = |user| {
        Command::new("ls").arg(&folder).uid(user).gid(user).output().unwrap().status.success()
    };

    AgentCommand::new(fixture.agent_program(), &agent.config).replace(shop, "")?;
    fixture.fleet.signal(0, Signal::HUP)?;
    wait_for_output(&fixture, "status", "no longer needed").await?;
    for command in ["restart web --wait", "remove shop --yes", "restart web --wait"] {
        run_ok(&fixture, &[0], command).await?;
        assert_eq!([61001, 61002].map(can_read), [false, true], "after {command}");
    }
    Ok(())
}
