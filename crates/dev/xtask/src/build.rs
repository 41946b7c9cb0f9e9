//! Builds workspace binaries and locates them.

use std::{
    path::PathBuf,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use crate::shell::{Shell, describe};

/// Builds all binaries of `packages`, and returns the path of `name`. See [`build_binary`].
pub(crate) fn executable(
    shell: &Shell,
    packages: &[&str],
    profile: &str,
    name: &str,
) -> Result<Option<PathBuf>> {
    let mut command = shell.cargo(["build", "--quiet", "--bins", "--profile", profile]);
    command.args(packages.iter().flat_map(|package| ["-p", package]));
    build_binary(shell, command, name)
}

/// The Cargo profile for release packages.
pub(crate) const DIST: &str = "dist";
/// The features that enable the AWS SDK.
pub(crate) const WITH_AWS: &str = "agent/aws,cli/aws";

/// Builds all binaries of the workspace, and returns the path of `name`. The build has the same
/// features as the tests, so that nothing is compiled twice.
pub(crate) fn executable_of_workspace(shell: &Shell, name: &str) -> Result<Option<PathBuf>> {
    build_binary(
        shell,
        shell.cargo(["build", "--quiet", "--locked", "--workspace", "--bins"]),
        name,
    )
}

/// Runs a build and returns the path of the binary `name`, or `None` if Cargo failed and printed
/// its errors.
pub(crate) fn build_binary(
    shell: &Shell,
    mut command: Command,
    name: &str,
) -> Result<Option<PathBuf>> {
    command.arg("--message-format=json-render-diagnostics").stderr(Stdio::inherit());
    let description = describe(&command);
    let output =
        shell.time_compile(|| command.output()).with_context(|| format!("start {description}"))?;
    if !output.status.success() {
        return Ok(None);
    }
    let binary = find(&String::from_utf8_lossy(&output.stdout), name);
    ensure!(binary.is_some(), "{description}: produced no binary named {name}");
    Ok(binary)
}

/// One line of Cargo's JSON output. Binary paths are read from it, because they depend on the
/// user's configuration.
#[derive(Deserialize)]
struct Message {
    target: Option<Target>,
    executable: Option<PathBuf>,
}

#[derive(Deserialize)]
struct Target {
    name: String,
}

fn find(messages: &str, name: &str) -> Option<PathBuf> {
    let messages = messages.lines().filter_map(|line| serde_json::from_str::<Message>(line).ok());
    messages
        .filter(|message| message.target.as_ref().is_some_and(|target| target.name == name))
        .find_map(|m| m.executable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_path_is_read_from_cargo_output() {
        let messages = r#"
            {"reason":"compiler-artifact","target":{"name":"deployinator-demo"},"executable":null}
            {"reason":"compiler-artifact","target":{"name":"deployinatord"},"executable":"/t/x86/debug/deployinatord"}
            {"reason":"compiler-artifact","target":{"name":"deployinator-demo"},"executable":"/t/x86/debug/deployinator-demo"}
            {"reason":"build-finished","success":true}"#;
        assert_eq!(
            find(messages, "deployinator-demo"),
            Some("/t/x86/debug/deployinator-demo".into())
        );
        assert_eq!(find(messages, "other"), None);
    }
}
