//! Blocks a service from EC2's metadata service, and so from the instance's credentials. An
//! nftables rule matches the service's user and the user ids of its containers.
//!
//! The rule has its own table, which other firewalls leave alone unless they flush everything. It
//! is reinstalled periodically for that case.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::{Duration, Instant},
};

use model::ServiceName;
use ports::{Fault, FaultKind, fault::Chain};
use supervisor::account;
use tokio::{process::Command, sync::Mutex, time::timeout};

use crate::images::Images;

/// How long the rule may be missing after a firewall has flushed it.
pub(crate) const RENEW_INTERVAL: Duration = Duration::from_secs(30);
const NFT_TIMEOUT: Duration = Duration::from_secs(10);
/// A copy of the rule in the service's directory. Its presence shows that a rule must be removed
/// when the setting changes.
const SCRIPT: &str = "metadata.nft";

/// The rule of one service.
#[derive(Debug)]
pub struct MetadataRule {
    table: String,
    script: PathBuf,
    /// The user to block. `None` if the rule only has to be removed.
    user: Option<String>,
    images: Images,
    installed: Mutex<Option<Instant>>,
}

impl MetadataRule {
    /// Returns `None` if the service has no rule and needs none.
    pub(crate) fn of(
        service: &ServiceName,
        programs: &config::Programs,
        state: &Path,
        dir: &Path,
    ) -> Option<Self> {
        let user = programs.user.clone().filter(|_| programs.metadata == Some(false));
        let table = format!("inet deployinator-{service}");
        let script = dir.join(SCRIPT);
        let images = Images::of(state, service);
        (user.is_some() || script.exists()).then(|| Self {
            table,
            script,
            user,
            images,
            installed: Mutex::default(),
        })
    }

    /// Renews the rule until the future is dropped.
    pub(crate) async fn keep_installed(self: Arc<Self>) {
        loop {
            tokio::time::sleep(RENEW_INTERVAL).await;
            if let Err(fault) = self.renew(Duration::ZERO).await {
                tracing::error!(error = %Chain(&fault), "cannot renew the firewall rule: the metadata service may be reachable");
            }
        }
    }

    /// Installs or removes the rule, unless that was done within `age`.
    pub(crate) async fn renew(&self, age: Duration) -> Result<(), Fault> {
        let mut installed = self.installed.lock().await;
        if installed.is_some_and(|at| at.elapsed() < age) {
            return Ok(());
        }
        let table = &self.table;
        let Some(user) = self.user.clone() else {
            // A leftover rule must not keep the service down.
            if self.script.exists()
                && nft(&format!("add table {table}; delete table {table}")).await.is_ok()
            {
                let _ = fs::remove_file(&self.script);
            }
            *installed = Some(Instant::now());
            return Ok(());
        };
        self.install(user).await.map_err(|error| {
            let why = format!(
                "{error}; this requires root and the nft program from the nftables package"
            );
            Fault::new(
                FaultKind::Permanent,
                "block the metadata service, as metadata = false requires",
                why,
            )
        })?;
        *installed = Some(Instant::now());
        Ok(())
    }

    async fn install(&self, user: String) -> io::Result<()> {
        let login =
            tokio::task::spawn_blocking(move || account::resolve(Some(&user), None)).await?;
        let uid = login.map_err(io::Error::other)?.map_or(0, |login| login.account.uid);
        if uid == 0 {
            return Err(io::Error::other(
                "the service runs as root, so the rule would block the agent too",
            ));
        }
        let table = &self.table;
        // The set only grows: after `user` changes, the old process still runs as the old user.
        let mut script = format!(
            "add table {table}\n\
             add set {table} users {{ type uid; }}\n\
             add element {table} users {{ {uid} }}\n\
             add chain {table} metadata {{ type filter hook output priority 0; }}\n\
             flush chain {table} metadata\n\
             add rule {table} metadata ip daddr 169.254.169.254 meta skuid @users reject\n\
             add rule {table} metadata ip6 daddr fd00:ec2::254 meta skuid @users reject\n"
        );
        for ids in self.images.all_ids() {
            for address in ["ip daddr 169.254.169.254", "ip6 daddr fd00:ec2::254"] {
                let first = ids.start;
                let last = ids.end - 1;
                script += &format!(
                    "add rule {table} metadata {address} meta skuid {first}-{last} reject\n"
                );
            }
        }
        nft(&script).await?;
        if !self.script.exists() {
            // A full disk must not keep the service down.
            let _ = fs::write(&self.script, script);
        }
        Ok(())
    }
}

/// Runs the commands as one transaction.
async fn nft(commands: &str) -> io::Result<()> {
    let output = Command::new("nft").arg(commands).stdin(Stdio::null()).kill_on_drop(true).output();
    let output = timeout(NFT_TIMEOUT, output)
        .await?
        .map_err(|error| io::Error::other(format!("run nft: {error}")))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    if output.status.success() {
        Ok(())
    } else {
        Err(io::Error::other(format!("nft: {}", stderr.lines().next().unwrap_or_default())))
    }
}
