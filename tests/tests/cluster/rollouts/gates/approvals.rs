//! Approvals, and `--until held`.

use anyhow::Result;
use serde_json::Value;
use tests::{TestFleet, expect_exit, run_ok, wait_for_output};

use super::fixture::{add_host, hosts_on, push_command, replace_leader, start};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn two_person_approval_survives_failover() -> Result<()> {
    let mut fixture = TestFleet::headless(
        3,
        "[people.bob]\nrole = 'deployer'\n[people.eve]\nrole = 'deployer'\n",
    )?;
    let first = start(&mut fixture).await?;
    fixture.set_policy("wave = 1\n[[gate]]\nname = 'review'\nat = 'wave'\napprovals = 2").await?;
    let output = expect_exit(
        &fixture,
        &[],
        0,
        &push_command(&fixture, "second", "--until held")?,
        (3, "0 of 2"),
    )
    .await?;
    let approve = format!(
        "approve r{} --service web",
        fixture.wait_for_hold("gate_approval").await?.rollout()
    );
    assert!(output.contains(&format!("deployinator {approve}")), "{output}");
    expect_exit(&fixture, &[], 0, &approve, (5, "pusher")).await?;
    expect_exit(&fixture, &fixture.person("bob")?, 1, &approve, (0, "")).await?;

    replace_leader(&mut fixture).await?;
    wait_for_output(&fixture, "status", "1 of 2 approvals").await?;
    assert_eq!(add_host(&mut fixture).await?, first);
    assert_eq!(hosts_on(&fixture, &first).await?, 3);
    expect_exit(&fixture, &fixture.person("eve")?, 2, &approve, (0, "")).await?;
    run_ok(&fixture, &[0], "watch web --until held").await?;
    let second = fixture.served_releases().await?.remove(0);
    assert_ne!(second, first);
    fixture.wait_until_all_serve(&second).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn team_of_one_approves_each_gate_of_a_single_host() -> Result<()> {
    let mut fixture = TestFleet::plaintext(1).await?;
    let first = start(&mut fixture).await?;
    let gate = |at| {
        format!("[[gate]]\nname = 'at-{at}'\nat = '{at}'\napprovals = 1\nself_approval = true\n")
    };
    fixture.set_policy(&(gate("start") + &gate("wave"))).await?;
    let arguments = push_command(&fixture, "second", "--until held --output json")?;
    let output = expect_exit(&fixture, &[], 0, &arguments, (3, "at-start")).await?;
    let last = output
        .lines()
        .rev()
        .find_map(|line| serde_json::from_str::<Value>(line).ok())
        .unwrap_or_default();
    assert!(last["item"] == "held" && last["holds"][0]["name"] == "gate_approval", "{output}");
    assert_eq!((fixture.migration_count("second"), hosts_on(&fixture, &first).await?), (0, 1));

    let approve = format!("approve r{}", fixture.wait_for_hold("gate_approval").await?.rollout());
    run_ok(&fixture, &[0], &approve).await?;
    expect_exit(&fixture, &[], 0, "watch --until held", (3, "at-wave has 0 of 1")).await?;
    assert_eq!((fixture.migration_count("second"), hosts_on(&fixture, &first).await?), (1, 0));
    run_ok(&fixture, &[0], &approve).await?;
    run_ok(&fixture, &[0], "watch --until held").await.map(drop)
}
