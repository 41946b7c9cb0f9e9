//! Runs HAProxy, and sends requests through it. HAProxy learns of drains only through its health
//! checks.

use std::{fmt::Write as _, fs, net::SocketAddr, process::Stdio, time::Duration};

use anyhow::{Context, Result, ensure};
use demo::load::{Load, LoadOptions};
use tokio::process::{Child, Command};

use super::{CHECK_INTERVAL, CHECK_PORT, SERVICE_PORT, TMPFS};
use crate::net::{self, LAB_ADDRESS};

const PORT: u16 = 8000;
const MAX_HOSTS: u8 = 4;

/// Starts HAProxy without retries, so that every request to a stopped service fails.
pub(super) fn start() -> Result<Child> {
    let mut text = format!(
        "global\n maxconn 200\n nbthread 1\n\
         listen web\n bind {LAB_ADDRESS}:{PORT}\n mode http\n balance roundrobin\n retries 0\n option http-server-close\n\
         timeout connect 5s\n timeout client 30s\n timeout server 30s\n timeout check 5s\n\
         option httpchk GET /\n http-check send-state\n\
         default-server check port {CHECK_PORT} inter {CHECK_INTERVAL} fall 2 rise 2\n"
    );
    for number in 1..=MAX_HOSTS {
        writeln!(text, " server h{number} {}:{SERVICE_PORT}", net::address(number))?;
    }
    let file = format!("{TMPFS}/haproxy.cfg");
    fs::write(&file, text)?;
    let mut command = Command::new("haproxy");
    command.args(["-db", "-q", "-f", &file]).stdin(Stdio::null()).kill_on_drop(true);
    command.spawn().context("start HAProxy")
}

/// Short requests, slow responses and slow uploads.
pub(crate) struct Traffic(Load);

impl Traffic {
    pub(super) fn start() -> Self {
        Self(Load::start(LoadOptions {
            short_workers: 1,
            think_time: Duration::from_millis(50),
            long_workers: 3,
            upload_workers: 1,
            long_ms: 300..=800,
            ..LoadOptions::new(SocketAddr::from((LAB_ADDRESS, PORT)))
        }))
    }

    pub(crate) async fn assert_no_failures(self) -> Result<()> {
        let totals = self.0.stop().await;
        ensure!(totals.failed == 0 && totals.long_requests > 0, "requests failed: {totals:#?}");
        Ok(())
    }

    /// The negative control for [`Self::assert_no_failures`]: shows that the load does detect an
    /// outage.
    pub(crate) async fn assert_some_failures(self) -> Result<()> {
        ensure!(self.0.stop().await.failed > 0, "a serving host died, but no request failed");
        Ok(())
    }
}
