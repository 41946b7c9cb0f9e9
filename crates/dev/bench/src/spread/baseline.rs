//! Transfers without Deployinator: from a web server, and with rsync.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use tokio::{
    process::{Child, Command},
    task::JoinSet,
};

use super::{
    network::{CLIENT_ADDRESS, Network, address},
    process::output,
};

const HTTP_PORT: u16 = 80;
const RSYNC_PORT: u16 = 873;

/// A web server for one file, in the client's namespace.
pub(super) struct Origin {
    pub(super) url: String,
    server: Child,
}

impl Origin {
    pub(super) async fn start(network: &Network, file: &Path) -> Result<Self> {
        let mut command = network.client.command(std::env::current_exe()?);
        command.arg("origin").arg(format!("{CLIENT_ADDRESS}:{HTTP_PORT}")).arg(file);
        let server = command.spawn().context("start the web server")?;
        network.client.wait_for_listener(HTTP_PORT).await?;
        let name = file.file_name().context("name the served file")?.to_string_lossy();
        Ok(Self { url: format!("http://{CLIENT_ADDRESS}/{name}"), server })
    }

    pub(super) async fn fetch_on_all(&self, network: &Network) -> Result<Duration> {
        time_all(network.hosts.iter().map(|host| {
            let mut curl = host.command("curl");
            curl.args(["-fsS", "--noproxy", "*", "--output", "/dev/null", &self.url]);
            curl
        }))
        .await
    }

    /// Kills the server, and returns when its port is free again.
    pub(super) async fn stop(mut self) -> Result<()> {
        self.server.kill().await.context("stop the web server")
    }
}

/// The rsync baseline: one rsync daemon for each receiving host, which the client copies to.
pub(super) struct Rsync<'a> {
    network: &'a Network,
    daemons: Vec<Child>,
}

impl<'a> Rsync<'a> {
    pub(super) async fn start(network: &'a Network, hosts: usize, dir: &Path) -> Result<Self> {
        let config = dir.join("rsyncd.conf");
        let target = dir.join("rsync");
        fs::create_dir(&target)?;
        let settings =
            "log file = /dev/null\nreverse lookup = no\nuse chroot = no\nuid = 0\ngid = 0";
        fs::write(
            &config,
            format!("{settings}\n[hosts]\nread only = no\npath = {}\n", target.display()),
        )?;
        let mut daemons = Vec::new();
        for host in &network.hosts[..hosts] {
            let mut daemon = host.command("rsync");
            daemon.args(["--daemon", "--no-detach", "--ipv4", "--config"]).arg(&config);
            daemons.push(daemon.spawn().context("start an rsync daemon")?);
            host.wait_for_listener(RSYNC_PORT).await?;
        }
        Ok(Self { network, daemons })
    }

    pub(super) async fn copy_to_all(&self, release: &Path) -> Result<Duration> {
        self.copy_version(release, 1).await
    }

    /// Copies into a folder for this version. Unchanged files become hard links to those of the
    /// version before.
    pub(super) async fn copy_version(&self, release: &Path, version: usize) -> Result<Duration> {
        time_all((1..=self.daemons.len()).map(|number| {
            let mut rsync = self.network.client.command("rsync");
            rsync.args(["-rpz", "--checksum", "--whole-file"]).arg(release);
            rsync.args((version > 1).then(|| format!("--link-dest=../{number}-{}", version - 1)));
            rsync.arg(format!("rsync://{}/hosts/{number}-{version}/", address(number)));
            rsync
        }))
        .await
    }
}

/// Runs the commands in parallel, and returns the time until all have finished.
pub(super) async fn time_all(commands: impl Iterator<Item = Command>) -> Result<Duration> {
    let began = Instant::now();
    let mut running: JoinSet<_> =
        commands.map(|mut it| async move { output(&mut it).await }).collect();
    while let Some(ended) = running.join_next().await {
        ended??;
    }
    Ok(began.elapsed())
}
