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
use tests::{Stage, within};
use tokio::net::TcpListener;

/// The folder that the recorded files name.
const RECORDED_AT: &str = "/tmp/deployinator-released";

/// Puts the recorded hosts in the place of the stage's own, as after a boot. No agent is started.
///
/// Their addresses are stored in their state, so tests of one recording take turns. The returned listener is the turn: drop it after the stage.
pub(super) async fn restore(stage: &mut Stage, archive: &Path) -> Result<TcpListener> {
    let dir = stage.dir().to_owned();
    unpack(archive, &dir)?;
    let service = stage.agent_program().with_file_name("demo-service");
    fs::write(dir.join("environment"), format!("DEMO_SERVICE={}\n", service.display()))?;
    for agent in &mut stage.fleet.agents {
        let Agent { config, address, advertised, environment, .. } = agent;
        *address = listen_address(&relocate(config, &dir)?)?;
        *advertised = *address;
        environment.push(("DEPLOYINATOR_BOOT_ID".into(), "boot of a test".into()));
    }
    take_turn(stage.fleet.agents[0].address).await
}

/// Unpacks a recording into `dir`, and relocates its symbolic links and its saved fleet.
pub(super) fn unpack(archive: &Path, dir: &Path) -> Result<()> {
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(archive).arg("-C").arg(dir).arg("--no-same-owner");
    tar.arg(format!("--transform=s|^{RECORDED_AT}|{}|", dir.display()));
    ensure!(tar.status().context("start tar")?.success(), "{} cannot be unpacked", archive.display());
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
pub(super) async fn take_turn(first_agent: SocketAddr) -> Result<TcpListener> {
    let turn = SocketAddr::new(first_agent.ip(), 7099);
    // The wait lasts as long as other whole tests.
    let deadline = Instant::now() + Duration::from_mins(10);
    loop {
        let bound =
            within("no other test uses the recorded fleet", async || TcpListener::bind(turn).await.ok())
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
