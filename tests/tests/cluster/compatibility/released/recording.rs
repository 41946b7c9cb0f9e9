//! Unpacks a recorded fleet.

use std::{
    fs,
    net::SocketAddr,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use demo::fleet::Agent;
use tests::{TestFleet, poll_until};
use tokio::net::TcpListener;

/// The folder in which the fleet was recorded. Paths in the recorded files start with it.
const RECORDED_AT: &str = "/tmp/deployinator-released";

/// Replaces the fixture's hosts with the recorded ones, as after a boot. Starts no agent.
///
/// Their addresses are stored in their state, so only one test can use a recording at a time. The
/// returned listener is the lock: drop it after the fixture.
pub(super) async fn restore(fixture: &mut TestFleet, archive: &Path) -> Result<TcpListener> {
    let dir = fixture.dir().to_owned();
    unpack(archive, &dir)?;
    write_environment(fixture)?;
    for agent in &mut fixture.fleet.agents {
        let Agent { config, address, advertised, environment, .. } = agent;
        *address = listen_address(&relocate(config, &dir)?)?;
        *advertised = *address;
        environment.push(("DEPLOYINATOR_BOOT_ID".into(), "boot of a test".into()));
    }
    lock_addresses(fixture.fleet.agents[0].address).await
}

/// Tells the recorded releases where the current build has the demo's service.
pub(super) fn write_environment(fixture: &TestFleet) -> Result<()> {
    let service = fixture.agent_program().with_file_name("demo-service");
    let variables = format!("DEMO_SERVICE={}\n", service.display());
    Ok(fs::write(fixture.dir().join("environment"), variables)?)
}

/// Unpacks a recording into `dir`, and relocates its symbolic links and its saved fleet.
pub(super) fn unpack(archive: &Path, dir: &Path) -> Result<()> {
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(archive).arg("-C").arg(dir).arg("--no-same-owner");
    tar.arg(format!("--transform=s|^{RECORDED_AT}|{}|", dir.display()));
    ensure!(
        tar.status().context("start tar")?.success(),
        "{} cannot be unpacked",
        archive.display()
    );
    let saved_fleet = dir.join("config/deployinator/fleets/released.json");
    if saved_fleet.exists() {
        relocate(&saved_fleet, dir)?;
    }
    Ok(())
}

pub(super) fn listen_address(config: &str) -> Result<SocketAddr> {
    let listen = config.split_once("listen = \"").and_then(|(_, rest)| rest.split('"').next());
    Ok(listen.context("agent.listen")?.parse()?)
}

/// Reserves the addresses of a recording until the listener is dropped.
pub(super) async fn lock_addresses(first_agent: SocketAddr) -> Result<TcpListener> {
    let lock = SocketAddr::new(first_agent.ip(), 7099);
    // Several other tests may have to finish first.
    let deadline = Instant::now() + Duration::from_mins(10);
    loop {
        let bound = poll_until("no other test uses the recorded fleet", async || {
            TcpListener::bind(lock).await.ok()
        })
        .await;
        if bound.is_ok() || Instant::now() > deadline {
            return bound;
        }
    }
}

/// Makes the paths in a recorded file point below `dir`, and returns its new text.
pub(super) fn relocate(file: &Path, dir: &Path) -> Result<String> {
    let text = fs::read_to_string(file)?.replace(RECORDED_AT, &dir.display().to_string());
    fs::write(file, &text)?;
    Ok(text)
}
