//! The keys that close unsafe defaults.

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use anyhow::{Result, ensure};
use oidc::fake::Issuer;
use rustix::process::Signal;
use tests::{OneDaemon, Stage, ends_with, skipped, within};

use super::{person, script_release, started};

const NOBODY: u32 = 65534;

fn is_root() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        skipped("it needs root");
    }
    is_root
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn other_local_accounts_are_refused_after_a_reload() -> Result<()> {
    if !is_root() {
        return Ok(());
    }
    let stage = started(Stage::plaintext(2).await?).await?;
    let daemon = OneDaemon::new(stage.agent_program(), &stage.fleet.agents[0].config);
    let open = tempfile::Builder::new().permissions(fs::Permissions::from_mode(0o755)).tempdir()?;
    let cli = open.path().join("deployinator");
    // Not by this process: a fork in another test would hold the file open for writing.
    ensure!(Command::new("cp").arg(stage.fleet.cli().get_program()).arg(&cli).status()?.success());
    let as_nobody = async || {
        let mut command = tokio::process::Command::new(&cli);
        command.env_clear().uid(NOBODY).args([
            "whoami",
            "--agent",
            &stage.fleet.agents[0].address.to_string(),
        ]);
        command.output().await.ok()?.status.code()
    };
    assert_eq!(as_nobody().await, Some(0));
    ensure!(daemon.checks().await?.said.contains("set access.local_accounts"));
    daemon.replace("[store]", "[access]\nlocal_accounts = 'root'\n[store]")?;
    stage.fleet.signal(0, Signal::HUP)?;
    within("the account is refused", async || as_nobody().await.filter(|code| *code == 5)).await?;
    ends_with(&stage, &[], 0, "whoami", (0, "admin")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn unlisted_callers_get_nothing_and_a_key_counts_for_its_lifetime() -> Result<()> {
    let issuer = Issuer::start().await?;
    let ci = format!(
        "role = 'deployer'\nlifetime = '3s'\noidc = {{ issuer = '{}', claims.repository_id = '7' }}",
        issuer.url()
    );
    let stage =
        started(Stage::headless(1, &format!("[access]\nunlisted = 'none'\n[people.ci]\n{ci}\n"))?).await?;
    ends_with(&stage, &person(&stage, "guest", "guest")?, 0, "logs web", (5, "is not in `people`")).await?;

    let claims = [("repository_id", "7")];
    let job = |source: &str, mut more: Vec<(String, String)>| {
        more.push(("DEPLOYINATOR_TLS".into(), format!("ca:demo:{}/h1.tls/ca.crt", stage.dir().display())));
        more.push(("DEPLOYINATOR_OIDC".into(), source.into()));
        more
    };
    let github = job("github", issuer.github_environment(&claims));
    let gitlab = job("env:TOKEN", vec![("TOKEN".into(), issuer.token("deployinator:demo", &claims))]);
    for who in [&github, &gitlab] {
        ends_with(&stage, who, 0, "whoami", (0, "ci, deployer")).await?;
    }
    within("the key has lapsed", async || {
        ends_with(&stage, &gitlab, 0, "whoami", (5, "people.ci.lifetime")).await.ok()
    })
    .await?;
    // GitHub gives a running job a new token.
    ends_with(&stage, &github, 0, "whoami", (0, "ci, deployer")).await.map(drop)
}

/// Runs the agent in a network namespace of its own, with a web server at the address of the metadata service.
const ISOLATED: &str = r#"ip link set lo up && ip address add 169.254.169.254/32 dev lo &&
    { setpriv --pdeathsig KILL python3 -m http.server 80 --bind 169.254.169.254 --directory /proc/self/fdinfo & exec "$@"; }"#;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_service_is_kept_from_the_metadata_service_until_the_key_is_removed() -> Result<()> {
    if !is_root() {
        return Ok(());
    }
    if !Command::new("unshare").args(["--net", "nft", "list", "tables"]).status().is_ok_and(|it| it.success())
    {
        skipped("this machine has no nftables");
        return Ok(());
    }
    let mut stage = Stage::headless(1, "")?;
    fs::set_permissions(stage.dir(), fs::Permissions::from_mode(0o755))?;
    let daemon = OneDaemon::new(stage.agent_program(), &stage.fleet.agents[0].config);
    let config = fs::read_to_string(&daemon.config)?;
    let between = |from: &str, to: &str| {
        config.split_once(from).and_then(|(_, rest)| rest.split_once(to)).map_or("", |(it, _)| it)
    };
    daemon.replace(
        &format!("[transport]{}[inventory]", between("[transport]", "[inventory]")),
        "[inventory]",
    )?;
    daemon
        .replace("probe = { kind = \"http\", path = \"/healthz\" }", "user = 'nobody'\nmetadata = false")?;
    stage.fleet.agents[0].under = ["unshare", "--net", "sh", "-c", ISOLATED, "sh"].map(String::from).into();
    stage.fleet.start(0)?;
    let socket = stage.fleet.agents[0].state.join("agent.sock");
    let comes_to = async |arguments: &str, says: &str| {
        let arguments = format!("{arguments} --agent {}", socket.display());
        let plain = [("DEPLOYINATOR_TLS".into(), String::new())];
        within(&format!("`{arguments}` says {says:?}"), async || {
            ends_with(&stage, &plain, 0, &arguments, (0, says)).await.ok()
        })
        .await
    };
    let pid = stage.fleet.agents[0].pid().unwrap_or_default().to_string();
    let by_root = || {
        Command::new("nsenter")
            .args(["--net", "--target", &pid, "curl", "-so/dev/null", "--noproxy", "*", "169.254.169.254"])
            .status()
    };
    comes_to("status", "web").await?;
    within("the stand-in answers", async || by_root().ok().filter(std::process::ExitStatus::success)).await?;

    let release = script_release(
        &stage,
        "curious",
        "curl -so/dev/null 169.254.169.254; echo \"curl: $?\"; exec sleep 600",
    )?;
    fs::write(stage.dir().join("policy.toml"), "soak = '100ms'")?;
    comes_to(&format!("push {release} --wait --policy {}/policy.toml", stage.dir().display()), "").await?;
    comes_to("logs", "curl: 7").await?;
    ensure!(by_root()?.success(), "the agent is not blocked");
    daemon.replace("metadata = false", "")?;
    comes_to("restart --wait", "").await?;
    comes_to("logs", "curl: 0").await.map(drop)
}
