//! Compares the CLI's JSON output with the recorded output.

use std::{
    collections::BTreeSet,
    fs,
    path::Path,
    process::{self, Stdio},
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tests::{TestFleet, WAIT_TIMEOUT};
use tokio::{process::Command, time::timeout};

/// The kind of line that appears only when a step is slow.
const PROGRESS_ITEM: &str = "waits";

/// A command's output and exit code.
struct CommandOutput {
    command: String,
    code: i32,
    lines: Vec<Value>,
}

/// Repeats the commands in `file` with `cli`, and fails if an exit code differs or a recorded field
/// is missing.
pub(super) async fn compare(
    fixture: &TestFleet,
    file: &Path,
    cli: impl Fn() -> process::Command,
) -> Result<()> {
    let mut failures = Vec::new();
    let mut earlier_lines = Vec::new();
    for old in parse_recording(file)? {
        let new = run(fixture, cli(), &old.command).await?;
        let differences = differences(&old, &new, &earlier_lines);
        earlier_lines.extend(new.lines);
        if !differences.is_empty() {
            failures.push(format!("`{}`: {differences:#?}", old.command));
        }
    }
    ensure!(failures.is_empty(), "incompatible JSON output:\n{}", failures.join("\n"));
    Ok(())
}

/// Parses a recording. Each entry has `$ ARGUMENTS`, `= CODE`, and lines of JSON.
fn parse_recording(file: &Path) -> Result<Vec<CommandOutput>> {
    let text = fs::read_to_string(file)?;
    let mut outputs: Vec<CommandOutput> = Vec::new();
    for line in text.lines() {
        if let Some(command) = line.strip_prefix("$ ") {
            outputs.push(CommandOutput { command: command.to_owned(), code: 0, lines: Vec::new() });
            continue;
        }
        let output = outputs.last_mut().context("recorded output should start with its command")?;
        match line.strip_prefix("= ") {
            Some(code) => output.code = code.parse()?,
            None => output.lines.push(serde_json::from_str(line)?),
        }
    }
    Ok(outputs)
}

async fn run(fixture: &TestFleet, cli: process::Command, command: &str) -> Result<CommandOutput> {
    let mut cli = Command::from(cli);
    cli.args(["--output", "json"]).args(command.split(' ')).env("USER", "operator");
    cli.env("XDG_CONFIG_HOME", fixture.dir().join("config"));
    cli.current_dir(fixture.dir()).stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(WAIT_TIMEOUT * 2, cli.output()).await;
    let output = output.with_context(|| format!("waited until `{command}` exited"))??;
    let lines = String::from_utf8(output.stdout)?;
    let lines = lines.lines().map(serde_json::from_str).collect::<Result<_, _>>();
    let lines = lines.with_context(|| format!("`{command}` should print JSON lines"))?;
    Ok(CommandOutput {
        command: command.to_owned(),
        code: output.status.code().context("missing exit code")?,
        lines,
    })
}

/// Lists the fields of `old` that are missing from `new` or have another type. A null matches any
/// type.
fn missing_fields(old: &Value, new: &Value, path: &str) -> Vec<String> {
    match (old, new) {
        (Value::Null, _) | (_, Value::Null) => Vec::new(),
        (Value::Object(old), Value::Object(new)) => {
            let missing = old.iter().flat_map(|(key, old)| match new.get(key) {
                Some(new) => missing_fields(old, new, &format!("{path}.{key}")),
                None => vec![format!("{path}.{key} is gone")],
            });
            missing.collect()
        }
        (Value::Array(old), Value::Array(new)) => {
            let closest = |old| {
                new.iter()
                    .map(|new| missing_fields(old, new, &format!("{path}[]")))
                    .min_by_key(Vec::len)
            };
            old.iter().filter_map(closest).flatten().collect()
        }
        (Value::String(_), Value::String(_))
        | (Value::Number(_), Value::Number(_))
        | (Value::Bool(_), Value::Bool(_)) => Vec::new(),
        _ => vec![format!("{path} was {old}, and is {new}")],
    }
}

/// Lists the incompatibilities of `new`. For each recorded line, one line of the same kind must
/// have all its fields. Earlier commands' lines count too, as timing decides which events a watch
/// prints before it ends.
fn differences(
    old: &CommandOutput,
    new: &CommandOutput,
    earlier_lines: &[Value],
) -> BTreeSet<String> {
    let kind = |line: &Value| (line.get("item").cloned(), line.get("kind").cloned());
    let mut differences = BTreeSet::new();
    for line in old.lines.iter().filter(|line| line["item"] != PROGRESS_ITEM) {
        let earlier_lines = earlier_lines.iter().filter(|_| line["item"] == "event");
        let same_kind = new.lines.iter().chain(earlier_lines).filter(|new| kind(new) == kind(line));
        match same_kind.map(|new| missing_fields(line, new, "")).min_by_key(Vec::len) {
            Some(missing) => differences.extend(missing),
            None => drop(differences.insert(format!("no line like {line}"))),
        }
    }
    if old.code != new.code {
        differences.insert(format!(
            "exit code {}, which was {}: {:?}",
            new.code,
            old.code,
            new.lines.last()
        ));
    }
    differences
}
