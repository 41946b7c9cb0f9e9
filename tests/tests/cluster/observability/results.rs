//! A push of several services has one result, wherever it is reported.

use std::{fs, io::Read as _, process::Stdio};

use anyhow::{Context, Result, ensure};
use tests::{AgentCommand, TestFleet, WAIT_TIMEOUT, expect_exit, run_ok, wait_for_output};
use tokio::{process::Command, task::spawn_blocking, time::timeout};

use super::{commits::commit, notifications::receiver::Receiver};

/// Commits an application whose first service runs `script`, and returns the command to push it.
fn push_command(fixture: &TestFleet, script: &str) -> Result<String> {
    let root = fixture.dir().join("shop").display().to_string();
    fs::create_dir_all(&root)?;
    let manifest = format!(
        "version = 1\nname = 'shop'\nmigrate = ['true']\n\
         [service.one]\ncommand = ['sh', '-c', '{script}']\n\
         [service.two]\ncommand = ['sleep', '1000']"
    );
    fs::write(format!("{root}/deployinator.toml"), manifest)?;
    fs::write(format!("{root}.toml"), "soak = '2s'")?;
    let hash = commit(&root)?;
    Ok(format!("push {root} --exclude .git --git-rev {hash} --policy {root}.toml --wait"))
}

/// The lines of standard output that a command leaves on a terminal of 80 columns.
async fn screen(fixture: &TestFleet, arguments: &str) -> Result<String> {
    let size = nix::pty::Winsize { ws_row: 50, ws_col: 80, ws_xpixel: 0, ws_ypixel: 0 };
    let pty = nix::pty::openpty(&size, None)?;
    // Unlike the original, the copy is not inherited by the processes of other tests.
    let terminal = pty.slave.try_clone()?;
    drop(pty.slave);
    let reader = spawn_blocking(move || {
        let mut bytes = Vec::new();
        // A terminal reports its end as an error.
        let _ = fs::File::from(pty.master).read_to_end(&mut bytes);
        String::from_utf8(bytes)
    });

    let mut cli = Command::from(fixture.fleet.cli());
    cli.args(arguments.split(' ')).env("NO_COLOR", "1");
    cli.stdin(Stdio::null()).stdout(terminal).stderr(Stdio::null()).kill_on_drop(true);
    ensure!(timeout(WAIT_TIMEOUT, cli.status()).await??.success(), "{arguments} failed");
    drop(cli);

    let output = reader.await??;
    let mut lines = Vec::new();
    for mut line in output.lines() {
        while let Some((rows, rest)) = line.split_once("A\x1b[J") {
            lines.truncate(lines.len() - rows.trim_start_matches("\x1b[").parse::<usize>()?);
            line = rest;
        }
        lines.push(line);
    }
    Ok(lines.join("\n"))
}

#[tokio::test(flavor = "multi_thread")]
async fn joint_push_has_one_result() -> Result<()> {
    let receiver = Receiver::spawn(|_, _| Some(200))?;
    let mut fixture = TestFleet::headless(1, "")?;
    let tables = receiver.webhook_config("team") + "[service.one]\n[service.two]\n[service.web]";
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config)
        .replace("[service.web]", &tables)?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    wait_for_output(&fixture, "cluster show", &format!("level {}", model::fleet::SUPPORTED_LEVEL))
        .await?;
    wait_for_output(&fixture, "status", "two").await?;
    run_ok(&fixture, &[0], &push_command(&fixture, "exec sleep 999")?).await?;

    let good = screen(&fixture, &push_command(&fixture, "echo hello; exec sleep 1000")?).await?;
    assert!(good.lines().count() <= 10 && good.contains("shop is live on h1"), "{good}");
    for word in ["completed", "live", "succeeded"] {
        assert_eq!(good.matches(word).count(), 1, "{good}");
    }
    assert!(screen(&fixture, "logs one").await?.contains("one h1 │ hello"));

    let untouched = "two: not changed, because one failed";
    expect_exit(&fixture, &[], 0, &push_command(&fixture, "exit 1")?, (1, "shop still runs"))
        .await?;
    wait_for_output(&fixture, "events --details", untouched).await?;
    receiver.wait_for_message("of shop: rolled back").await?;
    receiver.wait_for_message(untouched).await?;

    let history = screen(&fixture, "history shop").await?;
    let rows: Vec<_> = history.lines().filter(|line| line.starts_with('r')).collect();
    assert!(rows.len() == 3 && history.contains(untouched), "{history}");
    assert!(rows.iter().all(|row| row.ends_with("change")), "missing subject: {history}");

    let (earlier, _) = rows[1].split_once(' ').context("missing rollout")?;
    let replay = screen(&fixture, &format!("watch {earlier} one")).await?;
    assert!(replay.contains("wave 1") && !replay.contains("failed"), "{replay}");

    let plan = run_ok(&fixture, &[0], "rollback shop --dry-run").await?;
    assert_eq!(plan.matches("nothing was changed").count(), 1, "{plan}");
    Ok(())
}
