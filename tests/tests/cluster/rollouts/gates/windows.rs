//! Runs the documentation's examples of time windows, on agents whose clocks the tests set.

use std::fs;

use anyhow::{Context, Result};
use demo::releases::Recipe;
use tests::{
    AgentCommand, TestFleet, code_block, code_blocks, expect_exit, run_ok, wait_for_output,
};

use super::fixture::{hosts_on, push_command, start};

const GUIDE: &str = include_str!("../../../../../docs/examples/gates-and-alarms.md");
const EXAMPLE: &str = include_str!("../../../../../docs/examples/nixos-from-a-channel.md");

async fn restart_at(fixture: &mut TestFleet, utc: &str) -> Result<()> {
    fixture.fleet.stop(0).await?;
    fixture.set_clocks(utc)?;
    fixture.fleet.start(0)?;
    fixture.leader().await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn closed_window_holds_all_but_the_overridden_push() -> Result<()> {
    const CLOSED: &str = "closed until Mon 2027-01-04 09:00 Europe/Berlin";
    let mut fixture = TestFleet::headless(1, "")?;
    fixture.set_clocks("2026-12-22 10:00:00")?;
    let first = start(&mut fixture).await?;
    let (office_hours, _) =
        code_blocks(GUIDE, "Set up")[1].split_once("\n\n").context("missing gate")?;
    fixture.set_policy(office_hours).await?;
    expect_exit(&fixture, &[], 0, &push_command(&fixture, "fix", "--dry-run")?, (0, CLOSED))
        .await?;
    run_ok(&fixture, &[0], &push_command(&fixture, "fix", "")?).await?;
    fixture.wait_for_hold("gate_closed").await?;
    expect_exit(&fixture, &[], 0, "watch --until held --timeout 2s", (75, "")).await?;
    assert_eq!((fixture.migration_count("fix"), hosts_on(&fixture, &first).await?), (0, 1));

    run_ok(&fixture, &[0], "gate open office-hours --reason urgent --yes").await?;
    run_ok(&fixture, &[0], "watch").await?;
    run_ok(&fixture, &[0], &format!("rollback --to {first} --wait")).await?;
    run_ok(&fixture, &[0], "restart").await?;
    fixture.wait_for_hold("gate_closed").await?;
    wait_for_output(&fixture, "status", CLOSED).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn newest_channel_release_starts_when_window_opens() -> Result<()> {
    // In the second case, the wait for the window skips a Tuesday and spans the start of daylight
    // saving time.
    for (heading, published, opening, utc_minute_before) in [
        ("Update every night", "2027-01-06 17:00:00", "Thu 2027-01-07 02:00", "2027-01-07 06:59"),
        (
            "Update every second week",
            "2027-03-09 08:00:00",
            "Tue 2027-03-16 02:00",
            "2027-03-16 05:59",
        ),
    ] {
        let mut fixture = TestFleet::headless(1, "")?;
        let channel = fixture.dir().join("channel");
        let table = format!(
            "[service.web]\nchannel = {{ url = 'file:{}', poll = '1s' }}",
            channel.display()
        );
        AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config)
            .replace("[service.web]", &table)?;
        fixture.set_clocks(published)?;
        start(&mut fixture).await?;
        fixture.set_policy(code_block(EXAMPLE, heading)?).await?;
        fs::write(&channel, fixture.release(&Recipe::good("older"))?)?;
        fixture.wait_for_hold("gate_closed").await?;
        fs::write(&channel, fixture.release(&Recipe::good("newer"))?)?;
        wait_for_output(&fixture, "history", "superseded").await?;
        wait_for_output(&fixture, "status", &format!("closed until {opening} America/New_York"))
            .await?;

        restart_at(&mut fixture, &format!("{utc_minute_before}:56")).await?;
        run_ok(&fixture, &[0], "watch").await?;
        assert_eq!(["older", "newer"].map(|name| fixture.migration_count(name)), [0, 1]);
        let events = fixture.events_at(0).await?;
        let wave = events.iter().rfind(|it| it.kind == "wave_started").context("missing wave")?;
        assert_eq!(wave.at_ms / 60_000 % 60, 0, "the wave did not start on the hour");
    }
    Ok(())
}
