//! The host of `record-system.sh`, which has kept two system releases.

use std::{fs, process::Command};

use anyhow::Result;
use demo::programs::Released;
use model::system::ledger::Ledger;
use tests::{Stage, done, says, skipped};

use super::{STAND_INS, answers, recorded, restored};

tests::for_each_recording!(from level 3: a_host_knows_its_system_and_rolls_back_to_the_previous_one);

async fn a_host_knows_its_system_and_rolls_back_to_the_previous_one(release: Released) -> Result<()> {
    let systemd = format!("{STAND_INS}/systemd");
    if !Command::new(&systemd).arg("true").status()?.success() {
        skipped("this machine allows no mounts in user namespaces");
        return Ok(());
    }
    let (_turn, mut stage) = restored(release, "system.tar.gz", 1).await?;
    let before = ledger(&stage)?;
    stage.fleet.agents[0].under = vec![systemd];
    stage.fleet.start_all()?;
    stage.wait_at(0, "the host leads", |status| !status.stale).await?;
    says(&stage, "hosts list", "@system ok").await?;
    answers::compare(&stage, &recorded(release, "system-answers.txt"), || stage.fleet.cli()).await?;

    done(&stage, &[0], "system rollback --wait").await?;
    assert_eq!(fs::read_to_string(stage.dir().join("applied"))?, "system-1\n");
    let after = ledger(&stage)?;
    let previous = |ledger: &Ledger| ledger.history.last().map(|(_, system)| system.clone());
    assert_eq!(after.system, previous(&before));
    assert_eq!(previous(&after), before.system);
    assert_eq!(before.fallback_level, Some(release.level));
    Ok(())
}

fn ledger(stage: &Stage) -> Result<Ledger> {
    Ok(serde_json::from_slice(&fs::read(stage.fleet.agents[0].state.join("system/ledger.json"))?)?)
}
