//! Root on a host may run commands there, through the agent's socket.

use std::os::unix::fs::PermissionsExt as _;

use api::{Client, Exit, v1};
use serde_json::{Value, json};

use super::*;

fn socket(stage: &Stage) -> String {
    stage.fleet.agents[0].state.join("agent.sock").display().to_string()
}

/// Runs the CLI at the first agent's socket, without a certificate.
async fn as_root(stage: &Stage, arguments: &str, end: (i32, &str)) -> Result<String> {
    let arguments = format!("--agent {} {arguments}", socket(stage));
    ends_with(stage, &[("DEPLOYINATOR_TLS".into(), String::new())], 0, &arguments, end).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn root_runs_commands_on_its_own_host_only_and_is_audited() -> Result<()> {
    let (stage, _) = Stage::serving(2).await?;
    // Any other caller would be sent to h2.
    done(&stage, &[0], "hosts drain h1 --wait").await?;
    as_root(&stage, "run -- printenv DEPLOYINATOR_HOST", (0, "h1")).await?;
    let started = as_root(&stage, "run --detach -- sleep 600", (0, "h1.")).await?;
    let id = started.lines().next().context("an id")?;
    as_root(&stage, "runs list", (0, id)).await?;
    as_root(&stage, &format!("runs stop {id}"), (0, "")).await?;
    as_root(&stage, &format!("runs logs {id}"), (130, "was stopped")).await?;

    for arguments in ["run --host h2 -- true", "runs stop h2.0"] {
        as_root(&stage, arguments, (5, "root on h1 has no access to commands on h2")).await?;
    }
    // The agent refuses too, if a client does not check.
    let start = v1::RunStart {
        service: "web".into(),
        host: "h2".into(),
        command: b"true\0".into(),
        ..Default::default()
    };
    let client = Client::new(vec![socket(&stage).parse()?]);
    let refusal = client.run(start, tokio::sync::mpsc::channel(1).1).await.err().context("a refusal")?;
    assert!(refusal.exit() == Exit::Rejected && refusal.to_string().contains("agent of h1"), "{refusal}");

    let log = fs::read_to_string(&stage.fleet.agents[0].log)?;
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
async fn a_hosts_certificate_gives_no_access_to_commands_even_on_that_host() -> Result<()> {
    let (stage, _) = Stage::serving(2).await?;
    let certificate = [("DEPLOYINATOR_TLS".into(), stage.dir().join("h1.tls").display().to_string())];
    for (at, arguments) in [
        (0, "run -- true"),
        (1, "run -- true"),
        (0, "runs list"),
        (0, "runs logs h1.0"),
        (0, "runs stop h1.0"),
    ] {
        ends_with(&stage, &certificate, at, arguments, (5, "host h1 is known here as viewer")).await?;
    }
    let nothing = [("DEPLOYINATOR_TLS".into(), String::new())];
    ends_with(&stage, &nothing, 0, "run -- true", (5, "accepts only TLS")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn signatures_and_run_false_forbid_roots_commands_too() -> Result<()> {
    let (stage, _) = Stage::serving(1).await?;
    let daemon = OneDaemon::new(stage.agent_program(), &stage.fleet.agents[0].config);
    let signatures = format!("signatures = {{ people = 1, signers = {:?} }}", stage.dir().join("signers"));
    for (line, why) in
        [(&*signatures, "it requires signatures"), ("run = false", "its configuration says so")]
    {
        daemon.replace("[service.web]", &format!("[service.web]\n{line}"))?;
        stage.fleet.signal(0, Signal::HUP)?;
        within(why, async || as_root(&stage, "run -- true", (5, why)).await.ok()).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn another_account_that_can_open_the_socket_may_not_run_commands() -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        tests::skipped("only root can change its user");
        return Ok(());
    }
    let (stage, _) = Stage::serving(1).await?;
    // The account may not be able to reach the build directory.
    let program = stage.dir().join("deployinator");
    let copied = Command::new("cp").arg(stage.fleet.cli().get_program()).arg(&program).status().await?;
    assert!(copied.success());
    let state = &stage.fleet.agents[0].state;
    for dir in state.ancestors().take_while(|dir| dir.starts_with(stage.dir())) {
        fs::set_permissions(dir, fs::Permissions::from_mode(0o755))?;
    }
    fs::set_permissions(socket(&stage), fs::Permissions::from_mode(0o666))?;
    let mut command = Command::new(program);
    command.env_clear().uid(65534).gid(65534).args(["--agent", &socket(&stage), "run", "--", "true"]);
    let output = timeout(PATIENCE, command.kill_on_drop(true).output()).await??;
    assert_eq!(output.status.code(), Some(5), "{output:?}");
    assert!(str::from_utf8(&output.stderr)?.contains("needs operator"), "{output:?}");
    Ok(())
}
