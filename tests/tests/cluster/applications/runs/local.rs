//! Root on a host may run commands there, through the agent's socket.

use std::os::unix::fs::PermissionsExt as _;

use api::{Client, Exit, v1};
use serde_json::{Value, json};

use super::*;

fn socket(fixture: &TestFleet) -> String {
    fixture.fleet.agents[0].state.join("agent.sock").display().to_string()
}

/// Runs the CLI at the first agent's socket, without a certificate.
async fn as_root(fixture: &TestFleet, arguments: &str, expected: (i32, &str)) -> Result<String> {
    let arguments = format!("--agent {} {arguments}", socket(fixture));
    expect_exit(fixture, &[("DEPLOYINATOR_TLS".into(), String::new())], 0, &arguments, expected)
        .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn root_runs_only_locally_and_is_audited() -> Result<()> {
    let (fixture, _) = TestFleet::serving(2).await?;
    // With h1 drained, the command of any caller other than root on h1 would run on h2.
    run_ok(&fixture, &[0], "hosts drain h1 --wait").await?;
    as_root(&fixture, "run -- printenv DEPLOYINATOR_HOST", (0, "h1")).await?;
    let started = as_root(&fixture, "run --detach -- sleep 600", (0, "h1.")).await?;
    let id = started.lines().next().context("missing id")?;
    as_root(&fixture, "runs list", (0, id)).await?;
    as_root(&fixture, &format!("runs stop {id}"), (0, "")).await?;
    as_root(&fixture, &format!("runs logs {id}"), (130, "was stopped")).await?;

    for arguments in ["run --host h2 -- true", "runs stop h2.0"] {
        as_root(&fixture, arguments, (5, "root on h1 has no access to commands on h2")).await?;
    }
    // The agent refuses too, if a client does not check.
    let start = v1::RunStart {
        service: "web".into(),
        host: "h2".into(),
        command: b"true\0".into(),
        ..Default::default()
    };
    let client = Client::new(vec![socket(&fixture).parse()?]);
    let refusal = client
        .run(start, tokio::sync::mpsc::channel(1).1)
        .await
        .err()
        .context("expected a refusal")?;
    assert!(
        refusal.exit() == Exit::Rejected && refusal.to_string().contains("agent of h1"),
        "{refusal}"
    );

    let log = fs::read_to_string(&fixture.fleet.agents[0].log)?;
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let runs: Value = lines
        .filter(|it| it["audit"] == "Run" && it["identity"] == "root on this host")
        .map(|it| json!([it["run"]["command"][0], it["result"] == "allowed"]))
        .collect();
    assert_eq!(runs, json!([["printenv", true], ["sleep", true], ["true", false]]));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn host_certificate_cannot_run_commands() -> Result<()> {
    let (fixture, _) = TestFleet::serving(2).await?;
    let certificate =
        [("DEPLOYINATOR_TLS".into(), fixture.dir().join("h1.tls").display().to_string())];
    for (agent, arguments) in [
        (0, "run -- true"),
        (1, "run -- true"),
        (0, "runs list"),
        (0, "runs logs h1.0"),
        (0, "runs stop h1.0"),
    ] {
        expect_exit(
            &fixture,
            &certificate,
            agent,
            arguments,
            (5, "host h1 is known here as viewer"),
        )
        .await?;
    }
    let no_certificate = [("DEPLOYINATOR_TLS".into(), String::new())];
    expect_exit(&fixture, &no_certificate, 0, "run -- true", (5, "accepts only TLS"))
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn signatures_and_run_false_forbid_roots_commands_too() -> Result<()> {
    let (fixture, _) = TestFleet::serving(1).await?;
    let daemon = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config);
    let signatures =
        format!("signatures = {{ people = 1, signers = {:?} }}", fixture.dir().join("signers"));
    for (line, why) in
        [(&*signatures, "it requires signatures"), ("run = false", "its configuration says so")]
    {
        daemon.replace("[service.web]", &format!("[service.web]\n{line}"))?;
        fixture.fleet.signal(0, Signal::HUP)?;
        poll_until(why, async || as_root(&fixture, "run -- true", (5, why)).await.ok()).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn non_root_socket_user_cannot_run_commands() -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        tests::report_skip("only root can change its user");
        return Ok(());
    }
    let (fixture, _) = TestFleet::serving(1).await?;
    // Copy the CLI, because the unprivileged account may have no access to the build directory.
    let program = fixture.dir().join("deployinator");
    let copied =
        Command::new("cp").arg(fixture.fleet.cli().get_program()).arg(&program).status().await?;
    assert!(copied.success());
    let state = &fixture.fleet.agents[0].state;
    for dir in state.ancestors().take_while(|dir| dir.starts_with(fixture.dir())) {
        fs::set_permissions(dir, fs::Permissions::from_mode(0o755))?;
    }
    fs::set_permissions(socket(&fixture), fs::Permissions::from_mode(0o666))?;
    let mut command = Command::new(program);
    command.env_clear().uid(65534).gid(65534).args([
        "--agent",
        &socket(&fixture),
        "run",
        "--",
        "true",
    ]);
    let output = timeout(WAIT_TIMEOUT, command.kill_on_drop(true).output()).await??;
    assert_eq!(output.status.code(), Some(5), "{output:?}");
    assert!(str::from_utf8(&output.stderr)?.contains("needs operator"), "{output:?}");
    Ok(())
}
