//! The files of applications: dropped persistent folders, and isolation on a shared host.

use std::{fs, io::Write as _, os::unix::process::CommandExt as _, process::Command};

use anyhow::{Context, Result};
use rustix::process::Signal;
use tests::{
    AgentCommand, TestFleet, WAIT_TIMEOUT, expect_exit, poll_until, report_skip, run_ok,
    wait_for_output,
};

async fn start(mut fixture: TestFleet, web_config: &str) -> Result<TestFleet> {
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
    run_ok(&fixture, &[0], &push_command(&fixture, &["web", "worker"], "storage")?).await?;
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
