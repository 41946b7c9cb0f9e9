//! Runs the command of the guide "Try it on your AWS account", with real agents, Nix and smoke test.
//!
//! fakeaws has no quotas and deletes nothing, so `try_on_aws.sh` answers those calls. The script's
//! own tests cover them with moto.

use std::{fs, os::unix::fs::PermissionsExt as _, time::Duration};

use anyhow::{Context, Result, ensure};
use fakeaws::Settings;
use tokio::time::sleep;

use crate::{
    fleet::{Lab, WEB},
    layout::Layout,
    scenarios::{
        nixos_example::{
            ADMISSION, ROOT,
            commands::{self, Engineer},
            group::Group,
            kernel::IMAGE_KERNEL,
            repositories,
            terraform::{self, TerraformState},
        },
        run_unbooted, userdata,
    },
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[tokio::test(flavor = "multi_thread")]
async fn one_script_tests_an_account() -> Result<()> {
    let cloud = Settings { registration: ADMISSION, ..Settings::default() };
    run_unbooted(Layout { hosts: 0, cloud, ..Layout::default() }, run_the_script).await
}

async fn run_the_script(lab: &mut Lab) -> Result<()> {
    commands::install(lab)?;
    let wrappers = install_wrappers(lab)?;
    terraform::write_mocks(lab).await?;
    let engineer = Engineer::sign_in(lab).await?;
    let programs = userdata::create_package_dir(lab, "0.1.0")?;
    let nixpkgs = repositories::nixpkgs(lab, &programs, IMAGE_KERNEL)?;
    repositories::create(lab, &engineer, &nixpkgs).await?;
    lab.cloud.put_object("releases", "public-key", Vec::new()).await.context("create a bucket")?;

    let guide = fs::read_to_string(format!("{ROOT}/docs/guide/try-on-aws.md"))?;
    let command = guide.lines().find(|line| line.starts_with("terraform/examples/"));
    let script = format!(
        "cd {}
        PATH={wrappers}:$PATH {} --yes || code=$?
        cat ~/.local/state/deployinator/*/report.txt
        exit ${{code-0}}",
        repositories::upstream(lab),
        command.context("the guide has no command")?
    );
    let script = engineer.start(lab, &script);
    while !lab.dir().join("applied").exists() {
        ensure!(!script.is_finished(), "the script did not apply: {}", script.await??);
        sleep(POLL_INTERVAL).await;
    }

    let terraform = TerraformState::read(lab)?;
    let permissions = terraform.host_permissions()?;
    lab.cloud.put_group(WEB, &terraform.target_group()?).await?;
    lab.cloud.allow(Some(&permissions.iter().map(String::as_str).collect::<Vec<_>>())).await?;
    let group = Group::create(lab, &terraform).await?;
    let output = group.maintain_during(lab, script).await?;
    println!("{output}");

    let name = terraform.group_name()?;
    ensure!(name.starts_with("try-"), "the fleet is named {name}");
    for expected in ["Deployinator on AWS: passed; everything was destroyed", "replaced the leader"]
    {
        ensure!(output.contains(expected), "the report lacks {expected:?}");
    }
    let unit = lab.hosts[0].units().join("deployinatord.service.d/overrides.conf");
    let unit = fs::read_to_string(unit).context("read the agent's unit")?;
    ensure!(unit.contains("StandardError=journal+console"), "the console lacks the log: {unit}");
    ensure!(lab.dir().join("destroyed").exists(), "Terraform did not destroy the fleet");
    Ok(())
}

/// Returns the folder that must come first on the `PATH`.
fn install_wrappers(lab: &Lab) -> Result<String> {
    let folder = lab.dir().join("wrappers");
    fs::create_dir(&folder)?;
    for name in ["aws", "terraform"] {
        fs::write(folder.join(name), include_str!("try_on_aws.sh"))?;
        fs::set_permissions(folder.join(name), fs::Permissions::from_mode(0o755))?;
    }
    Ok(folder.display().to_string())
}
