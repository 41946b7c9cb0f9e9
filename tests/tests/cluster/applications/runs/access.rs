//! Which callers may run commands, and which privileges those commands get.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

use serde_json::{Value, json};

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn run_requires_operator_and_is_audited() -> Result<()> {
    let people = "[people]\nci.role = 'deployer'\ndba = { role = 'operator', services = ['db'] }\nbob = { role = 'operator', services = ['web'] }\n";
    let mut fixture = TestFleet::headless(1, people)?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("one")).await?;
    for (name, expected) in
        [("ci", (5, "needs operator")), ("dba", (5, "needs operator")), ("bob", (0, "hello"))]
    {
        let folder = fixture.dir().join(name);
        demo::trust::person(name, &folder)?;
        for arguments in ["run -- echo hello", "runs list"] {
            expect_exit(
                &fixture,
                &[("DEPLOYINATOR_TLS".into(), folder.display().to_string())],
                0,
                arguments,
                expected,
            )
            .await?;
        }
    }
    let log = fs::read_to_string(&fixture.fleet.agents[0].log)?;
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let runs: Value = lines
        .filter(|it| it["audit"] == "Run")
        .map(|it| json!([it["name"], it["run"]["command"]]))
        .collect();
    assert_eq!(runs, json!([["ci", null], ["dba", null], ["bob", ["echo", "hello"]]]));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn reload_stops_only_runs_of_demoted_callers() -> Result<()> {
    let mut fixture =
        TestFleet::headless(1, "[people]\nbob.role = 'operator'\neve.role = 'operator'\n")?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("one")).await?;
    let open = |name| {
        anyhow::Ok(shell(&fixture, &[], "echo $$; exec cat").envs(fixture.person(name)?).spawn()?)
    };
    let mut bob = open("bob")?;
    let mut eve = open("eve")?;
    first_line(&mut bob).await?;
    let pid = first_line(&mut eve).await?;

    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config)
        .replace("eve.role = 'operator'", "eve.role = 'deployer'")?;
    fixture.fleet.signal(0, Signal::HUP)?;
    wait_for_exit(&pid).await?;
    let output = timeout(WAIT_TIMEOUT, eve.wait_with_output()).await??;
    assert!(
        !output.status.success() && str::from_utf8(&output.stderr)?.contains("needs operator"),
        "{output:?}"
    );
    bob.stdin.as_mut().context("missing stdin")?.write_all(b"still open\n").await?;
    assert_eq!(first_line(&mut bob).await?, "still open");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn signatures_disable_run_unless_allowed() -> Result<()> {
    let (fixture, _) = TestFleet::serving(1).await?;
    let daemon = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config);
    let signatures =
        format!("signatures = {{ people = 1, signers = {:?} }}", fixture.dir().join("signers"));
    for (line, expected) in [(&*signatures, "it requires signatures"), ("run = true", "hello")] {
        daemon.replace("[service.web]", &format!("[service.web]\n{line}"))?;
        fixture.fleet.signal(0, Signal::HUP)?;
        wait_for_output(&fixture, "run -- echo hello", expected).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn runs_and_variables_get_only_service_privileges() -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        tests::report_skip("only root can change its user");
        return Ok(());
    }
    let mut fixture = TestFleet::headless(1, "")?;
    let settings = "user = 'nobody'\nlimits.open_files = 300";
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config)
        .replace("probe = { kind = \"http\", path = \"/healthz\" }", settings)?;
    let traces = fixture.dir().join("traces");
    fs::create_dir(&traces)?;
    fs::set_permissions(&traces, fs::Permissions::from_mode(0o777))?;
    fs::set_permissions(fixture.dir(), fs::Permissions::from_mode(0o755))?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let source =
        fixture.release(&Recipe { prelude: "exec sleep 600".into(), ..Recipe::good("one") })?;
    fs::write(format!("{source}/bin/migrate"), "#!/bin/sh\n")?;
    // With these variables, the dynamic loader creates a file for each process. Its owner is the
    // process's user.
    let manifest =
        format!("[environment]\nLD_DEBUG = 'files'\nLD_DEBUG_OUTPUT = {:?}", traces.join("pid"));
    fs::write(format!("{source}/deployinator.toml"), manifest)?;
    assert_eq!(
        fixture
            .watch(&fixture.push(&source, tests::policy()).await?)
            .wait_for_end()
            .await?
            .exit_code,
        0
    );

    let name = fixture.fleet.agents[0].state.join("current/web/NAME");
    let mut child =
        shell(&fixture, &[], &format!("echo $(id -un) $(ulimit -n) $(cat {name:?}) >/dev/stdout"))
            .spawn()?;
    assert_eq!(first_line(&mut child).await?, "nobody 300 one");
    let owners: Vec<u32> =
        fs::read_dir(traces)?.map(|it| Ok(it?.metadata()?.uid())).collect::<Result<_>>()?;
    assert!(owners.len() >= 3 && !owners.contains(&0), "{owners:?}");
    Ok(())
}
