//! Docker's real engine, without a network.

use std::{
    fs::{self, File},
    process::Stdio,
};

use anyhow::{Context, Result};
use tests::poll_until;
use tokio::process::{Child, Command};

use crate::workstation::Workstation;

/// All of the engine's files are in the user's home folder, or vanish with its mount namespace.
const DOCKERD: [&str; 6] = [
    "dockerd",
    "--iptables=false",
    "--ip6tables=false",
    "--bridge=none",
    "--data-root=/home/ann/docker-data",
    "--host=unix:///home/ann/docker.sock",
];

/// Starts the engine. Dropping the result ends it, and its containerd.
pub(super) async fn start(user: &Workstation) -> Result<Child> {
    let log = File::create(user.home.join("dockerd.log"))?;
    let mut unshare = Command::new("unshare");
    unshare.args(["--net", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    unshare.arg(user.home.join("debian")).args(DOCKERD);
    unshare.env("HOME", &user.home).env("PWD", &user.home).current_dir(&user.home);
    unshare.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    let engine = unshare.kill_on_drop(true).spawn().context("start dockerd")?;
    let answers = async || user.run_script("docker version > /dev/null\n", 0).await.ok();
    poll_until("Docker's engine answers", answers)
        .await
        .with_context(|| fs::read_to_string(user.home.join("dockerd.log")).unwrap_or_default())?;
    Ok(engine)
}
