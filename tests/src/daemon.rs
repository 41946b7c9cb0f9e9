//! Runs an agent that is expected to exit.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Stdio,
};

use anyhow::{Context, Result};
use tokio::{process::Command, time::timeout};

use crate::fixture::WAIT_TIMEOUT;

/// An agent invocation that is expected to exit by itself.
pub struct AgentCommand {
    program: PathBuf,
    /// Its configuration file.
    pub config: PathBuf,
    /// Extra environment variables.
    pub environment: Vec<(String, String)>,
}

/// The result of an [`AgentCommand`].
#[derive(Debug)]
pub struct AgentExit {
    /// Its exit code.
    pub code: i32,
    /// Its stderr, then its stdout.
    pub output: String,
}

impl AgentCommand {
    /// `program run --config config`.
    #[must_use]
    pub fn new(program: &Path, config: &Path) -> Self {
        Self { program: program.to_owned(), config: config.to_owned(), environment: Vec::new() }
    }

    /// Replaces `part` in the configuration file. Fails if the file does not contain it.
    pub fn replace(&self, part: &str, with: &str) -> Result<()> {
        let text = fs::read_to_string(&self.config)?;
        anyhow::ensure!(text.contains(part), "{part:?} is not in the configuration:\n{text}");
        Ok(fs::write(&self.config, text.replace(part, with))?)
    }

    /// Runs the agent until it exits.
    pub async fn run_to_exit(&self) -> Result<AgentExit> {
        self.run_subcommand("run").await
    }

    /// Runs the agent's `check` subcommand.
    pub async fn check(&self) -> Result<AgentExit> {
        self.run_subcommand("check").await
    }

    async fn run_subcommand(&self, subcommand: &str) -> Result<AgentExit> {
        let mut command = Command::new(&self.program);
        command.envs(self.environment.iter().cloned());
        command
            .arg(subcommand)
            .arg("--config")
            .arg(&self.config)
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let result = timeout(WAIT_TIMEOUT, command.output())
            .await
            .with_context(|| format!("waited {WAIT_TIMEOUT:?} until the agent exited"))?
            .context("run the agent")?;
        let output = String::from_utf8_lossy(&result.stderr).into_owned()
            + &String::from_utf8_lossy(&result.stdout);
        anyhow::ensure!(!output.lines().any(demo::failure::is_panic), "{output}");
        let code = result
            .status
            .code()
            .with_context(|| format!("ended by {}\n{output}", result.status))?;
        Ok(AgentExit { code, output })
    }
}
