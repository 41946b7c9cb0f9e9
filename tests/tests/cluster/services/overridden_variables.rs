//! Commands name the variables of a manifest that a secret or a host overrides.

use std::fs;

use anyhow::Result;
use demo::releases::Recipe;
use tests::{TestFleet, expect_exit, run_ok, wait_for_output};

const MANIFEST: &str = "version = 1
[environment]
APP_DEBUG = 'false'
LOG_LEVEL = 'info'
DEMO_BIND = 'localhost'
SAME = 'equal'
OWN = 'mine'
[service.web]
";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn push_names_overridden_variables_without_their_values() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("web.env");
    fs::write(&file, "LOG_LEVEL=hidden-1\nSAME=equal\n")?;
    let config = format!("environment_files = [{file:?}]\n");
    let mut fixture = TestFleet::with_service_config(1, &config).await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    wait_for_output(&fixture, "secrets list --service web --output json", "\"host\":\"h1\"")
        .await?;
    run_ok(&fixture, &[0], "secrets grant h1 --service web").await?;
    let secrets = folder.path().join("secrets.env");
    fs::write(&secrets, "APP_DEBUG=hidden-3\nTOKEN=hidden-4\n")?;
    let import = format!("secrets import {} --stage --service web", secrets.display());
    run_ok(&fixture, &[0], &import).await?;
    let source = fixture.release(&Recipe::good("release-1"))?;
    fs::write(format!("{source}/deployinator.toml"), MANIFEST)?;

    let expected = format!(
        "APP_DEBUG (from a secret), DEMO_BIND (from service.web.environment), LOG_LEVEL (from {0}), SAME (from {0}).",
        file.display()
    );
    let strict = [("DEPLOYINATOR_STRICT".to_owned(), "1".to_owned())];
    for option in ["--dry-run", "--wait"] {
        let push = format!("push {source} {option}");
        let output = expect_exit(&fixture, &strict, 0, &push, (0, &expected)).await?;
        assert!(!output.contains("hidden"), "{output}");
    }

    let mut in_project = tokio::process::Command::from(fixture.fleet.cli());
    in_project.args(import.split(' ')).current_dir(&source).env("XDG_CONFIG_HOME", fixture.dir());
    in_project.env("DEPLOYINATOR_AGENTS", fixture.fleet.agents[0].address.to_string());
    let output = in_project.output().await?;
    let warnings = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{output:?}");
    assert!(warnings.contains("deployinator.toml also sets APP_DEBUG for web,"), "{warnings}");
    Ok(())
}
