//! Authentication by AWS identity, including during an STS outage.

use anyhow::{Context, Result, ensure};
use demo::releases::Recipe;
use fakeaws::{AccessKey, Fault, FaultKind, NewKey};
use tokio::process::Command;

use super::{POLICY, has_host, push_expecting, run_scenario};
use crate::{
    fleet::{AGENT_PORT, Lab, instance_id},
    machine::MachineOptions,
};

/// An account that the fleet does not trust.
const OTHER_ACCOUNT: &str = "999999999999";

/// Runs the CLI with this access key and an empty home directory, so that no agent knows the
/// caller.
async fn run_cli_as(lab: &Lab, key: &AccessKey, mut command: Command) -> Result<(i32, String)> {
    let home = tempfile::tempdir_in(lab.dir()).context("create a home")?;
    command.env("HOME", home.path());
    command.env("AWS_ACCESS_KEY_ID", &key.id).env("AWS_SECRET_ACCESS_KEY", &key.secret);
    command.envs(key.token.iter().map(|token| ("AWS_SESSION_TOKEN", token)));
    let output = command.output().await.context("run the CLI")?;
    let text = [output.stdout, output.stderr].concat();
    Ok((output.status.code().unwrap_or(-1), String::from_utf8_lossy(&text).into_owned()))
}

/// Asserts that a service cannot pose as its host's agent. It shares the host's address and AWS
/// credentials, but its TLS key differs from the one that is served on the agent's port.
async fn assert_service_refused(lab: &Lab) -> Result<()> {
    let key =
        lab.cloud.make_key(&NewKey::session("host", &instance_id(lab.hosts[0].number))).await?;
    let cli = lab.cli(&[]).into_std();
    let mut command = Command::from(lab.hosts[0].command(cli.get_program().as_ref())?);
    command.envs(cli.get_envs().filter_map(|(name, value)| Some((name, value?)))).arg("whoami");
    let (exit_code, output) = run_cli_as(lab, &key, command).await?;
    let why = format!("{}:{AGENT_PORT} has another key", lab.hosts[0].address);
    ensure!(exit_code == 5 && output.contains(&why), "`whoami` exited with {exit_code}: {output}");

    let output = lab
        .cli(&["status"])
        .env_remove("DEPLOYINATOR_TLS")
        .output()
        .await
        .context("run the CLI")?;
    ensure!(String::from_utf8_lossy(&output.stderr).contains("accepts only TLS"), "{output:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_account_users_and_fleet_instances_are_admitted() -> Result<()> {
    run_scenario(async |lab: &mut Lab| {
        let first = instance_id(lab.hosts[0].number);
        // An instance is identified by its session name, which any caller that assumes the role can
        // choose.
        let impostor = || NewKey::session("host", &first);
        for (identity, arguments, code, expected) in [
            (NewKey::user("engineer"), "whoami", 0, "engineer, admin"),
            (NewKey::user("guest"), "status --details", 0, "rollout slots"),
            (NewKey::user("guest"), "restart web", 5, "aws.guest is known here as viewer"),
            (impostor(), "status", 5, "but the connection comes from"),
            (impostor().in_account(OTHER_ACCOUNT), "status", 5, OTHER_ACCOUNT),
            (NewKey::user("engineer").in_account(OTHER_ACCOUNT), "status", 5, OTHER_ACCOUNT),
        ] {
            let key = lab.cloud.make_key(&identity).await.context("create a key")?;
            let (exit_code, output) =
                run_cli_as(lab, &key, lab.cli(&arguments.split(' ').collect::<Vec<_>>())).await?;
            ensure!(
                exit_code == code && output.contains(expected),
                "`{arguments}` as {identity:?} exited with {exit_code}: {output}"
            );
        }
        assert_service_refused(lab).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn sts_outage_blocks_only_new_hosts() -> Result<()> {
    run_scenario(async |lab: &mut Lab| {
        lab.cloud
            .add_fault(&Fault::new("sts:*", FaultKind::Unavailable))
            .await
            .context("inject a fault")?;
        let new = lab.launch(MachineOptions::default()).await?;
        lab.boot(new)?;
        // Hosts that already know each other's keys do not need STS to authenticate, even after a
        // restart.
        lab.hosts[1].kill_agent()?;
        lab.start_agent(1)?;
        let path = lab.release(&Recipe::good("release-2"))?;
        push_expecting(lab, &path, POLICY, 0).await?;
        let id = instance_id(lab.hosts[new].number);
        ensure!(!has_host(lab, &id).await?, "{id} was admitted without authentication");
        lab.cloud.clear_faults().await.context("end the fault")?;
        lab.wait("the new host in the fleet", async |lab: &Lab| has_host(lab, &id).await).await
    })
    .await
}
