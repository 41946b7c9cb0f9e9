//! Approvals, and `--until held`.

use anyhow::Result;
use serde_json::Value;
use tests::{Stage, done, ends_with, says};

use super::fixture::{add_host, hosts_on, push, replace_leader, start};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_canary_waits_for_two_people_through_a_change_of_leader() -> Result<()> {
    let mut stage = Stage::headless(3, "[people.bob]\nrole = 'deployer'\n[people.eve]\nrole = 'deployer'\n")?;
    let first = start(&mut stage).await?;
    stage.set_policy("wave = 1\n[[gate]]\nname = 'review'\nat = 'wave'\napprovals = 2").await?;
    let held = ends_with(&stage, &[], 0, &push(&stage, "second", "--until held")?, (3, "0 of 2")).await?;
    let approve = format!("approve r{} --service web", stage.held_by("gate_approval").await?.rollout());
    assert!(held.contains(&format!("deployinator {approve}")), "{held}");
    ends_with(&stage, &[], 0, &approve, (5, "pusher")).await?;
    ends_with(&stage, &stage.person("bob")?, 1, &approve, (0, "")).await?;

    replace_leader(&mut stage).await?;
    says(&stage, "status", "1 of 2 approvals").await?;
    assert_eq!(add_host(&mut stage).await?, first);
    assert_eq!(hosts_on(&stage, &first).await?, 3);
    ends_with(&stage, &stage.person("eve")?, 2, &approve, (0, "")).await?;
    done(&stage, &[0], "watch web --until held").await?;
    let second = stage.answers().await?.remove(0);
    assert_ne!(second, first);
    stage.all_on(&second).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_team_of_one_approves_each_gate_of_a_single_host() -> Result<()> {
    let mut stage = Stage::plaintext(1).await?;
    let first = start(&mut stage).await?;
    let gate = |at| format!("[[gate]]\nname = 'at-{at}'\nat = '{at}'\napprovals = 1\nself_approval = true\n");
    stage.set_policy(&(gate("start") + &gate("wave"))).await?;
    let arguments = push(&stage, "second", "--until held --output json")?;
    let output = ends_with(&stage, &[], 0, &arguments, (3, "at-start")).await?;
    let last =
        output.lines().rev().find_map(|line| serde_json::from_str::<Value>(line).ok()).unwrap_or_default();
    assert!(last["item"] == "held" && last["holds"][0]["name"] == "gate_approval", "{output}");
    assert_eq!((stage.migrations_of("second"), hosts_on(&stage, &first).await?), (0, 1));

    let approve = format!("approve r{}", stage.held_by("gate_approval").await?.rollout());
    done(&stage, &[0], &approve).await?;
    ends_with(&stage, &[], 0, "watch --until held", (3, "at-wave has 0 of 1")).await?;
    assert_eq!((stage.migrations_of("second"), hosts_on(&stage, &first).await?), (1, 0));
    done(&stage, &[0], &approve).await?;
    done(&stage, &[0], "watch --until held").await.map(drop)
}
