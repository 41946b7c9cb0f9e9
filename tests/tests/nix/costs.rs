//! Counts the work of a push.

use std::{fs, os::unix::fs::PermissionsExt as _, sync::atomic::Ordering::Relaxed};

use anyhow::Result;
use model::fleet::SUPPORTED_LEVEL;
use tests::{AgentCommand, TestFleet, run_ok, wait_for_output};

use crate::{
    NixGuard, caches, recipe,
    test_nix::{Recipe, TestNix},
};

const RELEASE_MIB: usize = 16;

/// Starts a host with the services `web` and `worker`, which logs its runs of Nix to `nix.log`.
async fn start_host(nix: &TestNix, cache: &str) -> Result<TestFleet> {
    let bin = nix.path("bin");
    fs::create_dir(&bin)?;
    for program in ["nix", "nix-store"] {
        let log = nix.path("nix.log");
        fs::write(
            bin.join(program),
            format!("#!/bin/sh\necho \"$*\" >> {log:?}\nexec {program} \"$@\""),
        )?;
        fs::set_permissions(bin.join(program), fs::Permissions::from_mode(0o755))?;
    }

    let mut fixture = TestFleet::new(1).await?;
    let store = format!(
        "kind = \"nix\"\nnix_bin = {bin:?}\nstore_dir = {:?}\nsubstituters = [{cache:?}]\ntrusted_public_keys = [{:?}]",
        nix.store_dir(),
        nix.key
    );
    let config = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config);
    config.replace("kind = \"directory\"", &store)?;
    config.replace("[service.web]", "[service.worker]\n[service.web]")?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    wait_for_output(&fixture, "cluster show", &format!("level {SUPPORTED_LEVEL}")).await?;
    Ok(fixture)
}

#[tokio::test(flavor = "multi_thread")]
async fn joint_push_downloads_and_hashes_once() -> Result<()> {
    let nix = NixGuard(TestNix::new());
    let cache = caches::start_with_handle(caches::Behaviour::Slow {
        folder: nix.path("cache"),
        step: 100_000,
    });
    let fixture = start_host(&nix, &cache.address).await?;
    let manifest = "version = 1\n[service.web]\n[service.worker]\ncommand = [\"sleep\", \"600\"]";
    let script = format!("echo '{manifest}' > $out/deployinator.toml");
    let path =
        nix.build_into_cache(&Recipe { script, pad: RELEASE_MIB, ..recipe(&nix.path("runs"))? });
    let policy = nix.path("policy.toml");
    fs::write(&policy, "soak = \"200ms\"")?;

    let push =
        format!("push {path} --service web --service worker --wait --policy {}", policy.display());
    run_ok(&fixture, &[0], &push).await?;

    let log = fs::read_to_string(nix.path("nix.log"))?;
    assert_eq!(log.matches("--add-root").count(), 1, "{log}");
    assert_eq!(log.matches("--verify-path").count(), 1, "{log}");
    let sent_mib = cache.sent.load(Relaxed) >> 20;
    assert!((RELEASE_MIB..RELEASE_MIB * 3 / 2).contains(&sent_mib), "{sent_mib} MiB: {log}");
    Ok(())
}
