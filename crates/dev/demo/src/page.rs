//! Runs `deployinator ui`.

use std::process::Stdio;

use anyhow::{Context as _, Result};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::{Child, Command},
};

/// The server of the web page. Dropping it kills the process.
pub struct Page {
    pub process: Child,
    pub url: String,
}

impl Page {
    /// Starts the server. `cli` must already be configured for a fleet.
    ///
    /// # Errors
    /// The process cannot be started, or exits without printing a URL.
    pub async fn start(cli: impl Into<Command>, arguments: &[&str]) -> Result<Self> {
        let mut cli = cli.into();
        cli.arg("ui")
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .kill_on_drop(true);
        let mut process = cli.spawn().context("run deployinator ui")?;
        let output = process.stdout.as_mut().context("read the output of deployinator ui")?;
        let url = BufReader::new(output)
            .lines()
            .next_line()
            .await?
            .context("deployinator ui printed no address")?;
        Ok(Self { process, url })
    }
}
