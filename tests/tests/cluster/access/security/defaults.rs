//! Settings that tighten permissive defaults.

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use anyhow::{Result, ensure};
use oidc::fake::Issuer;
use rustix::process::Signal;
use tests::{AgentCommand, TestFleet, expect_exit, poll_until, report_skip};

use super::{person, script_release, start_fleet};

/// The uid of the account `nobody`.
const NOBODY: u32 = 65534;

fn is_root() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        report_skip("it needs root");
    }
    is_root
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn other_local_accounts_are_refused_after_a_reload() -> Result<()> {
    if !is_root() {
        return Ok(());
    }
    let fixture = start_fleet(TestFleet::plaintext(2).await?).await?;
    let daemon = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config);
    let public_dir =
        tempfile::Builder::new().permissions(fs::Permissions::from_mode(0o755)).tempdir()?;
    let cli = public_dir.path().join("deployinator");
    // Copy in a child process: otherwise a fork in another test could hold the file open for
    // writing.
    ensure!(
        Command::new("cp").arg(fixture.fleet.cli().get_program()).arg(&cli).status()?.success()
    );
    let as_nobody = async || {
        let mut command = tokio::process::Command::new(&cli);
        command.env_clear().uid(NOBODY).args([
            "whoami",
            "--agent",
            &fixture.fleet.agents[0].address.to_string(),
        ]);
        command.output().await.ok()?.status.code()
    };
    assert_eq!(as_nobody().await, Some(0));
    ensure!(daemon.check().await?.output.contains("set access.local_accounts"));
    daemon.replace("[store]", "[access]\nlocal_accounts = 'root'\n[store]")?;
    fixture.fleet.signal(0, Signal::HUP)?;
    poll_until("the account is refused", async || as_nobody().await.filter(|code| *code == 5))
        .await?;
    expect_exit(&fixture, &[], 0, "whoami", (0, "admin")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn unlisted_callers_and_expired_keys_are_refused() -> Result<()> {
    let issuer = Issuer::start().await?;
    let ci = format!(
        "role = 'deployer'\nlifetime = '3s'\noidc = {{ issuer = '{}', claims.repository_id = '7' }}",
        issuer.url()
    );
    let fixture = start_fleet(TestFleet::headless(
        1,
        &format!("[access]\nunlisted = 'none'\n[people.ci]\n{ci}\n"),
    )?)
    .await?;
    expect_exit(
        &fixture,
        &person(&fixture, "guest", "guest")?,
        0,
        "logs web",
        (5, "is not in `people`"),
    )
    .await?;

    let claims = [("repository_id", "7")];
    let job = |source: &str, mut environment: Vec<(String, String)>| {
        environment.push((
            "DEPLOYINATOR_TLS".into(),
            format!("ca:demo:{}/h1.tls/ca.crt", fixture.dir().display()),
        ));
        environment.push(("DEPLOYINATOR_OIDC".into(), source.into()));
        environment
    };
    let github = job("github", issuer.github_environment(&claims));
    let gitlab =
        job("env:TOKEN", vec![("TOKEN".into(), issuer.token("deployinator:demo", &claims))]);
    for caller in [&github, &gitlab] {
        expect_exit(&fixture, caller, 0, "whoami", (0, "ci, deployer")).await?;
    }
    poll_until("the key has expired", async || {
        expect_exit(&fixture, &gitlab, 0, "whoami", (5, "people.ci.lifetime")).await.ok()
    })
    .await?;
    // GitHub gives a running job a new token.
    expect_exit(&fixture, &github, 0, "whoami", (0, "ci, deployer")).await.map(drop)
}

/// Runs the agent in a network namespace of its own, with a web server at the address of the
/// metadata service.
const FAKE_METADATA_SCRIPT: &str = r#"ip link set lo up && ip address add 169.254.169.254/32 dev lo &&
    { setpriv --pdeathsig KILL python3 -m http.server 80 --bind 169.254.169.254 --directory /proc/self/fdinfo & exec "$@"; }"#;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn metadata_false_blocks_the_metadata_service() -> Result<()> {
    if !is_root() {
        return Ok(());
    }
    if !Command::new("unshare")
        .args(["--net", "nft", "list", "tables"])
        .status()
        .is_ok_and(|it| it.success())
    {
        report_skip("this machine has no nftables");
        return Ok(());
    }
    let mut fixture = TestFleet::headless(1, "")?;
    fs::set_permissions(fixture.dir(), fs::Permissions::from_mode(0o755))?;
    let daemon = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config);
    let config = fs::read_to_string(&daemon.config)?;
    let between = |from: &str, to: &str| {
        config.split_once(from).and_then(|(_, rest)| rest.split_once(to)).map_or("", |(it, _)| it)
    };
    daemon.replace(
        &format!("[transport]{}[inventory]", between("[transport]", "[inventory]")),
        "[inventory]",
    )?;
    daemon.replace(
        "probe = { kind = \"http\", path = \"/healthz\" }",
        "user = 'nobody'\nmetadata = false",
    )?;
    fixture.fleet.agents[0].wrapper =
        ["unshare", "--net", "sh", "-c", FAKE_METADATA_SCRIPT, "sh"].map(String::from).into();
    fixture.fleet.start(0)?;
    let socket = fixture.fleet.agents[0].state.join("agent.sock");
    let wait_for_text = async |arguments: &str, expected: &str| {
        let arguments = format!("{arguments} --agent {}", socket.display());
        let plain = [("DEPLOYINATOR_TLS".into(), String::new())];
        poll_until(&format!("`{arguments}` says {expected:?}"), async || {
            expect_exit(&fixture, &plain, 0, &arguments, (0, expected)).await.ok()
        })
        .await
    };
    let pid = fixture.fleet.agents[0].pid().unwrap_or_default().to_string();
    let curl_as_root = || {
        Command::new("nsenter")
            .args([
                "--net",
                "--target",
                &pid,
                "curl",
                "-so/dev/null",
                "--noproxy",
                "*",
                "169.254.169.254",
            ])
            .status()
    };
    wait_for_text("status", "web").await?;
    poll_until("the fake metadata service responds", async || {
        curl_as_root().ok().filter(std::process::ExitStatus::success)
    })
    .await?;

    let release = script_release(
        &fixture,
        "curious",
        "curl -so/dev/null 169.254.169.254; echo \"curl: $?\"; exec sleep 600",
    )?;
    fs::write(fixture.dir().join("policy.toml"), "soak = '100ms'")?;
    wait_for_text(
        &format!("push {release} --wait --policy {}/policy.toml", fixture.dir().display()),
        "",
    )
    .await?;
    wait_for_text("logs", "curl: 7").await?;
    ensure!(curl_as_root()?.success(), "the agent should not be blocked");
    daemon.replace("metadata = false", "")?;
    wait_for_text("restart --wait", "").await?;
    wait_for_text("logs", "curl: 0").await.map(drop)
}
