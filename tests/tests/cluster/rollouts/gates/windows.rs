//! The time windows of the documentation, on agents whose clocks are set.

use std::fs;

use anyhow::{Context, Result};
use demo::releases::Recipe;
use tests::{OneDaemon, Stage, code_block, code_blocks, done, ends_with, says};

use super::fixture::{hosts_on, push, start};

const GUIDE: &str = include_str!("../../../../../docs/examples/gates-and-alarms.md");
const EXAMPLE: &str = include_str!("../../../../../docs/examples/nixos-from-a-channel.md");

async fn restart_at(stage: &mut Stage, utc: &str) -> Result<()> {
    stage.fleet.stop(0).await?;
    stage.set_clocks(utc)?;
    stage.fleet.start(0)?;
    stage.leader().await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn office_hours_hold_a_push_over_the_holidays_and_an_override_is_for_one_rollout() -> Result<()> {
    const CLOSED: &str = "closed until Mon 2027-01-04 09:00 Europe/Berlin";
    let mut stage = Stage::headless(1, "")?;
    stage.set_clocks("2026-12-22 10:00:00")?;
    let first = start(&mut stage).await?;
    let (office_hours, _) = code_blocks(GUIDE, "Set up")[1].split_once("\n\n").context("a gate")?;
    stage.set_policy(office_hours).await?;
    ends_with(&stage, &[], 0, &push(&stage, "fix", "--dry-run")?, (0, CLOSED)).await?;
    done(&stage, &[0], &push(&stage, "fix", "")?).await?;
    stage.held_by("gate_closed").await?;
    ends_with(&stage, &[], 0, "watch --until held --timeout 2s", (75, "")).await?;
    assert_eq!((stage.migrations_of("fix"), hosts_on(&stage, &first).await?), (0, 1));

    done(&stage, &[0], "gate open office-hours --reason urgent --yes").await?;
    done(&stage, &[0], "watch").await?;
    done(&stage, &[0], &format!("rollback --to {first} --wait")).await?;
    done(&stage, &[0], "restart").await?;
    stage.held_by("gate_closed").await?;
    says(&stage, "status", CLOSED).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_channels_newest_release_starts_when_the_nightly_or_two_weekly_window_opens() -> Result<()> {
    // The second wait skips a Tuesday, and includes the start of daylight saving time.
    for (heading, published, opening, utc_minute_before) in [
        ("Update every night", "2027-01-06 17:00:00", "Thu 2027-01-07 02:00", "2027-01-07 06:59"),
        ("Update every second week", "2027-03-09 08:00:00", "Tue 2027-03-16 02:00", "2027-03-16 05:59"),
    ] {
        let mut stage = Stage::headless(1, "")?;
        let channel = stage.dir().join("channel");
        let table = format!("[service.web]\nchannel = {{ url = 'file:{}', poll = '1s' }}", channel.display());
        OneDaemon::new(stage.agent_program(), &stage.fleet.agents[0].config)
            .replace("[service.web]", &table)?;
        stage.set_clocks(published)?;
        start(&mut stage).await?;
        stage.set_policy(code_block(EXAMPLE, heading)?).await?;
        fs::write(&channel, stage.release(&Recipe::good("older"))?)?;
        stage.held_by("gate_closed").await?;
        fs::write(&channel, stage.release(&Recipe::good("newer"))?)?;
        says(&stage, "history", "superseded").await?;
        says(&stage, "status", &format!("closed until {opening} America/New_York")).await?;

        restart_at(&mut stage, &format!("{utc_minute_before}:56")).await?;
        done(&stage, &[0], "watch").await?;
        assert_eq!(["older", "newer"].map(|name| stage.migrations_of(name)), [0, 1]);
        let events = stage.events_at(0).await?;
        let wave = events.iter().rfind(|it| it.kind == "wave_started").context("a wave")?;
        assert_eq!(wave.at_ms / 60_000 % 60, 0, "it did not start on the hour");
    }
    Ok(())
}
