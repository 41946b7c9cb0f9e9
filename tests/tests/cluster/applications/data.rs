//! The files of applications: dropped persistent folders, and isolation on a shared host.

use std::{fs, io::Write as _, os::unix::process::CommandExt as _, process::Command};

use anyhow::{Context, Result};
use rustix::process::Signal;
use tests::{OneDaemon, PATIENCE, Stage, done, ends_with, says, skipped, within};

async fn start(mut stage: Stage, web: &str) -> Result<Stage> {
    for agent in &stage.fleet.agents {
        OneDaemon::new(stage.agent_program(), &agent.config)
            .replace("probe = { kind = \"http\", path = \"/healthz\" }", web)?;
    }
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    says(&stage, "cluster show", &format!("level {}", model::fleet::SUPPORTED_LEVEL)).await?;
    stage.set_policy("").await?;
    Ok(stage)
}

/// The command that pushes a new release.
fn push(stage: &Stage, services: &[&str], persistent: &str) -> Result<String> {
    let root = stage.dir().join(format!("{}-{persistent}", services[0]));
    let table =
        |name| format!("[service.{name}]\ncommand = ['sleep', '1000']\npersistent = ['{persistent}']\n");
    fs::create_dir(&root)?;
    fs::write(
        root.join("deployinator.toml"),
        format!("version = 1\n{}", services.iter().map(table).collect::<String>()),
    )?;
    Ok(format!("push {} --wait --policy {}", root.display(), stage.dir().join("policy.toml").display()))
}

/// Runs a command on a terminal, and declines any question.
pub(crate) async fn decline(stage: &Stage, arguments: &str, is_ci: bool) -> Result<Option<i32>> {
    let pty = nix::pty::openpty(None, None)?;
    let mut terminal = fs::File::from(pty.master);
    terminal.write_all(b"no\n")?;
    let mut command = tokio::process::Command::from(stage.fleet.cli());
    command.args(arguments.split(' ')).env_remove("CI").envs(is_ci.then_some(("CI", "true")));
    command.env("DEPLOYINATOR_AGENTS", stage.fleet.addresses().join(",")).env("XDG_CONFIG_HOME", stage.dir());
    command.stdin(pty.slave.try_clone()?).stderr(pty.slave).stdout(std::process::Stdio::null());
    Ok(tokio::time::timeout(PATIENCE, command.kill_on_drop(true).status()).await??.code())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renamed_folder_is_questioned_and_the_hint_keeps_its_data() -> Result<()> {
    let stage = start(Stage::headless(2, "")?, "").await?;
    done(&stage, &[0], &push(&stage, &["web"], "storage")?).await?;
    let rename = push(&stage, &["web"], "uploads")?;
    let preview = rename.replace("--wait", "--dry-run");
    assert!(!done(&stage, &[0], &preview).await?.contains("no longer see"), "it has no data");

    let current = stage.fleet.agents[1].state.join("current/web");
    fs::write(current.join("storage/photo"), "")?;
    assert_eq!(decline(&stage, &rename, false).await?, Some(5));
    let warning = ends_with(&stage, &[], 0, &preview, (0, "h2: web will no longer see")).await?;
    let hint = warning.split('`').find(|it| it.starts_with("ln ")).context("a hint")?;
    assert!(Command::new("sh").args(["-c", hint]).status()?.success());
    assert_eq!(decline(&stage, &rename, false).await?, Some(0));
    assert!(current.join("uploads/photo").exists());

    assert_eq!(decline(&stage, &push(&stage, &["web"], "other")?, true).await?, Some(0));
    says(&stage, "status", "data/web/storage").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn only_other_applications_are_kept_out_until_admitted() -> Result<()> {
    const WEB: u32 = 61001;
    const WORKER: u32 = 61002;
    const BLOG: u32 = 61003;
    const CRON: u32 = 61004;
    if !rustix::process::geteuid().is_root() {
        skipped("it needs root");
        return Ok(());
    }
    let account = |id| format!("user = '{id}'\ngroup = '{id}'\n");
    let stage =
        start(Stage::headless(1, &format!("[service.worker]\n{}", account(WORKER)))?, &account(WEB)).await?;
    done(&stage, &[0], &push(&stage, &["web", "worker"], "storage")?).await?;
    done(&stage, &[0], "run --service web -- install -m 644 /dev/null storage/photo").await?;
    done(&stage, &[0], "run --service web -- chmod 755 storage/").await?;
    let agent = &stage.fleet.agents[0];
    let mirror = agent.state.join("current/web").canonicalize()?;
    let release = agent.state.join("releases").join(mirror.file_name().context("an id")?);
    let files = [
        mirror.join("deployinator.toml"),
        release.join("deployinator.toml"),
        agent.state.join("data/web/storage/photo"),
    ];
    let readable = |user| {
        let can_read =
            |file: &&_| Command::new("cat").arg(file).uid(user).gid(user).output().unwrap().status.success();
        files.iter().filter(can_read).count()
    };

    let daemon = OneDaemon::new(stage.agent_program(), &agent.config);
    daemon.replace("[service.web]", &format!("[service.blog]\n{}[service.web]", account(BLOG)))?;
    stage.fleet.signal(0, Signal::HUP)?;
    says(&stage, "secrets list", "blog has no secrets").await?;
    done(&stage, &[0], &push(&stage, &["blog"], "posts")?).await?;
    assert_eq!(readable(BLOG), 0);
    // A common release in the past does not join the applications.
    done(&stage, &[0], &push(&stage, &["blog", "web"], "mistake")?).await?;
    done(&stage, &[0], "rollback web --wait").await?;
    assert_eq!([WEB, WORKER, CRON, BLOG].map(readable), [3, 3, 3, 0]);

    daemon.replace("[service.web]", "[service.web]\nreadable_by = ['blog']")?;
    stage.fleet.signal(0, Signal::HUP)?;
    within("blog is admitted", async || (readable(BLOG) == 3).then_some(())).await
}
