//! Gates with the command lines and agents of earlier releases.

use anyhow::{Result, ensure};
use demo::programs::Released;
use tests::{PATIENCE, Stage, done, ends_with, for_each_release, says, within};

use super::{REVIEW, policy_file, push, start};

async fn old_cli(
    stage: &Stage,
    release: Released,
    arguments: &str,
    (code, words): (i32, &str),
) -> Result<()> {
    let mut command = tokio::process::Command::new(release.agent()?.with_file_name("deployinator"));
    command.env_clear().env("DEPLOYINATOR_AGENTS", stage.fleet.agents[0].address.to_string());
    command.args(arguments.split(' ')).args(["--service", "web"]).kill_on_drop(true);
    let output = tokio::time::timeout(PATIENCE, command.output()).await??;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(
        output.status.code() == Some(code) && text.contains(words),
        "`{arguments}`: {}: {text}",
        output.status
    );
    Ok(())
}

async fn an_old_command_line_drops_no_key_and_waits_at_gates(release: Released) -> Result<()> {
    let mut stage = Stage::plaintext(1).await?;
    start(&mut stage).await?;
    let plain = policy_file(&stage, "plain", "")?;
    let push = format!("push {}", stage.release(&demo::releases::Recipe::good("second"))?);
    old_cli(&stage, release, &format!("policy set {plain}"), (0, "")).await?;
    for stored in ["wave = '50%'", "order = 'zone'", "downtime = true", "contract_after = 'manual'", REVIEW] {
        stage.set_policy(stored).await?;
        for arguments in [format!("policy set {plain}"), format!("{push} --policy {plain}")] {
            old_cli(&stage, release, &arguments, (5, "which this client would drop")).await?;
        }
    }
    old_cli(&stage, release, &push, (0, "")).await?;
    stage.held_by("gate_approval").await?;
    old_cli(&stage, release, "status", (0, "0 of 2 approvals")).await?;
    done(&stage, &[0], "gate open review --reason urgent --yes").await?;
    old_cli(&stage, release, "watch", (0, "")).await
}

async fn a_fleet_with_an_old_agent_refuses_what_it_would_ignore(release: Released) -> Result<()> {
    let mut stage = Stage::plaintext(3).await?;
    stage.fleet.agents[0].program = Some(release.agent()?);
    start(&mut stage).await?;
    let gated = policy_file(&stage, "gated", REVIEW)?;
    for arguments in [
        format!("policy set {gated}"),
        format!("policy set {}", policy_file(&stage, "share", "max_unavailable = '50%'")?),
        push(&stage, "second", &format!("--policy {gated}"))?,
        "freeze --reason incident".into(),
        "rollback --quarantine --reason bad".into(),
    ] {
        for agent in [0, 1] {
            ends_with(&stage, &[], agent, &arguments, (5, "upgrade")).await?;
        }
    }
    // The old agent can read the rights that a new one adds to a push.
    let options = format!("--wait --policy {}", policy_file(&stage, "plain", "")?);
    done(&stage, &[1], &push(&stage, "second", &options)?).await?;

    stage.fleet.stop(0).await?;
    stage.fleet.agents[0].program = None;
    stage.fleet.start(0)?;
    stage.wait_at(0, "the level is raised", |status| !status.stale && status.fleet_level >= 3).await?;
    // The status comes from the leader, and this agent's replica may still lack the new level.
    within("the policy is accepted", async || stage.set_policy(REVIEW).await.ok()).await?;
    says(&stage, "policy show", "review").await.map(drop)
}

for_each_release!(
    below level 3:
    an_old_command_line_drops_no_key_and_waits_at_gates,
    a_fleet_with_an_old_agent_refuses_what_it_would_ignore
);
