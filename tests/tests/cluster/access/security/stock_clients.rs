//! The example of docs/api.md, with Python's own gRPC client.

use std::{path::Path, process::Command};

use anyhow::{Result, ensure};
use demo::{releases::Recipe, trust};
use serde_json::Value;
use tests::{Stage, done, skipped, typed_with, within};

/// Debian's packages are installed for this one.
const PYTHON: &str = "/usr/bin/python3";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Python"]
async fn python_verifies_each_agent_and_pushes_at_it() -> Result<()> {
    let mut stage = Stage::headless(2, "")?;
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let dir = stage.dir().display().to_string();
    let compile = format!(
        "{PYTHON} -c 'import grpc, cryptography' && protoc -I proto --python_out {dir} proto/deployinator/v1/*.proto"
    );
    if !Command::new("sh").args(["-c", &compile]).current_dir(&root).status()?.success() {
        skipped("this machine has no gRPC for Python");
        return Ok(());
    }
    done(&stage, &[], &format!("ca new demo --ca {dir}/ca")).await?;
    done(&stage, &[], &format!("ca person {} --ca {dir}/ca --into {dir}/out", trust::PERSON)).await?;
    for agent in &stage.fleet.agents {
        done(
            &stage,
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
    stage.fleet.start_all()?;
    let folder = format!("{dir}/out/{}", trust::PERSON);
    let admin = [("DEPLOYINATOR_TLS".into(), folder.clone())];
    std::fs::write(format!("{dir}/policy.toml"), "soak = '100ms'")?;
    let policy = format!("policy set {dir}/policy.toml --service web");
    // `Fleet::formed` does not trust this CA. A rollout does not wait for a host that has not enrolled.
    for number in [0, 1] {
        within("both hosts have enrolled", async || {
            let (code, text) = typed_with(&stage, &admin, &[number], "status --output json").await.ok()?;
            let status: Value = serde_json::from_str(text.lines().next()?).ok()?;
            (code == 0 && status["services"][0]["hosts"].as_array()?.len() == 2).then_some(())
        })
        .await?;
    }
    within("the policy is set", async || {
        typed_with(&stage, &admin, &[0], &policy).await.ok().filter(|(code, _)| *code == 0)
    })
    .await?;

    let mut served = std::collections::BTreeSet::new();
    for (agent, release) in stage.fleet.agents.iter().zip(["release-1", "release-2"]) {
        let mut python = tokio::process::Command::new(PYTHON);
        python.arg(root.join("docs/examples/push.py")).env_clear().env("PYTHONPATH", &dir).kill_on_drop(true);
        python.args([
            &folder,
            "demo",
            &agent.address.to_string(),
            "web",
            &stage.release(&Recipe::good(release))?,
        ]);
        let ended = tokio::time::timeout(tests::PATIENCE, python.output()).await??;
        ensure!(ended.status.success(), "{ended:?}");
        ensure!(served.insert(stage.answers().await?), "{release} is served");
    }
    // The host's name is in its certificate without `--address`.
    let named = Command::new("openssl")
        .args(["x509", "-noout", "-checkhost", "h1", "-in", &format!("{dir}/h1.tls/tls.crt")])
        .output()?;
    ensure!(String::from_utf8_lossy(&named.stdout).contains("does match"), "{named:?}");
    Ok(())
}
