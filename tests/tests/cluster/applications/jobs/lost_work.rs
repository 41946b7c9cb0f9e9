//! Jobs that cannot start, leave processes behind, or miss due times.

use std::os::unix::fs::PermissionsExt as _;

use super::*;

const GUIDE: &str = include_str!("../../../../../docs/guide/jobs.md");

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn program_is_found_in_the_root_or_reported() -> Result<()> {
    let receiver = Receiver::spawn(|_, _| Some(200))?;
    let fixture = start(TestFleet::headless(1, &receiver.webhook_config("team"))?).await?;
    let jobs = format!(
        "{RARELY}\n[job.bare]\ncommand = ['reader']\n{RARELY}\n\
         [job.typo]\ncommand = ['raeder']\n{RARELY}"
    );
    let source = release(&fixture, "one", &jobs, "")?;
    let program = Path::new(&source).join("reader");
    fs::write(&program, "#!/bin/sh\necho all read\n")?;
    fs::set_permissions(program, fs::Permissions::from_mode(0o755))?;

    let pushed = run_ok(&fixture, &[0], &format!("push {source} --wait")).await?;
    assert!(pushed.contains("unable to start the job typo"), "{pushed}");
    assert_eq!(pushed.matches("unable to start").count(), 1, "{pushed}");
    expect_exit(&fixture, &[], 0, "run --job bare", (0, "all read")).await?;

    expect_exit(&fixture, &[], 0, "run --job typo --detach", (5, "did not start")).await?;
    receiver.wait_for_message("the job typo of web did not start").await?;
    let listed = run_ok(&fixture, &[0], "runs list").await?;
    let row = listed.lines().find(|row| row.contains("did not start")).context("not listed")?;
    let run = row.split_whitespace().next().context("missing run id")?;
    expect_exit(&fixture, &[], 0, &format!("runs logs {run}"), (127, "raeder")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn killed_processes_are_reported() -> Result<()> {
    let receiver = Receiver::spawn(|_, _| Some(200))?;
    let fixture = start(TestFleet::headless(1, &receiver.webhook_config("team"))?).await?;
    let jobs = format!("{RARELY}\n[job.tidy]\ncommand = ['sh', '-c', 'sleep 0.05 &']\n{RARELY}");
    deploy(&fixture, "one", &jobs, "setsid sleep 600 > /dev/null 2>&1 &").await?;
    run_ok(&fixture, &[0], "run --job tidy").await?;
    assert!(!run_ok(&fixture, &[0], "status --details").await?.contains("killed"));

    expect_exit(&fixture, &[], 0, "run --job report", (0, "were killed")).await?;
    wait_for_output(&fixture, "status", "job report: background processes were killed").await?;
    receiver.wait_for_message("the job report of web left processes behind").await.map(drop)
}

/// Makes the agent's clock show this Unix time, from its next start on.
fn set_clock(fixture: &mut TestFleet, seconds: u64) -> Result<()> {
    let ahead = (UNIX_EPOCH + Duration::from_secs(seconds)).duration_since(SystemTime::now())?;
    let variable = ("DEPLOYINATOR_WRONG_CLOCK_MS".into(), ahead.as_millis().to_string());
    fixture.fleet.agents[0].environment.push(variable);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Laravel"]
async fn laravel_recipe_runs_the_tasks_of_skipped_minutes() -> Result<()> {
    let next_minute = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() / 60 + 1;
    let minute = |number| (next_minute + 60 + number) * 60;
    let mut fixture = TestFleet::headless(1, "")?;
    set_clock(&mut fixture, minute(0))?;
    let mut fixture = start(fixture).await?;

    let recipe = tests::code_blocks(GUIDE, "Run Laravel's scheduler");
    let source = PathBuf::from(fixture.release(&Recipe::good("one"))?);
    let manifest = format!(
        "version = 1\n[service.web]\nenvironment = {{ TEST_DIR = '{}', DAILY_AT = '{}' }}\n{}",
        fixture.dir().display(),
        minute(3),
        recipe[1]
    );
    fs::write(source.join("deployinator.toml"), manifest)?;
    fs::write(source.join("artisan"), include_str!("artisan.php"))?;
    fs::write(source.join("console.php"), format!("<?php\n{}", recipe[0]))?;
    run_ok(&fixture, &[0], &format!("push {} --wait", source.display())).await?;

    // The second run is in the same minute, so it has nothing to do.
    for _ in 0..2 {
        run_ok(&fixture, &[0], "run --job scheduler").await?;
        assert_eq!(starts(&fixture), ["background"]);
    }

    fixture.fleet.kill(0)?;
    set_clock(&mut fixture, minute(5))?;
    fixture.fleet.start(0)?;
    wait_for_starts(&fixture, 3).await?;
    assert_eq!(starts(&fixture), ["background", "daily", "background"]);
    expect_exit(&fixture, &[], 0, "status --details", (0, "skipped 4 of its due times"))
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn manual_run_waits_for_the_host_with_its_files() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?).await?;
    let push = |name, keys| -> Result<String> {
        let source = release(&fixture, name, RARELY, "")?;
        let path = Path::new(&source).join("deployinator.toml");
        let table = format!("[service.web]\npersistent = ['data']\n{keys}");
        fs::write(&path, fs::read_to_string(&path)?.replace("[service.web]", &table))?;
        Ok(format!("push {source}"))
    };
    run_ok(&fixture, &[0], &format!("{} --wait", push("one", "")?)).await?;
    run_ok(&fixture, &[0], "run --job report").await?;

    run_ok(&fixture, &[0], &push("two", "soak = '10s'")?).await?;
    wait_for_output(&fixture, "status", "stays with its files").await?;
    expect_exit(&fixture, &[], 0, "run --job report", (0, "files stay behind")).await?;
    assert_eq!(starts(&fixture).len(), 2);
    Ok(())
}
