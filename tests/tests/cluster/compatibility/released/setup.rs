//! The files of `record-setup.sh`: one host, and the folder that `setup` keeps on the user's
//! machine.

use std::fs;

use anyhow::Result;
use demo::{programs::Released, releases::Recipe};
use tests::TestFleet;

use super::{
    cli::{expect, run},
    recording::{listen_address, lock_addresses, unpack},
    recording_path,
};

tests::for_each_recording!(from level 3: setup_recognises_its_files_and_adds_a_host);

async fn setup_recognises_its_files_and_adds_a_host(release: Released) -> Result<()> {
    // The fake `ssh` starts the agents. The fixture only provides a folder, and kills them at the
    // end.
    let fixture = TestFleet::headless(1, "")?;
    unpack(&recording_path(release, "setup.tar.gz"), fixture.dir())?;
    let config = |host, file| {
        fs::read_to_string(fixture.dir().join(host).join("etc/deployinator").join(file))
    };
    let first = listen_address(&config("h1", "10-host.toml")?)?;
    let _lock = lock_addresses(first).await?;
    super::cli::import(&fixture, "root@h1", "keeping its configuration").await?;

    let second = format!("{}0", first.ip());
    expect(&fixture, &format!("setup root@h2 --address {second}"), (0, "is ready: h1, h2")).await?;
    assert!(
        config("h1", "30-inventory.toml")?.contains(&second),
        "setup should update the inventory that it wrote"
    );
    assert_eq!(config("h2", "40-service-web.toml")?, config("h1", "40-service-web.toml")?);
    run(&fixture, &format!("push {} --dry-run", fixture.release(&Recipe::good("release-1"))?))
        .await?;
    // The agents must release their addresses before the lock is dropped.
    drop(fixture);
    Ok(())
}
