//! Runs programs and waits for conditions, with a deadline.

use std::{process::Stdio, time::Duration};

use anyhow::{Context, Result, ensure};
use tokio::{
    process::Command,
    time::{Instant, sleep, timeout},
};

const TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the standard output of a command that must succeed.
pub(crate) async fn output(command: &mut Command) -> Result<String> {
    let description = format!("run {:?}", command.as_std());
    let output = timeout(TIMEOUT, command.stdin(Stdio::null()).kill_on_drop(true).output()).await;
    let output = output.context(description.clone())?.context(description.clone())?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{description}: {}: {}", output.status, errors.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

pub(crate) async fn wait_until(
    description: &str,
    mut condition: impl AsyncFnMut() -> Result<bool>,
) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    while !condition().await? {
        ensure!(Instant::now() < deadline, "waited {TIMEOUT:?} until {description}");
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
