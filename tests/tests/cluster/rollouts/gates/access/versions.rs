//! Gates with the CLIs and agents of earlier Deployinator releases.

use anyhow::{Result, ensure};
use demo::programs::Released;
use tests::{
    TestFleet, WAIT_TIMEOUT, expect_exit, for_each_release, poll_until, run_ok, wait_for_output,
};

use super::{REVIEW, policy_file, push_command, start};

async fn run_old_cli(
    fixture: &TestFleet,
    release: Released,
    arguments: &str,
    (code, expected): (i32, &str),
) -> Result<()> {
    let mut command = tokio::process::Command::new(release.agent()?.with_file_name("deployinator"));
    command.env_clear().env("DEPLOYINATOR_AGENTS", fixture.fleet.agents[0].address.to_string());
    command.args(arguments.split(' ')).args(["--service", "web"]).kill_on_drop(true);
    let output = tokio::time::timeout(WAIT_TIMEOUT, command.output()).await??;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(
        output.status.code() == Some(code) && text.contains(expected),
        "`{arguments}`: {}: {text}",
        output.status
    );
    Ok(())
}

async fn old_cli_preserves_policy_keys_and_waits_at_gates(release: Released) -> Result<()> {
    let mut fixture = TestFleet::plaintext(1).await?;
    start(&mut fixture).await?;
    let plain = policy_file(&fixture, "plain", "")?;
    let push = format!("push {}", fixture.release(&demo::releases::Recipe::good("second"))?);
    run_old_cli(&fixture, release, &format!("policy set {plain}"), (0, "")).await?;
    for stored in
        ["wave = '50%'", "order = 'zone'", "downtime = true", "contract_after = 'manual'", REVIEW]
    {
        fixture.set_policy(stored).await?;
        for arguments in [format!("policy set {plain}"), format!("{push} --policy {plain}")] {
            run_old_cli(&fixture, release, &arguments, (5, "which this client would drop")).await?;
        }
    }
    run_old_cli(&fixture, release, &push, (0, "")).await?;
    fixture.wait_for_hold("gate_approval").await?;
    run_old_cli(&fixture, release, "status", (0, "0 of 2 approvals")).await?;
    run_ok(&fixture, &[0], "gate open review --reason urgent --yes").await?;
    run_old_cli(&fixture, release, "watch", (0, "")).await
}

async fn old_agent_makes_the_fleet_refuse_new_features(release: Released) -> Result<()> {
    let mut fixture = TestFleet::plaintext(3).await?;
    fixture.fleet.agents[0].program = Some(release.agent()?);
    start(&mut fixture).await?;
    let gated = policy_file(&fixture, "gated", REVIEW)?;
    for arguments in [
        format!("policy set {gated}"),
        format!("policy set {}", policy_file(&fixture, "share", "max_unavailable = '50%'")?),
        push_command(&fixture, "second", &format!("--policy {gated}"))?,
        "freeze --reason incident".into(),
        "rollback --quarantine --reason bad".into(),
    ] {
        for agent in [0, 1] {
            expect_exit(&fixture, &[], agent, &arguments, (5, "upgrade")).await?;
        }
    }
    // A new agent adds the caller's rights to the log entry of a push. The old agent must still
    // parse that entry.
    let options = format!("--wait --policy {}", policy_file(&fixture, "plain", "")?);
    run_ok(&fixture, &[1], &push_command(&fixture, "second", &options)?).await?;

    fixture.fleet.stop(0).await?;
    fixture.fleet.agents[0].program = None;
    fixture.fleet.start(0)?;
    fixture
        .wait_at(0, "the level is raised", |status| !status.stale && status.fleet_level >= 3)
        .await?;
    // The status comes from the leader, and this agent's replica may still lack the new level.
    poll_until("the policy is accepted", async || fixture.set_policy(REVIEW).await.ok()).await?;
    wait_for_output(&fixture, "policy show", "review").await.map(drop)
}

for_each_release!(
    below level 3:
    old_cli_preserves_policy_keys_and_waits_at_gates,
    old_agent_makes_the_fleet_refuse_new_features
);
