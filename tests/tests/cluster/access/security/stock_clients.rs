//! The example of docs/api.md, with Python's own gRPC client.

use std::{path::Path, process::Command};

use anyhow::{Result, ensure};
use demo::{releases::Recipe, trust};
use serde_json::Value;
use tests::{TestFleet, poll_until, report_skip, run_cli_with, run_ok};

/// The interpreter that sees Debian's Python packages.
const PYTHON: &str = "/usr/bin/python3";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Python"]
async fn python_client_pushes_to_each_agent_over_tls() -> Result<()> {
    let mut fixture = TestFleet::headless(2, "")?;
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let dir = fixture.dir().display().to_string();
    let compile = format!(
        "{PYTHON} -c 'import grpc, cryptography' && protoc -I proto --python_out {dir} proto/deployinator/v1/*.proto"
    );
    if !Command::new("sh").args(["-c", &compile]).current_dir(&root).status()?.success() {
        report_skip("this machine has no gRPC for Python");
        return Ok(());
    }
    run_ok(&fixture, &[], &format!("ca new demo --ca {dir}/ca")).await?;
    run_ok(&fixture, &[], &format!("ca person {} --ca {dir}/ca --into {dir}/out", trust::PERSON))
        .await?;
    for agent in &fixture.fleet.agents {
        run_ok(
            &fixture,
            &[],
            &format!(
                "ca host {} --address {} --ca {dir}/ca --into {dir}/out",
                agent.host,
                agent.address.ip()
            ),
        )
        .await?;
        std::fs::remove_dir_all(format!("{dir}/{}.tls", agent.host))?;
        std::fs::rename(format!("{dir}/out/{}", agent.host), format!("{dir}/{}.tls", agent.host))?;
    }
    fixture.fleet.start_all()?;
    let folder = format!("{dir}/out/{}", trust::PERSON);
    let admin = [("DEPLOYINATOR_TLS".into(), folder.clone())];
    std::fs::write(format!("{dir}/policy.toml"), "soak = '100ms'")?;
    let policy = format!("policy set {dir}/policy.toml --service web");
    // Wait for both hosts, because a rollout does not wait for a host that has not enrolled. This
    // uses the CLI, because `Fleet::wait_until_formed` does not trust this test's CA.
    for number in [0, 1] {
        poll_until("both hosts have enrolled", async || {
            let (code, text) =
                run_cli_with(&fixture, &admin, &[number], "status --output json").await.ok()?;
            let status: Value = serde_json::from_str(text.lines().next()?).ok()?;
            (code == 0 && status["services"][0]["hosts"].as_array()?.len() == 2).then_some(())
        })
        .await?;
    }
    poll_until("the policy is set", async || {
        run_cli_with(&fixture, &admin, &[0], &policy).await.ok().filter(|(code, _)| *code == 0)
    })
    .await?;

    let mut served = std::collections::BTreeSet::new();
    for (agent, release) in fixture.fleet.agents.iter().zip(["release-1", "release-2"]) {
        let mut python = tokio::process::Command::new(PYTHON);
        python
            .arg(root.join("docs/examples/push.py"))
            .env_clear()
            .env("PYTHONPATH", &dir)
            .kill_on_drop(true);
        python.args([
            &folder,
            "demo",
            &agent.address.to_string(),
            "web",
            &fixture.release(&Recipe::good(release))?,
        ]);
        let output = tokio::time::timeout(tests::WAIT_TIMEOUT, python.output()).await??;
        ensure!(output.status.success(), "{output:?}");
        ensure!(served.insert(fixture.served_releases().await?), "{release} should be served");
    }
    // The certificate is also valid for the host's name, although `--address` gave only its IP
    // address.
    let host_check = Command::new("openssl")
        .args(["x509", "-noout", "-checkhost", "h1", "-in", &format!("{dir}/h1.tls/tls.crt")])
        .output()?;
    ensure!(String::from_utf8_lossy(&host_check.stdout).contains("does match"), "{host_check:?}");
    Ok(())
}
