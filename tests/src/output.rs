//! Reads JSON lines from a long-running CLI command.

use std::process::Stdio;

use anyhow::{Context, Result, bail};
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader, Lines},
    process::{Child, ChildStdout},
    time::timeout,
};

use crate::fixture::{TestFleet, WAIT_TIMEOUT};

/// A running command. It is killed on drop.
pub struct Output {
    _child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    /// The objects read so far.
    pub seen: Vec<Value>,
}

impl Output {
    /// Starts `deployinator ARGUMENTS --output json` against the fleet's agents, in order.
    pub fn start(fixture: &TestFleet, arguments: &[&str]) -> Result<Self> {
        let mut command = tokio::process::Command::from(fixture.fleet.cli());
        command.args(arguments).args(["--output", "json"]).stdin(Stdio::null());
        command.stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().context("run deployinator")?;
        let out = child.stdout.take().context("missing stdout")?;
        Ok(Self { _child: child, lines: BufReader::new(out).lines(), seen: Vec::new() })
    }

    /// Reads until an object satisfies `predicate`.
    pub async fn until(&mut self, what: &str, predicate: impl Fn(&Value) -> bool) -> Result<Value> {
        let found = timeout(WAIT_TIMEOUT, async {
            while let Some(line) = self.lines.next_line().await? {
                let item: Value = serde_json::from_str(&line).with_context(|| format!("read {line:?}"))?;
                self.seen.push(item.clone());
                if predicate(&item) {
                    return Ok(item);
                }
            }
            bail!("the command exited before {what}")
        });
        let found = found.await.with_context(|| format!("waited {WAIT_TIMEOUT:?} until {what}")).flatten();
        found.with_context(|| format!("seen: {:#?}", &self.seen[self.seen.len().saturating_sub(30)..]))
    }
}
