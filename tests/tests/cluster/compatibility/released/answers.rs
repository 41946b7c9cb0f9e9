//! Compares today's JSON answers with the recorded ones.

use std::{
    collections::BTreeSet,
    fs,
    path::Path,
    process::{self, Stdio},
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tests::{PATIENCE, Stage};
use tokio::{process::Command, time::timeout};

/// Lines that come when something takes long.
const NOW_AND_THEN: &str = "waits";

/// A command's output and exit code.
struct Answer {
    command: String,
    code: i32,
    lines: Vec<Value>,
}

/// Repeats the commands in `file` with `cli`, and fails if an exit code differs or a recorded field is missing.
pub(super) async fn compare(stage: &Stage, file: &Path, cli: impl Fn() -> process::Command) -> Result<()> {
    let mut differ = Vec::new();
    let mut before = Vec::new();
    for old in answers(file)? {
        let new = asked(stage, cli(), &old.command).await?;
        let lacks = lacks(&old, &new, &before);
        before.extend(new.lines);
        if !lacks.is_empty() {
            differ.push(format!("`{}`: {lacks:#?}", old.command));
        }
    }
    ensure!(differ.is_empty(), "scripts that read this break:\n{}", differ.join("\n"));
    Ok(())
}

/// `$ ARGUMENTS`, `= CODE`, and lines of JSON, again and again.
fn answers(file: &Path) -> Result<Vec<Answer>> {
    let text = fs::read_to_string(file)?;
    let mut answers: Vec<Answer> = Vec::new();
    for line in text.lines() {
        if let Some(command) = line.strip_prefix("$ ") {
            answers.push(Answer { command: command.to_owned(), code: 0, lines: Vec::new() });
            continue;
        }
        let answer = answers.last_mut().context("an answer begins with its command")?;
        match line.strip_prefix("= ") {
            Some(code) => answer.code = code.parse()?,
            None => answer.lines.push(serde_json::from_str(line)?),
        }
    }
    Ok(answers)
}

async fn asked(stage: &Stage, cli: process::Command, command: &str) -> Result<Answer> {
    let mut cli = Command::from(cli);
    cli.args(["--output", "json"]).args(command.split(' ')).env("USER", "operator");
    cli.env("XDG_CONFIG_HOME", stage.dir().join("config"));
    cli.current_dir(stage.dir()).stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(PATIENCE * 2, cli.output()).await;
    let output = output.with_context(|| format!("waited until `{command}` ended"))??;
    let lines = String::from_utf8(output.stdout)?;
    let lines = lines.lines().map(serde_json::from_str).collect::<Result<_, _>>();
    let lines = lines.with_context(|| format!("`{command}` prints lines of JSON"))?;
    Ok(Answer { command: command.to_owned(), code: output.status.code().context("an exit code")?, lines })
}

/// Names what is in `old` and not in `new`, or of another kind there. Either may have nothing to say at the moment.
fn lost(old: &Value, new: &Value, at: &str) -> Vec<String> {
    match (old, new) {
        (Value::Null, _) | (_, Value::Null) => Vec::new(),
        (Value::Object(old), Value::Object(new)) => {
            let lost = old.iter().flat_map(|(key, old)| match new.get(key) {
                Some(new) => lost(old, new, &format!("{at}.{key}")),
                None => vec![format!("{at}.{key} is gone")],
            });
            lost.collect()
        }
        (Value::Array(old), Value::Array(new)) => {
            let closest = |old| new.iter().map(|new| lost(old, new, &format!("{at}[]"))).min_by_key(Vec::len);
            old.iter().filter_map(closest).flatten().collect()
        }
        (Value::String(_), Value::String(_))
        | (Value::Number(_), Value::Number(_))
        | (Value::Bool(_), Value::Bool(_)) => Vec::new(),
        _ => vec![format!("{at} was {old}, and is {new}")],
    }
}

/// The fields of a recorded answer that today's answer lacks. For each recorded line, one line of the same kind must have all its fields.
/// Earlier answers count too, as timing decides which events a watch prints before it ends.
fn lacks(old: &Answer, new: &Answer, before: &[Value]) -> BTreeSet<String> {
    let kind = |line: &Value| (line.get("item").cloned(), line.get("kind").cloned());
    let mut lacks = BTreeSet::new();
    for line in old.lines.iter().filter(|line| line["item"] != NOW_AND_THEN) {
        let before = before.iter().filter(|_| line["item"] == "event");
        let alike = new.lines.iter().chain(before).filter(|new| kind(new) == kind(line));
        match alike.map(|new| lost(line, new, "")).min_by_key(Vec::len) {
            Some(lost) => lacks.extend(lost),
            None => drop(lacks.insert(format!("no line like {line}"))),
        }
    }
    if old.code != new.code {
        lacks.insert(format!("exit code {}, which was {}: {:?}", new.code, old.code, new.lines.last()));
    }
    lacks
}
