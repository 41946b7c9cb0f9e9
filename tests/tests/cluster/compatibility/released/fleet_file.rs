//! The files of `record-fleet-file.sh`. `web` and its site are on h1, and the site of `blog` was
//! removed. `deploy/stale.toml` was exported before the last change, and `deploy/current.toml`
//! after it.

use std::fs;

use anyhow::{Context, Result};
use demo::programs::Released;
use tests::TestFleet;
use tokio::net::TcpListener;

use super::{
    cli::{expect, run},
    recording::{listen_address, lock_addresses, unpack},
    recording_path,
};

tests::for_each_recording!(
    from level 6:
    hosts_copies_of_the_record_are_read,
    spare_copy_of_the_record_is_read,
    exported_file_builds_a_new_fleet
);

async fn hosts_copies_of_the_record_are_read(release: Released) -> Result<()> {
    let (_lock, fixture) = restore_files(release).await?;
    fs::remove_file(fixture.dir().join("config/deployinator/setup/released/record.json"))?;
    check_record(&fixture).await
}

async fn spare_copy_of_the_record_is_read(release: Released) -> Result<()> {
    let (_lock, fixture) = restore_files(release).await?;
    for host in ["h1", "h2"] {
        fs::remove_file(fixture.dir().join(host).join("var/lib/deployinator/record.json"))?;
    }
    check_record(&fixture).await
}

async fn exported_file_builds_a_new_fleet(release: Released) -> Result<()> {
    let (_lock, fixture) = restore_files(release).await?;
    for folder in ["h1", "h1.state", "h2", "h2.state", "config"] {
        fs::remove_dir_all(fixture.dir().join(folder))?;
    }
    let recorded = read(&fixture, "deploy/current.toml")?;
    run(&fixture, "setup --file deploy/current.toml --install --yes").await?;

    // A later version may export more keys.
    let exported = run(&fixture, "setup --export").await?;
    for line in recorded.lines().filter(|line| !line.starts_with('#')) {
        assert!(exported.lines().any(|it| it == line), "no {line:?} in {exported}");
    }
    assert_attachment(&fixture, "h1/etc/deployinator", "web-private.toml")?;
    for name in ["web.directives", "web.html", "web-acme.crt"] {
        assert_attachment(&fixture, "h1/etc/caddy/deployinator", name)?;
    }
    Ok(())
}

/// The fake `ssh` starts the agents. The fixture only provides a folder, and kills them at the end.
async fn restore_files(release: Released) -> Result<(TcpListener, TestFleet)> {
    let fixture = TestFleet::headless(1, "")?;
    unpack(&recording_path(release, "fleet-file.tar.gz"), fixture.dir())?;
    let first = listen_address(&read(&fixture, "h1/etc/deployinator/10-host.toml")?)?;
    Ok((lock_addresses(first).await?, fixture))
}

/// `setup` replaces an unreadable record by importing the hosts' files. So this checks the facts
/// that only the record has: when a key has changed, and the directives of a removed site.
async fn check_record(fixture: &TestFleet) -> Result<()> {
    run(fixture, "setup root@h1 root@h2").await?;
    expect(fixture, "setup --file deploy/stale.toml --yes", (5, "service.web.site.hold")).await?;
    expect(fixture, "setup --file deploy/current.toml", (0, "already matches")).await?;

    let site = "--domain blog.localhost --front h1 --acme-directory https://127.0.0.1:1/dir";
    run(fixture, &format!("setup --service blog --port 8300 {site}")).await?;
    assert_attachment(fixture, "h1/etc/caddy/deployinator", "blog.directives")?;

    // The record on h2 has only a digest of this file.
    run(fixture, "setup root@h2 --service web").await?;
    assert_attachment(fixture, "h2/etc/deployinator", "web-private.toml")
}

fn assert_attachment(fixture: &TestFleet, folder: &str, name: &str) -> Result<()> {
    let original = read(fixture, &format!("deploy/{name}"))?;
    assert_eq!(read(fixture, &format!("{folder}/{name}"))?, original);
    Ok(())
}

fn read(fixture: &TestFleet, file: &str) -> Result<String> {
    fs::read_to_string(fixture.dir().join(file)).with_context(|| format!("read {file}"))
}
