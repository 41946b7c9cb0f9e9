//! Permission to run commands, and the rights that they have.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

use serde_json::{Value, json};

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn commands_need_an_operator_of_the_service_and_are_audited() -> Result<()> {
    let people = "[people]\nci.role = 'deployer'\ndba = { role = 'operator', services = ['db'] }\nbob = { role = 'operator', services = ['web'] }\n";
    let mut stage = Stage::headless(1, people)?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    stage.serve(&Recipe::good("one")).await?;
    for (name, end) in [("ci", (5, "needs operator")), ("dba", (5, "needs operator")), ("bob", (0, "hello"))]
    {
        let folder = stage.dir().join(name);
        demo::trust::person(name, &folder)?;
        for arguments in ["run -- echo hello", "runs list"] {
            ends_with(
                &stage,
                &[("DEPLOYINATOR_TLS".into(), folder.display().to_string())],
                0,
                arguments,
                end,
            )
            .await?;
        }
    }
    let log = fs::read_to_string(&stage.fleet.agents[0].log)?;
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let runs: Value =
        lines.filter(|it| it["audit"] == "Run").map(|it| json!([it["name"], it["run"]["command"]])).collect();
    assert_eq!(runs, json!([["ci", null], ["dba", null], ["bob", ["echo", "hello"]]]));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_reload_ends_only_the_commands_of_a_person_who_has_lost_the_role() -> Result<()> {
    let mut stage = Stage::headless(1, "[people]\nbob.role = 'operator'\neve.role = 'operator'\n")?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    stage.serve(&Recipe::good("one")).await?;
    let open = |name| anyhow::Ok(shell(&stage, &[], "echo $$; exec cat").envs(stage.person(name)?).spawn()?);
    let mut bob = open("bob")?;
    let mut eve = open("eve")?;
    first_line(&mut bob).await?;
    let pid = first_line(&mut eve).await?;

    OneDaemon::new(stage.agent_program(), &stage.fleet.agents[0].config)
        .replace("eve.role = 'operator'", "eve.role = 'deployer'")?;
    stage.fleet.signal(0, Signal::HUP)?;
    exits(&pid).await?;
    let output = timeout(PATIENCE, eve.wait_with_output()).await??;
    assert!(
        !output.status.success() && str::from_utf8(&output.stderr)?.contains("needs operator"),
        "{output:?}"
    );
    bob.stdin.as_mut().context("its input")?.write_all(b"still open\n").await?;
    assert_eq!(first_line(&mut bob).await?, "still open");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn signatures_disable_commands_unless_the_host_allows_them() -> Result<()> {
    let (stage, _) = Stage::serving(1).await?;
    let daemon = OneDaemon::new(stage.agent_program(), &stage.fleet.agents[0].config);
    let signatures = format!("signatures = {{ people = 1, signers = {:?} }}", stage.dir().join("signers"));
    for (line, answer) in [(&*signatures, "it requires signatures"), ("run = true", "hello")] {
        daemon.replace("[service.web]", &format!("[service.web]\n{line}"))?;
        stage.fleet.signal(0, Signal::HUP)?;
        says(&stage, "run -- echo hello", answer).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn commands_and_the_releases_variables_have_only_the_services_rights() -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        tests::skipped("only root can change its user");
        return Ok(());
    }
    let mut stage = Stage::headless(1, "")?;
    let settings = "user = 'nobody'\nlimits.open_files = 300";
    OneDaemon::new(stage.agent_program(), &stage.fleet.agents[0].config)
        .replace("probe = { kind = \"http\", path = \"/healthz\" }", settings)?;
    let traces = stage.dir().join("traces");
    fs::create_dir(&traces)?;
    fs::set_permissions(&traces, fs::Permissions::from_mode(0o777))?;
    fs::set_permissions(stage.dir(), fs::Permissions::from_mode(0o755))?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    let source = stage.release(&Recipe { first: "exec sleep 600".into(), ..Recipe::good("one") })?;
    fs::write(format!("{source}/bin/migrate"), "#!/bin/sh\n")?;
    // The loader of each process that gets these variables creates a file, which shows its user.
    let manifest = format!("[environment]\nLD_DEBUG = 'files'\nLD_DEBUG_OUTPUT = {:?}", traces.join("pid"));
    fs::write(format!("{source}/deployinator.toml"), manifest)?;
    assert_eq!(stage.watch(&stage.push(&source, tests::policy()).await?).ended().await?.exit_code, 0);

    let name = stage.fleet.agents[0].state.join("current/web/NAME");
    let mut child =
        shell(&stage, &[], &format!("echo $(id -un) $(ulimit -n) $(cat {name:?}) >/dev/stdout")).spawn()?;
    assert_eq!(first_line(&mut child).await?, "nobody 300 one");
    let owners: Vec<u32> =
        fs::read_dir(traces)?.map(|it| Ok(it?.metadata()?.uid())).collect::<Result<_>>()?;
    assert!(owners.len() >= 3 && !owners.contains(&0), "{owners:?}");
    Ok(())
}
