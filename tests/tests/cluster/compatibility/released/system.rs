//! The host of `record-system.sh`, which has kept two system releases.

use std::{fs, process::Command};

use anyhow::Result;
use demo::programs::Released;
use model::system::ledger::Ledger;
use tests::{TestFleet, report_skip, run_ok, wait_for_output};

use super::{STAND_INS, answers, recording_path, restore_fleet};

tests::for_each_recording!(from level 3: recorded_system_release_rolls_back);

async fn recorded_system_release_rolls_back(release: Released) -> Result<()> {
    let systemd = format!("{STAND_INS}/systemd");
    if !Command::new(&systemd).arg("true").status()?.success() {
        report_skip("this machine allows no mounts in user namespaces");
        return Ok(());
    }
    let (_lock, mut fixture) = restore_fleet(release, "system.tar.gz", 1).await?;
    let before = ledger(&fixture)?;
    fixture.fleet.agents[0].wrapper = vec![systemd];
    fixture.fleet.start_all()?;
    fixture.wait_at(0, "the host leads", |status| !status.stale).await?;
    wait_for_output(&fixture, "hosts list", "@system ok").await?;
    answers::compare(&fixture, &recording_path(release, "system-answers.txt"), || {
        fixture.fleet.cli()
    })
    .await?;

    run_ok(&fixture, &[0], "system rollback --wait").await?;
    assert_eq!(fs::read_to_string(fixture.dir().join("applied"))?, "system-1\n");
    let after = ledger(&fixture)?;
    let previous = |ledger: &Ledger| ledger.history.last().map(|(_, system)| system.clone());
    assert_eq!(after.system, previous(&before));
    assert_eq!(previous(&after), before.system);
    assert_eq!(before.fallback_level, Some(release.level));
    Ok(())
}

fn ledger(fixture: &TestFleet) -> Result<Ledger> {
    Ok(serde_json::from_slice(&fs::read(
        fixture.fleet.agents[0].state.join("system/ledger.json"),
    )?)?)
}
