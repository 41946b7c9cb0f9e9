//! The fleet of `record-backup.sh`. h3 is lost, `wiki` was removed without its data, and h1 is the
//! data host of `web`. The folder `backup` has release 1, and release 2 has migrated since.

use std::fs;

use anyhow::Result;
use demo::programs::Released;
use serde_json::json;
use tests::{TestFleet, poll_until, with_own_network};
use tokio::net::TcpListener;

use super::{
    answers,
    cli::{self, expect, run},
    recording::{listen_address, lock_addresses, unpack, write_environment},
    recording_path,
};

/// `recover` refuses a host that has only a loopback address.
const NEW_ADDRESS: &str = "192.0.2.4";
const RECOVER: &str = "recover root@h4 --lost h1 h2 --from backup";

tests::for_each_recording!(
    from level 7:
    fleet_keeps_its_lost_host_and_restores_a_labelled_archive,
    backup_folder_is_checked,
    backup_folder_restores_the_fleet_on_a_new_machine
);

async fn fleet_keeps_its_lost_host_and_restores_a_labelled_archive(
    release: Released,
) -> Result<()> {
    let (_lock, fixture) = restore_files(release).await?;
    run(&fixture, "setup root@h1 root@h2").await?;
    poll_until("web runs again", async || {
        let status = cli::json(&fixture, "status web --check").await.ok()?;
        (status["services"][0]["hosts"][0]["availability"] == "in").then_some(())
    })
    .await?;
    answers::compare(&fixture, &recording_path(release, "backup-answers.txt"), || {
        cli::command(&fixture)
    })
    .await?;
    assert_eq!(cli::json(&fixture, "cluster show").await?["lost"], json!(["h3"]));
    assert_eq!(run(&fixture, "run web -n -- cat storage/orders").await?, "newer\n");

    // Only the archive's label has the application, and the migrations that its data has had.
    let restore = "data restore web --from backup/data-web@h1.tar --yes";
    let current = cli::json(&fixture, "status web").await?["services"][0]["completed"].take();
    let short_id = current.as_str().and_then(|id| id.get(..12)).unwrap_or("no release");
    let warning = format!("may lack the migration of {short_id}, which");
    let output = expect(&fixture, restore, (0, &warning)).await?;
    assert!(output.contains("the data of web (application shop)"), "{output}");
    assert_eq!(run(&fixture, "run web -n -- cat storage/orders").await?, "saved\n");
    Ok(())
}

/// Unlike the restore, this needs no namespace.
async fn backup_folder_is_checked(release: Released) -> Result<()> {
    let (_lock, fixture) = restore_files(release).await?;
    lose_hosts(&fixture)?;
    let dry_run = format!("{RECOVER} --dry-run");
    expect(&fixture, &dry_run, (0, "restore the releases, secrets and data")).await?;

    let secrets = fixture.dir().join("backup/secrets.json");
    fs::write(&secrets, fs::read_to_string(&secrets)?.replace("applied", "changed"))?;
    expect(&fixture, &dry_run, (5, "its checksum differs")).await.map(drop)
}

async fn backup_folder_restores_the_fleet_on_a_new_machine(release: Released) -> Result<()> {
    with_own_network(NEW_ADDRESS, async || {
        let (_lock, fixture) = restore_files(release).await?;
        lose_hosts(&fixture)?;
        fs::remove_dir_all(fixture.dir().join("config"))?;
        run(&fixture, &format!("{RECOVER} --replace-ca --yes")).await?;

        let web = cli::json(&fixture, "status web --check").await?["services"][0].take();
        assert_eq!((&web["git_rev"], &web["data_host"]), (&json!("abcdef1"), &json!("h4")));
        for (command, expected) in [
            ("run web -n -- cat storage/orders", "saved\n"),
            // Of the two hosts' archives, the larger one is restored.
            ("run worker -n -- cat spool/mail", "h2\n"),
            ("run web -n -- printenv TOKEN", "applied\n"),
            ("ban list", "person eve"),
            ("policy show web", "soak = \"200ms\""),
        ] {
            expect(&fixture, command, (0, expected)).await?;
        }
        run(&fixture, "secrets apply --service web --wait").await?;
        assert_eq!(run(&fixture, "run web -n -- printenv STAGED").await?, "staged\n");

        let site = fs::read_to_string(fixture.dir().join("h4/etc/caddy/deployinator/blog.caddy"))?;
        assert!(site.contains("blog.localhost"), "{site}");
        assert!(!fixture.dir().join("runs").exists(), "a completed migration ran again");
        Ok(())
    })
    .await
}

/// The fake `ssh` starts the agents. The fixture only provides a folder, and kills them at the end.
async fn restore_files(release: Released) -> Result<(TcpListener, TestFleet)> {
    let fixture = TestFleet::headless(1, "")?;
    unpack(&recording_path(release, "backup.tar.gz"), fixture.dir())?;
    write_environment(&fixture)?;
    let config = fs::read_to_string(fixture.dir().join("h1/etc/deployinator/10-host.toml"))?;
    Ok((lock_addresses(listen_address(&config)?).await?, fixture))
}

/// Makes the recorded hosts unreachable, and offers the new host h4.
fn lose_hosts(fixture: &TestFleet) -> Result<()> {
    for (file, text) in [("h1.off", ""), ("h2.off", ""), ("h4.address", NEW_ADDRESS)] {
        fs::write(fixture.dir().join(file), text)?;
    }
    Ok(())
}
