//! What an operator types, and what is said to it.

use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use tokio::time::timeout;

use crate::stage::{PATIENCE, Stage, within};

/// `deployinator ARGUMENTS`, asked at some of the agents. Returns its exit code and all that it wrote.
pub async fn typed(stage: &Stage, at: &[usize], arguments: &str) -> Result<(i32, String)> {
    typed_with(stage, &[], at, arguments).await
}

/// The same with more variables, which say who asks.
pub async fn typed_with(
    stage: &Stage,
    environment: &[(String, String)],
    at: &[usize],
    arguments: &str,
) -> Result<(i32, String)> {
    let mut command = stage.fleet.cli();
    demo::cloud::without_own_account(&mut command);
    let mut command = tokio::process::Command::from(command);
    command.env("XDG_CONFIG_HOME", stage.dir()).envs(environment.iter().cloned());
    let agents: Vec<String> =
        at.iter().map(|number| stage.fleet.agents[*number].address.to_string()).collect();
    command.env("DEPLOYINATOR_AGENTS", agents.join(",")).env("USER", "ann");
    command.args(arguments.split(' ')).stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(PATIENCE * 2, command.output()).await;
    let output = output.with_context(|| format!("waited until `{arguments}` ended"))??;
    let text =
        format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    Ok((output.status.code().context("an exit code")?, text))
}

/// The same, expected to be done.
pub async fn done(stage: &Stage, at: &[usize], arguments: &str) -> Result<String> {
    let (code, text) = typed(stage, at, arguments).await?;
    ensure!(code == 0, "`{arguments}` ended with {code}: {text}");
    Ok(text)
}

/// The same as [`typed_with`] at one agent, expected to end with this code and to say this.
pub async fn ends_with(
    stage: &Stage,
    environment: &[(String, String)],
    at: usize,
    arguments: &str,
    (code, says): (i32, &str),
) -> Result<String> {
    let (ended, said) = typed_with(stage, environment, &[at], arguments).await?;
    ensure!(
        ended == code && said.contains(says),
        "`{arguments}` ended with {ended}, and not with {code} and {says:?}: {said}"
    );
    Ok(said)
}

/// Repeats a command at the first agent until its output has these words.
pub async fn says(stage: &Stage, arguments: &str, words: &str) -> Result<String> {
    let said = async || typed(stage, &[0], arguments).await.ok().map(|(_, said)| said);
    within(&format!("`{arguments}` says {words:?}"), async || {
        said().await.filter(|said| said.contains(words))
    })
    .await
}
