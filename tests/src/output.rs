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
pub struct JsonOutput {
    _child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    /// The objects read so far.
    pub items: Vec<Value>,
}

impl JsonOutput {
    /// Starts `deployinator ARGUMENTS --output json` against the fleet's agents, in order.
    pub fn start(fixture: &TestFleet, arguments: &[&str]) -> Result<Self> {
        let mut command = tokio::process::Command::from(fixture.fleet.cli());
        command.args(arguments).args(["--output", "json"]).stdin(Stdio::null());
        command.stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().context("run deployinator")?;
        let out = child.stdout.take().context("missing stdout")?;
        Ok(Self { _child: child, lines: BufReader::new(out).lines(), items: Vec::new() })
    }

    /// Reads until an object satisfies `predicate`.
    pub async fn wait_for(
        &mut self,
        description: &str,
        predicate: impl Fn(&Value) -> bool,
    ) -> Result<Value> {
        let result = timeout(WAIT_TIMEOUT, async {
            while let Some(line) = self.lines.next_line().await? {
                let item: Value =
                    serde_json::from_str(&line).with_context(|| format!("read {line:?}"))?;
                self.items.push(item.clone());
                if predicate(&item) {
                    return Ok(item);
                }
            }
            bail!("the command exited before {description}")
        });
        let result = result
            .await
            .with_context(|| format!("waited {WAIT_TIMEOUT:?} until {description}"))
            .flatten();
        result.with_context(|| {
            format!("seen: {:#?}", &self.items[self.items.len().saturating_sub(30)..])
        })
    }
}
