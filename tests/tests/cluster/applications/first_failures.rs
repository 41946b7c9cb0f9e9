//! A newcomer's first mistakes get the right answer, and its commands work as printed.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use anyhow::{Result, ensure};
use demo::releases::Recipe;
use tests::{TestFleet, expect_exit, run_cli, run_ok, wait_for_output};

async fn start() -> Result<TestFleet> {
    let fixture = TestFleet::formed(1).await?;
    let level = format!("level {}", model::fleet::SUPPORTED_LEVEL);
    wait_for_output(&fixture, "cluster show", &level).await?;
    fixture.set_policy("probation = '5m'\n[deadlines]\nhealthy = '3s'").await?;
    Ok(fixture)
}

fn release(fixture: &TestFleet, name: &str, prelude: &str) -> Result<String> {
    fixture.release(&Recipe { prelude: prelude.into(), ..Recipe::good(name) })
}

/// Runs the commands that `output` has after `start`, and confirms their questions.
async fn follow_advice(fixture: &TestFleet, output: &str, start: &str) -> Result<()> {
    let advice = output.split_once(start).map_or("", |(_, advice)| advice);
    let commands: Vec<_> =
        advice.split('`').filter_map(|part| part.strip_prefix("deployinator ")).collect();
    ensure!(!commands.is_empty(), "no command follows {start:?} in: {output}");
    for command in commands {
        run_ok(fixture, &[0], &format!("{command} --yes")).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn missing_program_needs_action_until_it_is_installed() -> Result<()> {
    let fixture = start().await?;
    let programs = fixture.dir().join("programs");
    fs::create_dir(&programs)?;
    for (name, command) in
        [("direct", "['direct']"), ("shell", "['sh', '-c', 'exec env A=1 shell $PORT']")]
    {
        let source = release(&fixture, name, "")?;
        let manifest = format!(
            "version = 1\n[service.web]\ncommand = {command}\nenvironment.PATH = '{}:/usr/bin:/bin'",
            programs.display()
        );
        fs::write(Path::new(&source).join("deployinator.toml"), manifest)?;
        let push = format!("push {source} --until held");
        let output = expect_exit(&fixture, &[], 0, &push, (3, "cannot run the release")).await?;
        assert!(output.contains("you install the program on h1"), "{output}");
        expect_exit(&fixture, &[], 0, "status", (0, "needs action")).await?;

        let program = programs.join("new");
        fs::write(&program, "#!/bin/sh\nexec bin/serve\n")?;
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
        fs::rename(program, programs.join(name))?;
        run_ok(&fixture, &[0], "watch web").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn program_on_another_port_is_told_where_to_listen() -> Result<()> {
    let fixture = start().await?;
    let push = format!("push {} --wait", release(&fixture, "fixed", "export PORT=8291")?);
    let expected = (1, "the program listens on port 8291, but PORT is");
    let output = expect_exit(&fixture, &[], 0, &push, expected).await?;
    assert!(output.contains("listen on PORT"), "{output}");

    // Another address of this fleet's own network stands for localhost.
    let prelude = "export DEMO_BIND=${DEMO_BIND%.*}.250";
    let push = format!("push {} --wait", release(&fixture, "local", prelude)?);
    let output = expect_exit(&fixture, &[], 0, &push, (1, ", but not on ")).await?;
    assert!(output.contains("0.0.0.0") && !output.contains("more time"), "{output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn advice_for_a_slow_start_keeps_the_other_keys() -> Result<()> {
    let fixture = start().await?;
    let push = format!("push {} --wait", release(&fixture, "slow", "sleep 6")?);
    let output = expect_exit(&fixture, &[], 0, &push, (1, "deadlines.healthy=5m web")).await?;
    follow_advice(&fixture, &output, "needs more time").await?;
    run_ok(&fixture, &[0], &push).await?;
    let policy = run_ok(&fixture, &[0], "policy show web").await?;
    assert!(policy.contains("probation = \"5m\""), "{policy}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn new_secret_leads_to_the_release_that_lacked_it() -> Result<()> {
    let fixture = start().await?;
    let secrets = fixture.dir().join("secrets.env");
    let import = format!("secrets import {} --service web --wait", secrets.display());
    // The first release fails before any other has run, and the last one in its migration.
    for (name, program) in [("ONE", "serve"), ("TWO", "serve"), ("THREE", "migrate")] {
        let source = fixture.release(&Recipe::good(&name.to_lowercase()))?;
        let script = Path::new(&source).join("bin").join(program);
        let check = format!("\n[ -n \"${name}\" ] || exit 1\n");
        fs::write(&script, fs::read_to_string(&script)?.replacen('\n', &check, 1))?;
        let (code, output) = run_cli(&fixture, &[0], &format!("push {source} --wait")).await?;
        ensure!(code != 0, "{output}");

        fs::write(&secrets, format!("{name}=made-up-value"))?;
        let output = run_ok(&fixture, &[0], &import).await?;
        follow_advice(&fixture, &output, "If it only lacked secrets").await?;
        let status = fixture.fleet.status().await?;
        assert_eq!(status.services[0].completed.as_ref().map(|it| &it.source), Some(&source));
    }

    // An operator's quarantine is not about secrets.
    run_ok(&fixture, &[0], "rollback --quarantine --reason wrong --yes --wait").await?;
    fs::write(&secrets, "OTHER=made-up-value")?;
    let output = run_ok(&fixture, &[0], &import).await?;
    assert!(!output.contains("quarantined"), "{output}");
    Ok(())
}
